"""Warnings in the cluster status document. Warning codes are a stable interface.

Each `_*_warnings` function checks one subject: this node, the racks, the power domains, the
members, their names, certificates and versions. A *condition* is a problem that a node reports
about itself by gossip. Some conditions become warnings here.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice

from cluster.base.ids import NodeId, NodeName
from cluster.base.members import DEPARTED_STATES, PRESUMED_UP_STATES, SILENT_STATES
from cluster.base.structs import dataclass
from cluster.identity.chains import NodeIdentity, OperatorIdentity
from cluster.identity.validity import Validity, certificate_status
from cluster.power.domain_ids import rack_domain_id
from cluster.power.freeze import Freeze
from cluster.status.conditions import (
    KIND_TRAITS,
    SHARED_VOLUME_PREFIX,
    Condition,
    ConditionKind,
    Severity,
)
from cluster.status.model import NodeState
from cluster.status.unmet import UnmetKind, UnmetSummary
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.federation.status.condition_flags import (
    OBSERVE,
    OVERHEATING,
    RATE_LIMITED,
    THERMAL_SLOWDOWN,
    conditions_of,
    controller_advice,
)
from esnode.federation.status.control_modes import decode_modes, differences
from esnode.federation.status.domains import domain_draw_watts
from esnode.federation.status.freezes import freeze_warnings
from esnode.federation.status.key_expiry import key_warnings
from esnode.federation.status.rows import STALE_SECONDS, NodeRow, RackRow, rack_state
from esnode.model.codes import WarningCode, warning_code_of
from esnode.model.documents.cluster import ClusterWarning, DomainSummary
from esnode.model.documents.power import DomainStatus
from esnode.model.domain_draw import exceeded_bound
from esnode.model.releases import OLDEST_SUPPORTED_VERSION, is_unsupported, parse_release
from esnode.power.report.observed import is_only_observed
from esnode.power.report.shadow import OBSERVING_FLAG, is_observing
from esnode.power.report.verdict import bound_problem
from esnode.power.unmet.rack import severity_of, summary_text
from esnode.power.wiring.ids import is_circuit_domain

KEY_CONTESTED = (
    "another machine is using this node's key (a cloned disk?): stop one of them, then have it "
    "leave and rejoin with a token"
)
_MODE_GROUPS_MAX = 3
_SHADOW = "shadow mode: nothing is enforced"
RESTART_SECONDS = 60.0
"""An agent restart or upgrade is expected to finish within this time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFaults:
    """Cluster faults that node statuses do not show."""

    shared_names: Mapping[NodeName, tuple[NodeId, ...]]
    """The keys that have used each node name."""
    alarms: tuple[str, ...] = ()
    waiting: tuple[NodeIdentity, ...] = ()
    """The nodes that await an operator's approval."""
    disk: str | None = None
    """Why this node cannot persist its cluster state; None if it can."""
    losses: tuple[str, ...] = ()
    """Data found missing from this node's disk at startup."""
    has_answer_since_loss: bool = False
    """Whether a member has since supplied the missing records."""
    streams: str | None = None
    """Last connection error, while this node has no reachable peer."""
    address_line: str | None = None
    """Warning that the advertised and observed addresses differ."""
    admission_line: str | None = None
    """Why this node is not a member yet."""
    is_unanswered: bool = False
    """No other member responds to this node."""
    is_contested: bool = False
    """Another machine is using this node's key."""
    now_unix_seconds: float = 0.0
    freezes: tuple[Freeze, ...] = ()
    operators: tuple[OperatorIdentity, ...] = ()
    tcp_only: frozenset[NodeId] = frozenset()
    """The failed members that answer on TCP."""
    is_expiry_enforced: bool = True
    """False in a cluster without a certificate issuer."""
    is_discovering: bool = False
    """A member from before this agent's start has neither answered nor been given up."""


def find_warnings(
    rows: Sequence[NodeRow],
    racks: Sequence[RackRow],
    faults: ClusterFaults,
    *,
    own: NodeIdentity,
    domains: Sequence[DomainStatus] = (),
    divided: Sequence[DomainSummary] = (),
    rack_summaries: Mapping[str, DomainSummary] | None = None,
) -> list[ClusterWarning]:
    """Return all warnings, most severe first."""
    warnings = [
        *_local_warnings(faults, own, rows),
        *_rack_warnings(racks, rows, faults.now_unix_seconds, rack_summaries or {}),
        *freeze_warnings(faults.freezes, rows, faults.now_unix_seconds),
        *_domain_warnings(domains),
        *(
            _warning(WarningCode.DOMAIN_UNPROTECTED, "warning", domain["id"], domain["problem"])
            for domain in divided
            if domain["problem"]
        ),
        *_node_warnings(rows, faults),
        *_condition_warnings(rows, faults.now_unix_seconds),
        *_name_warnings(rows, faults),
        *_certificate_warnings(rows, faults),
        *_version_warnings(rows, racks),
        *_mode_notices(rows),
    ]
    # A rack is not dark if one of its nodes answers on TCP.
    refuted = {(WarningCode.RACK_DARK, row.rack) for row in rows if row.node_id in faults.tcp_only}
    warnings = [
        warning for warning in warnings if (warning["code"], warning["subject"]) not in refuted
    ]
    order = {"critical": 0, "warning": 1, "info": 2}
    return sorted(warnings, key=lambda warning: order[str(warning["severity"])])


def _warning(
    code: str, severity: str, subject: str, text: str, since_seconds: float | None = None
) -> ClusterWarning:
    return {
        "code": str(code),
        "severity": severity,
        "subject": subject,
        "text": text,
        "since_seconds": None if since_seconds is None else round(since_seconds, 1),
    }


def _outage_severity(rows: Iterable[NodeRow]) -> str:
    """An outage is not critical if each of its agents announced a clean stop."""
    silent = [row for row in rows if row.status in SILENT_STATES]
    return "warning" if silent and all(row.is_stopped for row in silent) else "critical"


def _local_warnings(
    faults: ClusterFaults, own: NodeIdentity, rows: Sequence[NodeRow]
) -> Iterator[ClusterWarning]:
    """Yield the warnings about this node's own faults, pending approvals and identity alarms."""
    if faults.is_contested:
        yield _warning(WarningCode.KEY_CONTESTED, "critical", own.name, KEY_CONTESTED)
    if faults.admission_line is not None:
        yield _warning(WarningCode.NOT_ADMITTED, "critical", own.name, faults.admission_line)
    if faults.is_unanswered:
        text = "no other member responds to this node; check its network and cluster_advertise"
        if faults.tcp_only:
            text = "other members answer this node on TCP only; allow UDP on the cluster port"
        if (severity := _outage_severity(rows)) != "critical":
            text = "the agents of all other members were stopped"
        yield _warning(WarningCode.UNANSWERED, severity, own.name, text)
    if faults.is_discovering:
        text = "has just started, and omits members that have not answered yet; ask again in 15 s"
        yield _warning(WarningCode.DISCOVERING, "info", own.name, text)
    if faults.disk is not None:
        yield _warning(WarningCode.NOT_KEPT, "critical", own.name, faults.disk)
    for line in faults.losses:
        severity = "info" if faults.has_answer_since_loss else "warning"
        yield _warning(WarningCode.RECORDS_LOST, severity, own.name, line)
    if faults.streams is not None:
        yield _warning(WarningCode.NO_STREAM, "warning", own.name, faults.streams)
    if faults.address_line is not None:
        yield _warning(WarningCode.ADDRESS_DIFFERS, "warning", own.name, faults.address_line)
    for identity in faults.waiting:
        text = (
            f"awaits approval to join rack {identity.rack}: `esnode cluster approve "
            f"{identity.node_id.hex()} --invite {identity.rights.serial:x}`"
        )
        yield _warning(WarningCode.AWAITS_APPROVAL, "info", identity.name, text)
    for line in faults.alarms:
        yield _warning(WarningCode.IDENTITY, "warning", "cluster", line)


def _rack_warnings(
    racks: Sequence[RackRow],
    rows: Sequence[NodeRow],
    now_unix_seconds: float,
    summaries: Mapping[str, DomainSummary],
) -> Iterator[ClusterWarning]:
    """Yield the warnings about each rack's reachability, draw, caps and budget enforcement.

    A warning's age is that of the oldest matching condition on the rack's live nodes.
    """
    ages: dict[tuple[str, str], float] = {}  # of the oldest condition, by rack and kind
    overloads: dict[str, str] = {}
    for row in rows:
        if not row.state or row.status not in PRESUMED_UP_STATES:
            continue
        for condition in row.state.conditions:
            if condition.kind == ConditionKind.RACK_OVER_BUDGET:
                overloads[row.rack] = condition.message
            if condition.since_unix_seconds:
                key = (row.rack, condition.kind)
                age = now_unix_seconds - condition.since_unix_seconds
                ages[key] = max(age, ages.get(key, 0.0))
    observing = Counter(row.rack for row in rows if row.state and is_observing(row.state))

    for rack in racks:
        over_age = ages.get((rack.rack, ConditionKind.RACK_OVER_BUDGET))
        uncapped_age = ages.get((rack.rack, ConditionKind.POWER_GATE_CLOSED))
        if rack_state(rack.state) == "dark":
            text = "no node of this rack is reachable"
            severity = _outage_severity(row for row in rows if row.rack == rack.rack)
            yield _warning(WarningCode.RACK_DARK, severity, rack.rack, text)
        power = rack.state.power
        draw_watts = rack.total_draw.value
        # Under a peak, nodes report a lasting overdraw as a condition.
        bound = "peak" if power.peak_watts else "budget"
        bound_watts = power.peak_watts or power.budget_watts
        if power.budget_watts is not None and exceeded_bound(
            draw_watts, power.budget_watts, power.peak_watts
        ):
            text = f"draws {watts_text(draw_watts)} of a {bound} of {watts_text(bound_watts)}"
            text += f" ({(draw_watts or 0.0) / bound_watts:.0%})" if bound_watts else ""
            yield _warning(WarningCode.RACK_OVER_BUDGET, "critical", rack.rack, text, over_age)
        elif over_age is not None and power.budget_watts is not None:
            text = f"was over its {bound} in the last report of a node or rack meter"
            if power.peak_watts:  # only the nodes know the mean of the last minute
                text = overloads[rack.rack] or "is over its budget"
            yield _warning(WarningCode.RACK_OVER_BUDGET, "critical", rack.rack, text, over_age)

        caps_watts = rack.state.power_cap_watts.value
        if bound_watts is not None and (caps_watts or 0.0) > bound_watts:
            text = (
                f"caps total {watts_text(caps_watts)}, above the {bound} of "
                f"{watts_text(bound_watts)}"
            )
            severity = "critical"
            pending_watts = sum(_pending_cap_watts(row) for row in rows if row.rack == rack.rack)
            if (caps_watts or 0.0) - pending_watts <= bound_watts:
                severity = "warning"
                text += ", while nodes set their first caps"
            yield _warning(
                WarningCode.RACK_CAPS_OVER_BUDGET, severity, rack.rack, text, uncapped_age
            )
        for unmet in power.unmet:
            if _is_reported_by_nodes(unmet, rows):
                continue
            severity = severity_of(is_fault=unmet.is_fault)
            text = summary_text(unmet, rack.rack)
            yield _warning(WarningCode.RACK_CONDITION_UNMET, severity, rack.rack, text)

        if power.is_shadow:
            text = _shadow_text(power.predicted_cap_min_watts, power.predicted_cap_max_watts)
            yield _warning(WarningCode.RACK_SHADOW_MODE, "info", rack.rack, text)
        elif power.grade == "C":
            where = f"`esnode power status --rack {rack.rack}`"
            reason = "budget NOT enforced"
            if (summary := summaries.get(rack.rack)) and summary.get("grade_detail"):
                reason += f": {summary['grade_detail']}"
            text = f"power {reason}; see {where}"
            if count := observing[rack.rack]:
                text = f"power budget not enforced: shadow mode on {count} node(s); see {where}"
            yield _warning(WarningCode.RACK_UNPROTECTED, "warning", rack.rack, text, uncapped_age)


def _is_reported_by_nodes(unmet: UnmetSummary, rows: Sequence[NodeRow]) -> bool:
    """A lost GPU has its node's warning, unless `ignore_conditions` hides that."""
    if unmet.kind != UnmetKind.GPU_LOST:
        return False
    kinds = {ConditionKind.GPU_FAULT, ConditionKind.FAILED_SOURCE, ConditionKind.STALLED_SOURCE}
    faulty = {row.name for row in rows if row.state and kinds.intersection(row.state.flags)}
    return faulty.issuperset(unmet.nodes) and len(unmet.nodes) == unmet.node_count


def _pending_cap_watts(row: NodeRow) -> float:
    """Return the cap that a node reports while it sets its first one; otherwise 0.

    That figure can stem from the limits before the budget. A node that takes too long reports its
    closed gate as a condition, and then no longer counts as pending.
    """
    state = row.state
    if state is None or row.status not in PRESUMED_UP_STATES:
        return 0.0
    if (row.state_age_seconds or 0.0) > STALE_SECONDS:
        return 0.0
    if any(condition.kind == ConditionKind.POWER_GATE_CLOSED for condition in conditions_of(state)):
        return 0.0
    account = dict(state.power_rows).get(rack_domain_id(row.rack))
    if account is None or account.version.sequence or account.is_refusing:
        return 0.0
    return state.power_cap_watts or 0.0


def _shadow_text(cap_min_watts: float | None, cap_max_watts: float | None) -> str:
    if not cap_min_watts or not cap_max_watts:
        return _SHADOW
    caps = watts_text(cap_max_watts)
    if cap_min_watts < cap_max_watts:
        caps = f"{cap_min_watts:,.0f} to {caps}"
    return f"{_SHADOW}; predicted node caps are {caps}"


def _domain_warnings(domains: Sequence[DomainStatus]) -> Iterator[ClusterWarning]:
    """Yield a warning for each domain that is over its budget, or does not enforce it."""
    for domain in domains:
        name = domain["currency"]
        peak = domain.get("peak_watts")
        draw = domain_draw_watts(domain)
        if bound := exceeded_bound(draw, domain["budget_watts"], peak):
            text = (
                f"draws {watts_text(draw)} of a {bound} of "
                f"{watts_text(peak or domain['budget_watts'])}"
            )
            yield _warning(WarningCode.DOMAIN_OVER_BUDGET, "critical", name, text)
        if is_only_observed(domain) and not domain.get("limit"):
            if not is_circuit_domain(name):  # the rack of a phase or bank says so already
                yield _warning(WarningCode.DOMAIN_UNPROTECTED, "info", name, _SHADOW)
        elif problem := bound_problem(domain):
            text = f"{problem}; see `esnode power status {name}`"
            yield _warning(WarningCode.DOMAIN_UNPROTECTED, "warning", name, text)


def _node_warnings(rows: Sequence[NodeRow], faults: ClusterFaults) -> Iterator[ClusterWarning]:
    """Yield at most one warning per node, according to its membership status."""
    for row in rows:
        since = row.status_age_seconds
        match row.status:
            case "failed" if row.node_id in faults.tcp_only:
                port = (row.address or "").rpartition(":")[2]
                text = f"answers on TCP but not on UDP port {port}: it runs, but gossip is blocked"
                yield _warning(WarningCode.UDP_BLOCKED, "critical", row.name, text, since)
            case "failed":
                # A node that has only just failed may be restarting, which deserves no more than a
                # warning.
                is_past_restart = since is None or since >= RESTART_SECONDS
                severity = _outage_severity([row]) if is_past_restart else "warning"
                text = _why_failed(row, is_past_restart)
                # This node has network trouble of its own, so its view of the other may be wrong.
                if (
                    is_past_restart
                    and (faults.is_unanswered or faults.tcp_only)
                    and not row.is_stopped
                ):
                    text = (
                        "was declared failed, but may be running: check this node's network first"
                    )
                yield _warning(WarningCode.NODE_FAILED, severity, row.name, text, since)
            case "suspect":
                reporters = f" (reported by {', '.join(row.accusers[:3])})" if row.accusers else ""
                yield _warning(
                    WarningCode.NODE_SUSPECT,
                    "warning",
                    row.name,
                    f"is not responding{reporters}",
                    since,
                )
            case "degraded" if row.is_quarantined:
                text = "sends conflicting messages (a cloned disk?); its telemetry is ignored"
                yield _warning(WarningCode.NODE_CONTRADICTS, "critical", row.name, text, since)
            case "degraded":
                yield _warning(WarningCode.NODE_DEGRADED, "warning", row.name, _why_degraded(row))
            case "alive" if _is_stale(row):
                text = "is reachable, but its telemetry is stale"
                yield _warning(
                    WarningCode.NODE_STALE, "warning", row.name, text, row.state_age_seconds
                )
            case _:
                pass


def _condition_warnings(
    rows: Sequence[NodeRow], now_unix_seconds: float
) -> Iterator[ClusterWarning]:
    """Yield one warning per node and kind of condition, with the age of the oldest."""
    reported_for_rack = set()
    reported_volumes = set()
    rack_kinds = (
        ConditionKind.POWER_BUDGET_EXCEEDED,
        ConditionKind.POWER_FALLBACK,
        ConditionKind.WIRING_MISMATCH,
    )
    for row in rows:
        if row.state is None or row.status not in PRESUMED_UP_STATES:
            continue
        groups: dict[str, list[Condition]] = {}
        for condition in conditions_of(row.state):
            if condition.kind == ConditionKind.CLUSTER_FAULT and row.is_asked:
                continue  # a local warning already
            if condition.flag == OBSERVING_FLAG:
                continue  # the rack has one line for all its nodes
            if condition.subject.startswith(SHARED_VOLUME_PREFIX):
                if condition.subject not in reported_volumes:  # other nodes may mount it too
                    reported_volumes.add(condition.subject)
                    since = condition.since_unix_seconds
                    age = max(0.0, now_unix_seconds - since) if since else None
                    yield _group_warning([condition], "cluster", row.state, age)
            elif _is_cluster_warning(condition):
                key = OVERHEATING if condition.kind == THERMAL_SLOWDOWN else condition.flag
                groups.setdefault(key, []).append(condition)
        for group in groups.values():
            starts = [
                condition.since_unix_seconds for condition in group if condition.since_unix_seconds
            ]
            age = max(0.0, now_unix_seconds - min(starts)) if starts else None
            kind = group[0].kind
            if kind not in rack_kinds:
                yield _group_warning(group, row.name, row.state, age)
            elif (row.rack, kind) not in reported_for_rack:  # every node names the same cause
                reported_for_rack.add((row.rack, kind))
                yield _group_warning(group, row.rack, row.state, age)


def _is_cluster_warning(condition: Condition) -> bool:
    """Go by the kind, or by the severity for a policy or a kind that this version does not know."""
    traits = KIND_TRAITS.get(condition.kind)
    if traits and traits.is_cluster_warning:
        return True
    goes_by_severity = traits is None or condition.kind == ConditionKind.POLICY_FIRING
    return goes_by_severity and condition.severity is not Severity.INFO


def _group_warning(
    group: Sequence[Condition], subject: str, state: NodeState, age: float | None
) -> ClusterWarning:
    first = group[0]
    severity = first.severity.value
    if first.kind in (OBSERVE, RATE_LIMITED):
        return _warning(
            WarningCode.CONTROLLER_OBSERVING, severity, subject, controller_advice(first.flag), age
        )
    if first.kind not in (OVERHEATING, THERMAL_SLOWDOWN):
        more = f" (and {len(group) - 1} more)" if len(group) > 1 else ""
        return _warning(warning_code_of(first.kind), severity, subject, first.text + more, age)
    text = "overheating"
    hottest = max(state.gpus, key=lambda gpu: gpu.temperature_celsius or 0, default=None)
    if hottest is not None and hottest.temperature_celsius is not None:
        text += f" (GPU {hottest.index} at {hottest.temperature_celsius:.0f} C)"
    if any(condition.kind == THERMAL_SLOWDOWN for condition in group):
        text += ", thermal slowdown active"
    return _warning(
        WarningCode.GPU_OVERHEATING, severity, subject, f"{text}. Check the cooling.", age
    )


def _why_failed(row: NodeRow, is_past_restart: bool) -> str:
    """Explain a failed status. A stopped agent sends no leave message, so it also has one."""
    jobs_count = None if row.state is None else row.state.jobs.total
    jobs = ""
    if jobs_count:
        jobs = f" (it holds {jobs_count} {'job' if jobs_count == 1 else 'jobs'})"
    if row.is_stopped:
        return f"its agent was stopped{jobs}; its caps and jobs stay in place"
    if is_past_restart:
        return (
            f"is not responding and was declared failed{jobs}; if it is permanently gone, "
            f"power it off and run `esnode cluster recover {row.name} --powered-off`"
        )
    return f"is not responding{jobs}: its agent is stopped or restarting, or the machine is down"


def _why_degraded(row: NodeRow) -> str:
    """Explain a degraded status: flapping (suspicions and restarts) or missed probes."""
    if row.flaps_ratio < 1.0:
        return "intermittently reachable: missed recent probes"
    return (
        f"flapping: flap score {row.flaps_ratio:.0f} (each recent outage and each restart adds 1); "
        "check for a crash loop, a bad link or a cloned disk"
    )


def _is_stale(row: NodeRow) -> bool:
    age = row.state_age_seconds
    return age is not None and age > STALE_SECONDS


def _name_warnings(rows: Sequence[NodeRow], faults: ClusterFaults) -> Iterator[ClusterWarning]:
    """Warn about keys that share a node name: a reimaged machine or a name conflict."""
    status = {row.node_id: row.status for row in rows}
    for name, node_ids in sorted(faults.shared_names.items()):
        live = [
            node_id
            for node_id in node_ids
            if status.get(node_id) in PRESUMED_UP_STATES or node_id in faults.tcp_only
        ]
        ids = ", ".join(node_id.short for node_id in node_ids)
        if len(live) > 1:
            text = (
                f"{len(live)} live machines have this name ({ids}); have one leave and rejoin "
                "with another --name, or revoke it"
            )
            yield _warning(WarningCode.NAME_CONFLICT, "critical", name, text)
        elif len(node_ids) > 1 and live:
            text = (
                f"was reimaged: {len(node_ids)} keys had this name ({ids}); "
                f"if the old machine is off or wiped, run `esnode cluster recover {name} "
                "--powered-off`"
            )
            yield _warning(WarningCode.NAME_REUSED, "info", name, text)


def _certificate_warnings(
    rows: Sequence[NodeRow], faults: ClusterFaults
) -> Iterator[ClusterWarning]:
    is_enforced = faults.is_expiry_enforced
    for row in rows:
        if row.identity is None or row.status in DEPARTED_STATES:
            continue
        status = certificate_status(row.identity, int(faults.now_unix_seconds))
        if status.alarm is not None and (is_enforced or status.validity is Validity.NOT_YET):
            code = WarningCode(f"certificate-{status.validity}")
            yield _warning(code, "warning", row.name, status.alarm)
    for code, severity, text in key_warnings(faults.operators, faults.now_unix_seconds):
        yield _warning(code, severity, "cluster", text)


def _mode_notices(rows: Sequence[NodeRow]) -> Iterator[ClusterWarning]:
    """A difference can be intended, as during a trial, so it degrades nothing."""
    modes_by_node = {
        row.name: modes
        for row in rows
        if row.state and row.status not in DEPARTED_STATES
        if (modes := decode_modes(row.state.control_modes))
    }
    if text := "; ".join(islice(differences(modes_by_node), _MODE_GROUPS_MAX)):
        yield _warning(WarningCode.CONTROL_MODES_DIFFER, "info", "cluster", text)


def _version_warnings(
    rows: Sequence[NodeRow], racks: Sequence[RackRow]
) -> Iterator[ClusterWarning]:
    """Agents more than one minor version apart are not tested together."""
    releases = _releases(rows, racks)
    if not releases:
        return
    oldest = min(releases)
    newest = max(releases)
    oldest_major, oldest_minor = oldest
    newest_major, newest_minor = newest
    if oldest_major != newest_major or newest_minor - oldest_minor > 1:
        text = f"agents run {releases[oldest]} and {releases[newest]}; update the older ones"
        if names := _unsupported_names(rows, racks):
            text += (
                f". Agents older than {OLDEST_SUPPORTED_VERSION} get no jobs, and prevent budget "
                f"raises: {shortened_list(names)}"
            )
        yield _warning(WarningCode.VERSION_SKEW, "warning", "cluster", text)


def _unsupported_names(rows: Sequence[NodeRow], racks: Sequence[RackRow]) -> list[str]:
    """Name the unsupported nodes, and the racks of which only a summary shows such a node."""
    nodes = [
        row
        for row in rows
        if row.state and row.status not in DEPARTED_STATES
        if is_unsupported(row.state.agent_version)
    ]
    named_racks = {row.rack for row in nodes}
    return [row.name for row in nodes] + [
        f"rack {rack.rack}"
        for rack in racks
        if rack.rack not in named_racks
        if any(is_unsupported(version) for version, _ in rack.state.versions)
    ]


def _releases(rows: Sequence[NodeRow], racks: Sequence[RackRow]) -> dict[tuple[int, int], str]:
    versions = dict.fromkeys(row.state.agent_version for row in rows if row.state is not None)
    versions |= dict.fromkeys(name for rack in racks for name, _ in rack.state.versions)
    return {release: text for text in versions if (release := parse_release(text)) is not None}
