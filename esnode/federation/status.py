"""Build the cluster status document. Schema `esnode.cluster_status/1` only ever gains fields."""

import itertools
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import field
from functools import partial

from cluster.base.ids import NodeId, RackId
from cluster.base.structs import dataclass, replace
from cluster.identity.chains import NodeIdentity
from cluster.membership.peer import PeerView
from cluster.rack._summary_pace import is_paced
from cluster.rack.declarations import Declaration
from cluster.rack.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.rack.model import JobCounts, NodeState, RackBudgetSummary, RackState, Total
from cluster.rack.summary import add_jobs
from cluster.rack.units import PowerDomainId
from esnode.federation.freeze_status import describe_freeze
from esnode.federation.status_domains import (
    binding_budget_watts,
    divided_summaries,
    domain_summary,
    usable_watts,
)
from esnode.federation.status_rows import (
    DEPARTED_STATES,
    LIVE_STATES,
    STALE_SECONDS,
    NodeRow,
    RackRow,
    build_rack_row,
    describe_counts,
    describe_gpus,
    describe_jobs,
    describe_node,
    describe_power,
    describe_rack,
    member_row,
)
from esnode.federation.status_warnings import ClusterFaults, find_warnings
from esnode.power.report._rack_verdict import describe_work, verdict_of_summary, work_of_nodes
from esnode.power.report.status import BudgetConsumers
from esnode.readings.schemas._verdict import RackVerdict
from esnode.readings.schemas.cluster import ClusterStatus, ClusterWarning, DomainSummary
from esnode.readings.schemas.power import DomainStatus
from esnode.readings.totals import sum_if_complete
from esnode.runtime._steps import Steps, at_once, mapped
from esnode.runtime.documents import Document
from esnode.runtime.times import utc_text

SCHEMA = "esnode.cluster_status/1"
RACK_SCHEMA = "esnode.rack_status/1"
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
    divided: dict[PowerDomainId, Declaration] = field(repr=False, default_factory=dict)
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
    sees: Mapping[str, int] = field(default_factory=dict)
    """Member counts by status."""
    disagreements: tuple[tuple[NodeId, str, str], ...] = ()
    """(node, remote status, local status), at most `DISAGREEMENTS_MAX`."""
    age_seconds: float | None = None
    """None if not queried yet; one request cannot reach every member of a large cluster."""


def disagreements(
    there: Mapping[NodeId, str], here: Mapping[NodeId, str]
) -> tuple[tuple[NodeId, str, str], ...]:
    """Return the nodes whose status differs between two views."""
    differing = (
        (node_id, status, here[node_id])
        for node_id, status in sorted(there.items())
        if here.get(node_id, status) != status
    )
    return tuple(itertools.islice(differing, DISAGREEMENTS_MAX))


def describe_cluster(
    known: ClusterSnapshot, views: Sequence[RemoteView] | None = None
) -> ClusterStatus:
    """Build the cluster status document, including other members' `views` if given."""
    return at_once(_cluster_steps(known, views))


def _cluster_steps(
    known: ClusterSnapshot, views: Sequence[RemoteView] | None
) -> Steps[ClusterStatus]:
    rows = yield from _node_row_steps(known)
    racks = yield from _rack_row_steps(known, rows)
    listed = (row for row in rows if row.rack not in known.unread_racks)
    nodes = yield from mapped(
        partial(describe_node, now_unix_seconds=known.now_unix_seconds), listed
    )
    blocked = {node_id.hex() for node_id in known.faults.tcp_only}
    for node in (one for one in nodes if one["id"] in blocked):
        node["is_udp_blocked"] = True
    summaries = {
        str(rack): domain_summary(one, known.cuts) for rack, one in known.rack_domains.items()
    }
    above = [domain_summary(one, known.cuts) for one in known.domains]
    for key, one in known.summarized.items():
        if is_rack_domain(key):
            summaries[domain_argument(key)] = one
        else:
            above.append(one)
    above.sort(key=lambda one: one["id"])
    yield
    divided = divided_summaries(known.divided, [*above, *summaries.values()])
    warnings = find_warnings(
        rows,
        racks,
        known.faults,
        own=known.own,
        domains=known.domains,
        divided=divided,
        rack_summaries=summaries,
    )
    yield
    power = _sum_power([rack.state.power for rack in racks])
    unclaimed = sum_if_complete([rack.unclaimed_watts for rack in racks])
    budgets = {str(rack.rack): rack.state.power.budget_watts for rack in racks}
    if (binding := binding_budget_watts(budgets, above)) is not None:
        stranded = power.stranded_watts
        if len(above) == len(known.domains):
            stranded = max(domain["stranded_watts"] or 0 for domain in known.domains)
        power = replace(power, budget_watts=binding, stranded_watts=stranded)
        unclaimed = None  # racks of one domain would each count the same watts
    counts = tuple(sorted(Counter(row.status for row in rows).items()))
    document: ClusterStatus = {
        "schema": SCHEMA,
        "generated_at": utc_text(known.now_unix_seconds),
        "asked": {
            "id": known.own.node_id.hex(),
            "name": known.own.name,
            "rack": known.own.rack,
        },
        "cluster": {
            "id": known.own.cluster_id.hex(),
            "name": known.cluster_name,
            "state": cluster_state(rows, warnings, is_unanswered=known.view.gossip.is_isolated),
            "view": _describe_view(known, views),
            "nodes": describe_counts(counts),
            "versions": _versions(rows, racks),
            "freezes": [describe_freeze(freeze) for freeze in known.faults.freezes],
            "power": describe_power(
                _sum_totals([rack.state.power_draw_watts for rack in racks]),
                _sum_totals([rack.state.power_cap_watts for rack in racks]),
                power,
                counts,
                away_count=sum(rack.away_count for rack in racks),
                unmetered_watts=sum(rack.unmetered_watts for rack in racks),
                unclaimed_watts=unclaimed,
            ),
            "gpus": describe_gpus(
                _sum_counts([rack.state.gpu_count for rack in racks]),
                _sum_counts([rack.state.gpu_busy_count for rack in racks]),
                _sum_counts([rack.state.gpu_healthy_count for rack in racks]),
            ),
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
            for identity in known.view.waiting
        ],
        "warnings": warnings,
    }
    for rack in (one for one in document["racks"] if one["id"] in summaries):
        rack["domain"] = summaries[rack["id"]]
    for rack in document["racks"]:
        rack["is_governed"] = rack["id"] in known.slots
    if known.unread_racks:
        document["summarized_racks"] = sorted(known.unread_racks)
    if divided or above:
        document["domains"] = [*divided, *above]
    if views is not None:
        names = {row.node_id: row.name for row in rows}
        document["views"] = [_describe_other(view, names) for view in views]
    return document


def describe_one_rack(known: ClusterSnapshot, rack: RackId) -> Document | None:
    """Build one rack's status document; None if the rack is unknown."""
    return at_once(_rack_steps(known, rack))


def _rack_steps(known: ClusterSnapshot, rack: RackId) -> Steps[Document | None]:
    rows = yield from _node_row_steps(known)
    if not (inside := [row for row in rows if row.rack == rack]):
        return None
    racks = {row.rack: row for row in rack_rows(known, inside)}
    ids = {row.node_id.hex() for row in inside}
    warnings = find_warnings(rows, list(racks.values()), known.faults, own=known.own)
    names = {row.name for row in inside} | {rack}
    return {
        "schema": RACK_SCHEMA,
        "generated_at": utc_text(known.now_unix_seconds),
        "rack": describe_rack(racks[rack]),
        "nodes": [describe_node(row, now_unix_seconds=known.now_unix_seconds) for row in inside],
        "warnings": [warning for warning in warnings if warning["subject"] in names | ids],
    }


def cluster_state(
    rows: Sequence[NodeRow], warnings: Sequence[ClusterWarning], *, is_unanswered: bool
) -> str:
    """Return ``healthy``, ``degraded`` or ``isolated``.

    Isolated means that no peer responds or fewer than half of the members are reachable.
    """
    here = sum(row.status in LIVE_STATES for row in rows)
    known = sum(row.status in (*LIVE_STATES, "failed") for row in rows)
    if is_unanswered or 2 * here < known:
        return "isolated"
    is_troubled = any(warning["severity"] != "info" for warning in warnings)
    return "degraded" if is_troubled else "healthy"


def node_rows(known: ClusterSnapshot) -> list[NodeRow]:
    """Return a row for every node, including this one, sorted by rack and name."""
    return at_once(_node_row_steps(known))


def _node_row_steps(known: ClusterSnapshot) -> Steps[list[NodeRow]]:
    gossip = known.view.gossip
    names = {member.node_id: str(member.name) for member in gossip.members}
    names[known.own.node_id] = known.own.name
    rows = [
        NodeRow(
            node_id=known.own.node_id,
            name=known.own.name,
            rack=known.own.rack,
            status="left" if gossip.is_leaving else "alive",
            is_asked=True,
            contact_age_seconds=0.0,
            address=known.address,
            observed_address=known.observed_address,
            epoch=gossip.version.epoch,
            sequence=gossip.version.sequence,
            state=known.own_state,
            state_age_seconds=0.0,
            identity=known.own,
        )
    ]
    for count, member in enumerate(gossip.members, 1):
        if count % 512 == 0:
            yield
        if not member.is_live and (member.name, member.node_id) in known.view.forgotten:
            continue
        reported = known.reported.get(member.node_id)
        rows.append(
            member_row(
                member,
                state=None if reported is None else reported.state,
                state_age_seconds=None if reported is None else reported.age_seconds,
                identity=known.view.identities.get(member.node_id),
                names=names,
            )
        )
    if gossip.is_isolated and not gossip.members:  # nobody has answered since the agent started
        rows += [
            NodeRow(node_id=node_id, name=one.name, rack=one.rack, status="failed", identity=one)
            for node_id, one in known.view.identities.items()
            if node_id != known.own.node_id and (one.name, node_id) not in known.view.forgotten
        ]
    return sorted(rows, key=lambda row: (row.rack, row.name, row.node_id))


def rack_rows(known: ClusterSnapshot, rows: Sequence[NodeRow]) -> list[RackRow]:
    """Return a row for every rack with a known node."""
    return at_once(_rack_row_steps(known, rows))


def _rack_row_steps(known: ClusterSnapshot, rows: Sequence[NodeRow]) -> Steps[list[RackRow]]:
    present = {row.node_id for row in rows if row.status not in DEPARTED_STATES}
    forgotten = _forgotten_jobs(known)
    by_rack: dict[RackId, list[NodeRow]] = {}
    for row in rows:
        by_rack.setdefault(row.rack, []).append(row)
    names = {row.node_id: row.name for row in rows}
    is_large = is_paced(len({*by_rack, *known.unread_racks}))

    def rack_row(rack: RackId) -> RackRow:
        inside = by_rack[rack]
        speaker, summary, age = known.summaries.get(rack, (None, None, None))
        is_own = rack == known.own.rack
        here = [row for row in inside if row.status in LIVE_STATES]
        if is_own and here:
            speaker = min(row.node_id for row in here)
        power = known.power if is_own else None
        if is_large and here and not is_own and (domain := known.rack_domains.get(rack)):
            power = RackBudgetSummary(  # its summary may be minutes away
                budget_watts=domain["budget_watts"],
                stranded_watts=domain["stranded_watts"],
                grade=domain["grade"],
                peak_watts=domain["peak_watts"],
            )
        known_rack = build_rack_row(
            rack,
            inside,
            summary=summary,
            summary_age_seconds=age,
            speaker=None if speaker is None else names.get(speaker),
            is_own=is_own,
            power=power,
        )
        if rack in known.caps_watts:
            caps = Total(
                value=float(known.caps_watts[rack]),
                known_count=len(here),
                age_seconds=known_rack.age_seconds,
            )
            known_rack = replace(known_rack, state=replace(known_rack.state, power_cap_watts=caps))
        if known_rack.source != "summary" and (held := forgotten.get(rack)):
            jobs = add_jobs([known_rack.state.jobs, *held])
            known_rack = replace(known_rack, state=replace(known_rack.state, jobs=jobs))
        slots = known.slots.get(rack, BudgetConsumers())
        verdict = _verdict(known, known_rack, inside)
        return replace(
            known_rack,
            away_count=len(slots.holders - present),  # includes forgotten nodes, which have no row
            unmetered_watts=slots.unmetered_watts,
            unclaimed_watts=verdict["usable_watts"],
            verdict=verdict,
            is_overheating=any(row.is_overheating for row in here),
        )

    return (yield from mapped(rack_row, sorted(by_rack)))


def _verdict(known: ClusterSnapshot, row: RackRow, nodes: Sequence[NodeRow]) -> RackVerdict:
    """Choose the best informed verdict: this node's own, the rack's reports, or its summary."""
    rack = row.rack
    if rack == known.own.rack and known.own_verdict:
        return known.own_verdict
    is_answering = any(map(_is_reporting, nodes))
    domain = known.rack_domains.get(rack)
    if domain and "verdict" in domain and is_answering:
        # A rack's own reports do not show what the budgets above it have left.
        usable = usable_watts(rack, domain["verdict"]["usable_watts"], known.domains)
        is_known = rack not in known.unknown_headroom
        return {**domain["verdict"], "usable_watts": usable if is_known else None}
    if row.source == "summary":
        is_complete = all(node.status != "failed" for node in nodes)
        is_live = any(node.status in LIVE_STATES for node in nodes)
        work = describe_work(row.state.work if is_live else None, is_complete=is_complete)
    else:
        work = work_of_nodes(
            [
                (node.name, node.state.work if node.state and _is_reporting(node) else None)
                for node in nodes
                if node.status not in DEPARTED_STATES
            ]
        )
    has_budget = rack in known.slots or row.state.power.budget_watts is not None
    all_clear = known.summarized.get(rack_domain_id(rack))
    return verdict_of_summary(row.state, all_clear, work, has_budget=has_budget)


def _is_reporting(node: NodeRow) -> bool:
    is_recent = (node.state_age_seconds or 0) <= STALE_SECONDS
    return node.state is not None and node.status in LIVE_STATES and is_recent


def _forgotten_jobs(known: ClusterSnapshot) -> dict[RackId, list[JobCounts]]:
    """Count the jobs of failed nodes whose name was released; such nodes have no row."""
    jobs: dict[RackId, list[JobCounts]] = {}
    for one in known.view.gossip.members:
        is_forgotten = (
            str(one.status) == "failed" and (one.name, one.node_id) in known.view.forgotten
        )
        if is_forgotten and (report := known.reported.get(one.node_id)):
            jobs.setdefault(one.rack, []).append(JobCounts(held=report.state.jobs.total))
    return jobs


def _describe_view(known: ClusterSnapshot, views: Sequence[RemoteView] | None) -> Document:
    digest = known.view.gossip.digest
    return {
        "digest": f"{digest:016x}",
        "members": len(known.view.gossip.members) + 1,
        "agreeing": None if views is None else 1 + sum(view.is_same for view in views),
        "asked": None if views is None else 1 + sum(view.age_seconds is not None for view in views),
    }


def _describe_other(view: RemoteView, names: Mapping[NodeId, str]) -> Document:
    return {
        "id": view.node_id.hex(),
        "name": view.name,
        "asked": view.age_seconds is not None,
        "answered": view.digest is not None,
        "agrees": view.is_same,
        "age_seconds": None if view.age_seconds is None else round(view.age_seconds, 1),
        "digest": None if view.digest is None else f"{view.digest:016x}",
        "sees": dict(sorted(view.sees.items())),
        "disagreements": [
            {"subject": names.get(node_id, node_id.short), "state": there, "here": here}
            for node_id, there, here in view.disagreements
        ],
    }


def _versions(rows: Sequence[NodeRow], racks: Sequence[RackRow]) -> dict[str, int]:
    """Count nodes by agent version, using rack summaries where node states are missing."""
    summarized = {rack.rack for rack in racks if rack.source == "summary"}
    states = (row.state for row in rows if row.rack not in summarized)
    versions = Counter(state.agent_version for state in states if state is not None)
    for rack in racks:
        if rack.source == "summary":
            versions.update(dict(rack.state.versions))
    return dict(sorted(versions.items()))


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
