"""Build the cluster status document. Schema `esnode.cluster_status/1` only ever gains fields.

`ClusterView` collects a `ClusterSnapshot`, and this module turns it into the document of
`/v1/cluster`, without I/O. The nodes of this agent's rack are known from gossip. Another rack is
known from its nodes' replies to an RPC, or else from its gossiped summary. Functions that return
`Steps` are generators that yield now and then, so that a large cluster does not block the agent.
"""

import itertools
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import field
from functools import partial
from typing import TYPE_CHECKING

from cluster.base.ids import NodeId, RackId
from cluster.base.members import (
    CURRENT_MEMBER_STATES,
    DEPARTED_STATES,
    PRESUMED_UP_STATES,
    MemberState,
)
from cluster.base.structs import dataclass, replace
from cluster.identity.chains import NodeIdentity
from cluster.power.declarations import Declaration
from cluster.power.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.power.units import PowerDomainId
from cluster.status.model import JobCounts, NodeState, RackBudgetSummary, RackState, Total
from cluster.status.summary import add_jobs
from cluster.status.summary_pace import is_paced
from esnode.base.steps import Steps, at_once, mapped
from esnode.base.times import utc_text
from esnode.federation.status.domains import (
    binding_budget_watts,
    cluster_limit_watts,
    divided_summaries,
    domain_summary,
    usable_watts,
)
from esnode.federation.status.freezes import describe_freeze
from esnode.federation.status.rows import (
    STALE_SECONDS,
    NodeRow,
    RackRow,
    build_rack_row,
    describe_availability,
    describe_counts,
    describe_coverage,
    describe_gpus,
    describe_jobs,
    describe_node,
    describe_power,
    describe_rack,
    member_row,
)
from esnode.federation.status.warnings import ClusterFaults, find_warnings
from esnode.model.documents.cluster import (
    ClusterStatus,
    ClusterWarning,
    DomainSummary,
    PowerTotals,
)
from esnode.model.documents.cluster_parts import MembershipView, PeerMembershipView
from esnode.model.documents.membership import RackDetail
from esnode.model.documents.power import DomainStatus
from esnode.model.documents.verdict import RackVerdict
from esnode.model.releases import parse_release
from esnode.model.routes.cluster import CLUSTER_STATUS, RACK_STATUS
from esnode.model.totals import sum_if_complete
from esnode.power.report.cause import cause_in
from esnode.power.report.rack_verdict import (
    describe_work,
    verdict_of_summary,
    with_prediction,
    work_of_nodes,
)
from esnode.power.report.status import BudgetConsumers

if TYPE_CHECKING:
    from cluster.membership.peer import PeerView

DISAGREEMENTS_MAX = 32
"""Limit per peer: after a partition, every node may disagree about every other."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportedNodeState:
    """A node's self-reported state, received directly or through its rack peers."""

    state: NodeState
    age_seconds: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSnapshot:
    """A point-in-time snapshot of this agent's cluster knowledge."""

    view: PeerView
    own: NodeIdentity
    cluster_name: str
    address: str
    observed_address: str | None
    """This node's address as seen by peers, if not the advertised one."""
    own_state: NodeState
    reported: Mapping[NodeId, ReportedNodeState] = field(repr=False)
    """States of other nodes: by gossip within the rack, by RPC for other racks."""
    summaries: Mapping[RackId, tuple[NodeId, RackState, float]] = field(repr=False)
    """(speaker, summary, age in seconds) by rack."""
    faults: ClusterFaults
    now_unix_seconds: float
    power: RackBudgetSummary = field(default_factory=RackBudgetSummary)
    """Power status of this node's rack."""
    slots: Mapping[RackId, BudgetConsumers] = field(repr=False, default_factory=dict)
    """Only racks that have a power budget."""
    caps_watts: Mapping[RackId, int] = field(repr=False, default_factory=dict)
    """Each rack's total as `esnode power status` shows it, static loads included, where known."""
    domains: Sequence[DomainStatus] = field(repr=False, default=())
    """The rows, feeds and other power domains that are not racks."""
    rack_domains: Mapping[RackId, DomainStatus] = field(repr=False, default_factory=dict)
    """The power status of each rack that has a budget and was read."""
    divided: dict[PowerDomainId, Declaration] = field(repr=False, default_factory=dict)
    """The domains that are bounded only by the budgets of their parts."""
    cuts: Mapping[PowerDomainId, int] = field(repr=False, default_factory=dict)
    """The earlier budget of each domain that was lowered outside the site file."""
    unread_racks: frozenset[RackId] = field(repr=False, default=frozenset())
    """The racks that were not asked. Their nodes are counted, but not listed."""
    summarized: Mapping[PowerDomainId, DomainSummary] = field(repr=False, default_factory=dict)
    """The domains of those racks, from their summaries."""
    unknown_headroom: frozenset[RackId] = field(repr=False, default=frozenset())
    """The racks that share a domain with an unread rack."""
    own_verdict: RackVerdict | None = field(repr=False, default=None)
    """Of this node's rack if it has a budget, as `/v1/power` gives it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteView:
    """Another member's membership view, compared with this node's at the time of the request."""

    node_id: NodeId
    name: str
    digest: int | None = None
    """None if the member did not respond."""
    is_same: bool = False
    """Whether both nodes had the same membership records."""
    status_counts: Mapping[str, int] = field(default_factory=dict)
    """Member counts by status."""
    disagreements: tuple[tuple[NodeId, str, str], ...] = ()
    """(node, remote status, local status), at most `DISAGREEMENTS_MAX`."""
    age_seconds: float | None = None
    """None if not queried yet; one request cannot reach every member of a large cluster."""


def disagreements(
    remote: Mapping[NodeId, str], local: Mapping[NodeId, str]
) -> tuple[tuple[NodeId, str, str], ...]:
    """Return the nodes whose status differs between two views."""
    differing = (
        (node_id, status, local[node_id])
        for node_id, status in sorted(remote.items())
        if local.get(node_id, status) != status
    )
    return tuple(itertools.islice(differing, DISAGREEMENTS_MAX))


def cluster_steps(
    snapshot: ClusterSnapshot, views: Sequence[RemoteView] | None
) -> Steps[ClusterStatus]:
    """Build the document. Each `yield` lets other tasks run, as a large cluster takes long."""
    rows = yield from _node_row_steps(snapshot)
    racks = yield from _rack_row_steps(snapshot, rows)
    # A rack that was not read is known only by its summary, and lists no nodes.
    listed = (row for row in rows if row.rack not in snapshot.unread_racks)
    nodes = yield from mapped(
        partial(
            describe_node,
            now_unix_seconds=snapshot.now_unix_seconds,
            is_expiry_enforced=snapshot.faults.is_expiry_enforced,
        ),
        listed,
    )
    udp_blocked = {node_id.hex() for node_id in snapshot.faults.tcp_only}
    for node in nodes:
        if node["id"] in udp_blocked:
            node["is_udp_blocked"] = True

    rack_summaries, upper_domains = _domain_summaries(snapshot)
    yield
    divided = divided_summaries(snapshot.divided, [*upper_domains, *rack_summaries.values()])
    warnings = find_warnings(
        rows,
        racks,
        snapshot.faults,
        own=snapshot.own,
        domains=snapshot.domains,
        divided=divided,
        rack_summaries=rack_summaries,
    )
    yield

    counts = tuple(sorted(Counter(row.status for row in rows).items()))
    document: ClusterStatus = {
        "schema": CLUSTER_STATUS.schema,
        "generated_at": utc_text(snapshot.now_unix_seconds),
        "asked": {
            "id": snapshot.own.node_id.hex(),
            "name": snapshot.own.name,
            "rack": snapshot.own.rack,
        },
        "cluster": {
            "id": snapshot.own.cluster_id.hex(),
            "name": snapshot.cluster_name,
            "state": cluster_state(rows, warnings, is_unanswered=snapshot.view.gossip.is_isolated),
            "view": _describe_view(snapshot, views),
            "nodes": describe_counts(counts),
            "versions": count_versions(rows, racks),
            "freezes": [describe_freeze(freeze) for freeze in snapshot.faults.freezes],
            "power": _cluster_power(snapshot, racks, upper_domains, counts),
            "gpus": describe_gpus(
                _sum_counts([rack.state.gpu_count for rack in racks]),
                _sum_counts([rack.state.gpu_busy_count for rack in racks]),
                _sum_counts([rack.state.gpu_healthy_count for rack in racks]),
            )
            | describe_availability([rack.state for rack in racks])
            | describe_coverage(racks),
            "jobs": describe_jobs(add_jobs([rack.state.jobs for rack in racks])),
        },
        "racks": (yield from mapped(describe_rack, racks)),
        "nodes": nodes,
        "waiting": [
            {
                "id": identity.node_id.hex(),
                "name": identity.name,
                "rack": identity.rack,
                "invite": f"{identity.rights.serial:x}",
            }
            for identity in snapshot.view.waiting
        ],
        "warnings": warnings,
    }

    # Add the fields that appear only where they apply.
    for rack in document["racks"]:
        if rack["id"] in rack_summaries:
            rack["domain"] = rack_summaries[rack["id"]]
        rack["is_governed"] = rack["id"] in snapshot.slots
    if snapshot.unread_racks:
        document["summarized_racks"] = sorted(snapshot.unread_racks)
    if divided or upper_domains:
        document["domains"] = [*divided, *upper_domains]
    if limit_watts := cluster_limit_watts(document):
        document["cluster"]["limit_watts"] = limit_watts
    if views is not None:
        names = {row.node_id: row.name for row in rows}
        document["views"] = [_describe_remote_view(view, names) for view in views]
    return document


def _domain_summaries(
    snapshot: ClusterSnapshot,
) -> tuple[dict[str, DomainSummary], list[DomainSummary]]:
    """Return the domain of each rack by the rack's name, and all other domains sorted by ID."""
    rack_summaries = {
        str(rack): domain_summary(domain, snapshot.cuts)
        for rack, domain in snapshot.rack_domains.items()
    }
    upper_domains = [domain_summary(domain, snapshot.cuts) for domain in snapshot.domains]
    for domain_id, summary in snapshot.summarized.items():
        if is_rack_domain(domain_id):
            rack_summaries[domain_argument(domain_id)] = summary
        else:
            upper_domains.append(summary)
    upper_domains.sort(key=lambda summary: summary["id"])
    return rack_summaries, upper_domains


def _cluster_power(
    snapshot: ClusterSnapshot,
    racks: Sequence[RackRow],
    upper_domains: Sequence[DomainSummary],
    counts: tuple[tuple[str, int], ...],
) -> PowerTotals:
    """Sum the power of the racks. The budget is lower if the domains above them allow less."""
    power = _sum_power([rack.state.power for rack in racks])
    unclaimed_watts = sum_if_complete([rack.unclaimed_watts for rack in racks])
    rack_budgets = {str(rack.rack): rack.state.power.budget_watts for rack in racks}
    binding_watts = binding_budget_watts(rack_budgets, upper_domains)
    if binding_watts is not None:
        stranded_watts = power.stranded_watts
        # A domain that is known only from summaries does not show its stranded power.
        if len(upper_domains) == len(snapshot.domains):
            stranded_watts = max(domain["stranded_watts"] or 0 for domain in snapshot.domains)
        power = replace(power, budget_watts=binding_watts, stranded_watts=stranded_watts)
        unclaimed_watts = None  # racks of one domain would each count the same watts
    return describe_power(
        _sum_totals([rack.state.power_draw_watts for rack in racks]),
        _sum_totals([rack.state.power_cap_watts for rack in racks]),
        power,
        counts,
        away_count=sum(rack.away_count for rack in racks),
        unmetered_watts=sum(rack.unmetered_watts for rack in racks),
        unclaimed_watts=unclaimed_watts,
        total_draw=_sum_totals([rack.total_draw for rack in racks]),
    )


def rack_steps(snapshot: ClusterSnapshot, rack: RackId) -> Steps[RackDetail | None]:
    """Build one rack's document in steps; None if the rack is unknown."""
    rows = yield from _node_row_steps(snapshot)
    rack_nodes = [row for row in rows if row.rack == rack]
    if not rack_nodes:
        return None
    racks = {row.rack: row for row in rack_rows(snapshot, rack_nodes)}
    ids = {row.node_id.hex() for row in rack_nodes}
    warnings = find_warnings(rows, list(racks.values()), snapshot.faults, own=snapshot.own)
    names = {row.name for row in rack_nodes} | {rack}
    return {
        "schema": RACK_STATUS.schema,
        "generated_at": utc_text(snapshot.now_unix_seconds),
        "rack": describe_rack(racks[rack]),
        "nodes": [
            describe_node(
                row,
                now_unix_seconds=snapshot.now_unix_seconds,
                is_expiry_enforced=snapshot.faults.is_expiry_enforced,
            )
            for row in rack_nodes
        ],
        "warnings": [warning for warning in warnings if warning["subject"] in names | ids],
    }


def cluster_state(
    rows: Sequence[NodeRow], warnings: Sequence[ClusterWarning], *, is_unanswered: bool
) -> str:
    """Return ``healthy``, ``degraded`` or ``isolated``.

    Isolated means that no peer responds or fewer than half of the members are reachable.
    """
    live_count = sum(row.status in PRESUMED_UP_STATES for row in rows)
    member_count = sum(row.status in CURRENT_MEMBER_STATES for row in rows)
    if is_unanswered or 2 * live_count < member_count:
        return "isolated"
    has_warnings = any(warning["severity"] != "info" for warning in warnings)
    return "degraded" if has_warnings else "healthy"


def _node_row_steps(snapshot: ClusterSnapshot) -> Steps[list[NodeRow]]:
    """Build a row for this node and for each member that is not forgotten, sorted by rack
    and name.
    """
    gossip = snapshot.view.gossip
    names = {member.node_id: str(member.name) for member in gossip.members}
    names[snapshot.own.node_id] = snapshot.own.name
    rows = [
        NodeRow(
            node_id=snapshot.own.node_id,
            name=snapshot.own.name,
            rack=snapshot.own.rack,
            status=MemberState.LEFT.value if gossip.is_leaving else MemberState.ALIVE.value,
            is_asked=True,
            contact_age_seconds=0.0,
            address=snapshot.address,
            observed_address=snapshot.observed_address,
            epoch=gossip.version.epoch,
            sequence=gossip.version.sequence,
            state=snapshot.own_state,
            state_age_seconds=0.0,
            identity=snapshot.own,
        )
    ]
    for count, member in enumerate(gossip.members, 1):
        # Let other tasks run now and then.
        if count % 512 == 0:
            yield
        if not member.is_live and (member.name, member.node_id) in snapshot.view.forgotten:
            continue
        reported = snapshot.reported.get(member.node_id)
        rows.append(
            member_row(
                member,
                state=None if reported is None else reported.state,
                state_age_seconds=None if reported is None else reported.age_seconds,
                identity=snapshot.view.identities.get(member.node_id),
                names=names,
            )
        )
    if gossip.is_isolated and not gossip.members:  # nobody has answered since the agent started
        rows += [
            NodeRow(
                node_id=node_id,
                name=identity.name,
                rack=identity.rack,
                status=MemberState.FAILED.value,
                identity=identity,
            )
            for node_id, identity in snapshot.view.identities.items()
            if node_id != snapshot.own.node_id
            and (identity.name, node_id) not in snapshot.view.forgotten
        ]
    return sorted(rows, key=lambda row: (row.rack, row.name, row.node_id))


def rack_rows(snapshot: ClusterSnapshot, rows: Sequence[NodeRow]) -> list[RackRow]:
    """Return a row for every rack with a known node."""
    return at_once(_rack_row_steps(snapshot, rows))


def _rack_row_steps(snapshot: ClusterSnapshot, rows: Sequence[NodeRow]) -> Steps[list[RackRow]]:
    """Build a row for each rack. Newer or more direct sources override the rack's summary."""
    present = {row.node_id for row in rows if row.status not in DEPARTED_STATES}
    forgotten_jobs = _forgotten_jobs(snapshot)
    by_rack: dict[RackId, list[NodeRow]] = {}
    for row in rows:
        by_rack.setdefault(row.rack, []).append(row)
    names = {row.node_id: row.name for row in rows}
    is_large = is_paced(len({*by_rack, *snapshot.unread_racks}))

    def rack_row(rack: RackId) -> RackRow:
        rack_nodes = by_rack[rack]
        # A rack's speaker is the node that publishes its summary: the live one with the lowest id.
        speaker, summary, age = snapshot.summaries.get(rack, (None, None, None))
        is_own = rack == snapshot.own.rack
        live_nodes = [row for row in rack_nodes if row.status in PRESUMED_UP_STATES]
        if is_own and live_nodes:
            speaker = min(row.node_id for row in live_nodes)
        power = snapshot.power if is_own else None
        if is_large and live_nodes and not is_own and (domain := snapshot.rack_domains.get(rack)):
            # In a large cluster the rack's next summary may be minutes away.
            power = RackBudgetSummary(
                budget_watts=domain["budget_watts"],
                stranded_watts=domain["stranded_watts"],
                grade=domain["grade"],
                peak_watts=domain["peak_watts"],
            )
        rack_result = build_rack_row(
            rack,
            rack_nodes,
            summary=summary,
            summary_age_seconds=age,
            speaker=None if speaker is None else names.get(speaker),
            is_own=is_own,
            power=power,
        )

        if rack in snapshot.caps_watts:
            caps = Total(
                value=float(snapshot.caps_watts[rack]),
                known_count=len(live_nodes),
                age_seconds=rack_result.age_seconds,
            )
            rack_result = replace(
                rack_result, state=replace(rack_result.state, power_cap_watts=caps)
            )
        # A summary has its own job counts. Otherwise add the jobs of forgotten nodes, which have no
        # row.
        if rack_result.source != "summary" and (held_job_counts := forgotten_jobs.get(rack)):
            jobs = add_jobs([rack_result.state.jobs, *held_job_counts])
            rack_result = replace(rack_result, state=replace(rack_result.state, jobs=jobs))
        slots = snapshot.slots.get(rack, BudgetConsumers())
        verdict = _verdict(snapshot, rack_result, rack_nodes)
        return replace(
            rack_result,
            away_count=len(slots.holders - present),  # includes forgotten nodes, which have no row
            unmetered_watts=slots.unmetered_watts,
            unclaimed_watts=verdict["usable_watts"],
            verdict=verdict,
            is_overheating=any(row.is_overheating for row in live_nodes),
        )

    return (yield from mapped(rack_row, sorted(by_rack)))


def _verdict(snapshot: ClusterSnapshot, row: RackRow, nodes: Sequence[NodeRow]) -> RackVerdict:
    """Choose the best informed verdict: this node's own, the rack's reports, or its summary."""
    rack = row.rack
    if rack == snapshot.own.rack and snapshot.own_verdict:
        return snapshot.own_verdict
    is_answering = any(map(_is_reporting, nodes))
    domain = snapshot.rack_domains.get(rack)
    if domain and "verdict" in domain and is_answering:
        # A rack's own reports do not show what the budgets above it have left.
        usable = usable_watts(rack, domain["verdict"]["usable_watts"], snapshot.domains)
        is_known = rack not in snapshot.unknown_headroom
        verdict: RackVerdict = {**domain["verdict"], "usable_watts": usable if is_known else None}
        binding = (one for one in snapshot.domains if rack in one["racks"] and one["is_binding"])
        if "cause" not in verdict and (cause := next(filter(None, map(cause_in, binding)), None)):
            verdict["cause"] = cause
        return with_prediction(verdict, row.state.power)

    # Without a verdict from the rack, derive one from its totals and its work.
    if row.source == "summary":
        is_complete = all(node.status != MemberState.FAILED for node in nodes)
        is_live = any(node.status in PRESUMED_UP_STATES for node in nodes)
        work = describe_work(row.state.work if is_live else None, is_complete=is_complete)
    else:
        work = work_of_nodes(
            [
                (node.name, node.state.work if node.state and _is_reporting(node) else None)
                for node in nodes
                if node.status not in DEPARTED_STATES
            ]
        )
    state = row.state
    if is_answering and rack not in snapshot.slots:
        # The operator log decides. A rack's summary repeats a removed budget for a few seconds.
        state = replace(state, power=RackBudgetSummary(unmet=state.power.unmet))
    has_budget = rack in snapshot.slots or state.power.budget_watts is not None
    all_clear = snapshot.summarized.get(rack_domain_id(rack))
    static_watts = snapshot.slots.get(rack, BudgetConsumers()).unmetered_watts
    return verdict_of_summary(
        state, all_clear, work, has_budget=has_budget, static_watts=static_watts
    )


def _is_reporting(node: NodeRow) -> bool:
    is_recent = (node.state_age_seconds or 0) <= STALE_SECONDS
    return node.state is not None and node.status in PRESUMED_UP_STATES and is_recent


def _forgotten_jobs(snapshot: ClusterSnapshot) -> dict[RackId, list[JobCounts]]:
    """Count the jobs of failed nodes whose name was released; such nodes have no row."""
    jobs: dict[RackId, list[JobCounts]] = {}
    for member in snapshot.view.gossip.members:
        is_forgotten = (
            member.status == MemberState.FAILED
            and (member.name, member.node_id) in snapshot.view.forgotten
        )
        if is_forgotten and (report := snapshot.reported.get(member.node_id)):
            jobs.setdefault(member.rack, []).append(JobCounts(held=report.state.jobs.total))
    return jobs


def _describe_view(snapshot: ClusterSnapshot, views: Sequence[RemoteView] | None) -> MembershipView:
    digest = snapshot.view.gossip.digest
    return {
        "digest": f"{digest:016x}",
        "members": len(snapshot.view.gossip.members) + 1,
        "agreeing": None if views is None else 1 + sum(view.is_same for view in views),
        "asked": None if views is None else 1 + sum(view.age_seconds is not None for view in views),
    }


def _describe_remote_view(view: RemoteView, names: Mapping[NodeId, str]) -> PeerMembershipView:
    return {
        "id": view.node_id.hex(),
        "name": view.name,
        "asked": view.age_seconds is not None,
        "answered": view.digest is not None,
        "agrees": view.is_same,
        "age_seconds": None if view.age_seconds is None else round(view.age_seconds, 1),
        "digest": None if view.digest is None else f"{view.digest:016x}",
        "sees": dict(sorted(view.status_counts.items())),
        "disagreements": [
            {"subject": names.get(node_id, node_id.short), "state": there, "here": here}
            for node_id, there, here in view.disagreements
        ],
    }


def count_versions(rows: Sequence[NodeRow], racks: Sequence[RackRow]) -> dict[str, int]:
    """Count nodes by agent version, using rack summaries where node states are missing."""
    summarized = {rack.rack for rack in racks if rack.source == "summary"}
    states = (row.state for row in rows if row.rack not in summarized)
    versions = Counter(state.agent_version for state in states if state is not None)
    for rack in racks:
        if rack.source == "summary":
            versions.update(dict(rack.state.versions))
    # As text, 0.10 would come before 0.9.
    in_order = sorted(versions, key=lambda version: (parse_release(version) or (0, 0), version))
    return {version: versions[version] for version in in_order}


def _sum_totals(totals: Sequence[Total]) -> Total:
    known = [total for total in totals if total.value is not None]
    ages = [total.age_seconds for total in known if total.age_seconds is not None]
    return Total(
        value=sum(total.value or 0.0 for total in known) if known else None,
        known_count=sum(total.known_count for total in known),
        is_estimated=any(total.is_estimated for total in known),
        age_seconds=max(ages, default=None),
    )


def _sum_power(racks: Sequence[RackBudgetSummary]) -> RackBudgetSummary:
    """Sum rack budgets and stranded power. Grades apply to racks only."""
    return RackBudgetSummary(
        budget_watts=sum_if_complete([rack.budget_watts for rack in racks]),
        stranded_watts=sum_if_complete([rack.stranded_watts for rack in racks]),
    )


def _sum_counts(values: Sequence[int | None]) -> int | None:
    known = [value for value in values if value is not None]
    return sum(known) if known else None
