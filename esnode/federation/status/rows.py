"""Node and rack rows of the cluster status document.

Measurements carry their age and source, and are null when unknown.

`status` builds a `NodeRow` or `RackRow` for each node and rack, and the `describe_*` functions
serialize them. *Headroom* is a budget less the draw. Of that, new load can take the *usable* part
without slowing running jobs, and the rest is *reserved*.

Terms:

- A rack's *speaker* is the member that gossips the rack's summary to the other racks.
- A rack's *verdict* sums up whether its budget is enforced, and how much it slows the jobs.
- *Stranded* power is what unreachable nodes may still draw above their lowest caps.
- The *grade* of a budget is A (enforced and metered), B (enforced, but a draw is estimated or a
  node is silent) or C (not enforced).
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import field
from typing import TYPE_CHECKING

from cluster.base.ids import NodeId, RackId
from cluster.base.members import (
    CURRENT_MEMBER_STATES,
    PRESUMED_UP_STATES,
    UNHEALTHY_STATES,
    MemberState,
)
from cluster.base.structs import dataclass, replace
from cluster.identity.chains import NodeIdentity
from cluster.identity.validity import certificate_status
from cluster.status.conditions import ConditionKind
from cluster.status.model import (
    ADJUSTED,
    JobCounts,
    NodeState,
    RackBudgetSummary,
    RackState,
    Total,
    count_of,
)
from cluster.status.summary import ObservedNode, summarise
from cluster.status.work import add_gpu_counts
from esnode.base.times import utc_text
from esnode.federation.status.condition_flags import OVERHEATING, THERMAL_SLOWDOWN, conditions_of
from esnode.federation.status.control_modes import decode_modes
from esnode.model.documents.cluster import (
    MemberGpus,
    MemberStatus,
    PowerTotals,
    Quantity,
    RackStatus,
)
from esnode.model.documents.cluster_parts import MemberCertificate
from esnode.model.documents.verdict import RackVerdict
from esnode.model.job_states import GpuAvailability

if TYPE_CHECKING:
    from cluster.gossip.view import MemberView

STALE_SECONDS = 10.0
"""Node states are normally gossiped, or requested from other racks, every second."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRow:
    """A node's membership status, certificate and reported state."""

    node_id: NodeId
    name: str
    rack: RackId
    status: str
    is_asked: bool = False
    """Whether this is the node that builds the document."""
    status_age_seconds: float | None = None
    contact_age_seconds: float | None = None
    address: str | None = None
    observed_address: str | None = None
    epoch: int = 0
    """The node's incarnation, which rises when its agent restarts."""
    sequence: int = 0
    """The version of the node's gossip record within that incarnation."""
    state: NodeState | None = field(repr=False, default=None)
    state_age_seconds: float | None = None
    accusers: tuple[str, ...] = ()
    """The names of the members that suspect this node."""
    flaps_ratio: float = 0.0
    """How unstable the node is: each recent outage or restart adds 1."""
    round_trip_seconds: float | None = None
    is_quarantined: bool = False
    """The node has sent conflicting messages, so its state is ignored."""
    identity: NodeIdentity | None = field(repr=False, default=None)

    @property
    def is_stopped(self) -> bool:
        """Whether the node's agent announced a clean stop in its last state."""
        return self.state is not None and ConditionKind.AGENT_STOPPED in self.state.flags

    @property
    def is_overheating(self) -> bool:
        """Whether the node is reachable and has an overheating GPU."""
        if self.state is None or self.status not in PRESUMED_UP_STATES:
            return False
        return any(
            condition.kind in (OVERHEATING, THERMAL_SLOWDOWN)
            for condition in conditions_of(self.state)
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class RackRow:
    """A rack's state and the source of that data."""

    rack: RackId
    state: RackState
    source: str
    """Where `state` comes from: ``gossip`` (the own rack), ``detail`` (the nodes' replies to an
    RPC), ``summary`` (the rack's speaker) or ``none``.
    """
    speaker: str | None = None
    age_seconds: float | None = None
    reporting_count: int = 0
    """The nodes whose GPUs `state` counts."""
    away_count: int = 0
    """Nodes that left the cluster but may still draw power from the rack's budget."""
    unmetered_watts: int = 0
    is_overheating: bool = False
    unclaimed_watts: int | None = None
    """Shared power that no reachable node needs."""
    verdict: RackVerdict | None = None

    @property
    def total_draw(self) -> Total:
        """The verdict's draw, with the age and the node count of the nodes' reports."""
        nodes = self.state.power_draw_watts
        verdict = self.verdict
        if verdict is None or verdict["draw_watts"] is None:
            # No node answers. The last summary still counts here, because a total states its age.
            return _with_static_loads(nodes, self.unmetered_watts)
        known_count = nodes.known_count
        if verdict["is_draw_complete"]:  # a meter also covers the nodes that are silent
            known_count = _node_count(self.state.counts) + self.away_count
        return Total(
            value=verdict["draw_watts"],
            known_count=known_count,
            is_estimated=verdict["is_draw_estimated"],
            age_seconds=nodes.age_seconds,
        )

    @property
    def is_overloaded(self) -> bool:
        """Whether the rack draws more than its bound, or a circuit more than its rating."""
        return self.verdict is not None and self.verdict["protection"] == "overloaded"


def quantity(
    value: float | None,
    *,
    age_seconds: float | None = None,
    source: str | None = None,
    is_estimated: bool = False,
) -> Quantity:
    """Serialize a value with its age, its source and whether it is estimated."""
    if value is None:
        return {"value": None, "age_seconds": None, "source": None, "estimated": False}
    age = None if age_seconds is None else round(age_seconds, 1)
    return {
        "value": round(value, 3),
        "age_seconds": age,
        "source": source,
        "estimated": is_estimated,
    }


def member_row(
    member: MemberView,
    *,
    state: NodeState | None,
    state_age_seconds: float | None,
    identity: NodeIdentity | None,
    names: Mapping[NodeId, str],
) -> NodeRow:
    """Build the row of a gossip member."""
    return NodeRow(
        node_id=member.node_id,
        name=member.name,
        rack=member.rack,
        status=str(member.status),
        status_age_seconds=member.status_age_seconds,
        contact_age_seconds=member.contact_age_seconds,
        address=member.address,
        epoch=member.version.epoch,
        sequence=member.version.sequence,
        state=state,
        state_age_seconds=state_age_seconds,
        accusers=tuple(names.get(node_id, node_id.short) for node_id in member.accusers),
        flaps_ratio=member.flaps_ratio,
        round_trip_seconds=member.round_trip_seconds,
        is_quarantined=member.is_quarantined,
        identity=identity,
    )


def describe_node(
    row: NodeRow, *, now_unix_seconds: float, is_expiry_enforced: bool = True
) -> MemberStatus:
    """Serialize a node row."""
    state = row.state
    age = row.state_age_seconds
    power_age = _sum_ages(age, None if state is None else state.power_draw_age_seconds)
    flags = list(() if state is None else state.flags)
    if row.is_quarantined:
        flags.append("contradicts_itself")
    return {
        "id": row.node_id.hex(),
        "name": row.name,
        "rack": row.rack,
        "state": row.status,
        "is_stopped": row.is_stopped,
        "is_asked": row.is_asked,
        "last_heard_seconds": _rounded(row.contact_age_seconds),
        "state_seconds": _rounded(row.status_age_seconds),
        "address": row.address,
        "observed_address": row.observed_address,
        "version": None if state is None else state.agent_version or None,
        "control_modes": None if state is None else decode_modes(state.control_modes),
        "epoch": row.epoch,
        "sequence": row.sequence,
        "power": {
            "draw_watts": quantity(
                None if state is None else state.power_draw_watts,
                age_seconds=power_age,
                source=None if state is None else state.power_draw_source or None,
                is_estimated=state is not None
                and (state.is_power_draw_estimated or state.power_draw_source == ADJUSTED),
            ),
            "cap_watts": quantity(
                None if state is None else state.power_cap_watts, age_seconds=age, source="agent"
            ),
            "limit_watts": quantity(
                None if state is None else state.power_highest_watts,
                age_seconds=age,
                source="agent",
            ),
            "lowest_watts": quantity(
                None if state is None else state.power_lowest_watts, age_seconds=age, source="agent"
            ),
            "highest_watts": quantity(
                None if state is None else state.power_highest_watts,
                age_seconds=age,
                source="agent",
            ),
        },
        "gpus": _node_gpus(state, age),
        "cpu_utilization_ratio": quantity(
            None if state is None else state.cpu_utilization_ratio, age_seconds=age, source="proc"
        ),
        "memory_used_ratio": quantity(
            None if state is None else state.memory_used_ratio, age_seconds=age, source="proc"
        ),
        "jobs": describe_jobs(JobCounts() if state is None else state.jobs),
        "score": None if state is None else state.degradation_score,
        "flags": flags,
        "conditions": None
        if state is None
        else [condition.describe() for condition in conditions_of(state)],
        "omitted_condition_count": None if state is None else state.omitted_condition_count,
        "accusers": list(row.accusers),
        "flaps_ratio": round(row.flaps_ratio, 2),
        "round_trip_seconds": _rounded(row.round_trip_seconds, 6),
        "certificate": _certificate(row.identity, now_unix_seconds, is_expiry_enforced),
    }


def build_rack_row(
    rack: RackId,
    rows: Sequence[NodeRow],
    *,
    summary: RackState | None,
    summary_age_seconds: float | None,
    speaker: str | None,
    is_own: bool,
    power: RackBudgetSummary | None = None,
) -> RackRow:
    """Build a rack row from recent node states, falling back to the speaker's summary.

    The row's `source` is "gossip" for the local rack, "detail" for another rack's node states,
    "summary", or "none". The summary is preferred only if there are no node states, or if it is
    newer than all of them by more than `STALE_SECONDS`.
    """
    reporting = [
        ObservedNode(status=row.status, state=row.state, age_seconds=row.state_age_seconds)
        for row in rows
    ]
    if power is None:
        power = RackBudgetSummary() if summary is None else summary.power
    computed = summarise(rack, reporting, power=power)

    live_rows = [row for row in rows if row.status in PRESUMED_UP_STATES]
    ages = [row.state_age_seconds for row in live_rows if row.state_age_seconds is not None]
    latest_seconds = min(ages, default=math.inf)
    is_summary_newer = (
        summary_age_seconds is not None and summary_age_seconds + STALE_SECONDS < latest_seconds
    )
    if is_own or (any(row.state is not None for row in rows) and not is_summary_newer):
        source = "gossip" if is_own else "detail"
        return RackRow(
            rack=rack,
            state=computed,
            source=source,
            speaker=speaker,
            age_seconds=max(ages, default=None),
            reporting_count=sum(row.state is not None for row in live_rows),
        )
    if summary is None:
        return RackRow(rack=rack, state=computed, source="none")
    # Local membership counts are more current than the summary's.
    reported = replace(
        summary,
        counts=computed.counts,
        power_draw_watts=_add_age(summary.power_draw_watts, summary_age_seconds),
        power_cap_watts=_add_age(summary.power_cap_watts, summary_age_seconds),
    )
    return RackRow(
        rack=rack,
        state=reported,
        source="summary",
        speaker=speaker,
        age_seconds=summary_age_seconds,
        reporting_count=len(live_rows),
    )


def describe_rack(row: RackRow) -> RackStatus:
    """Serialize a rack row."""
    state = row.state
    document: RackStatus = {
        "id": row.rack,
        "state": "degraded" if row.is_overheating or row.is_overloaded else rack_state(state),
        "speaker": row.speaker,
        "source": row.source,
        "age_seconds": _rounded(row.age_seconds),
        "nodes": describe_counts(state.counts),
        "power": describe_power(
            state.power_draw_watts,
            state.power_cap_watts,
            state.power,
            state.counts,
            away_count=row.away_count,
            unmetered_watts=row.unmetered_watts,
            unclaimed_watts=row.unclaimed_watts,
            total_draw=row.total_draw,
        ),
        "gpus": describe_gpus(state.gpu_count, state.gpu_busy_count, state.gpu_healthy_count)
        | describe_availability([state])
        | describe_coverage([row]),
        "temperature_max_celsius": quantity(
            state.temperature_max_celsius, age_seconds=row.age_seconds, source="gpus"
        ),
        "jobs": describe_jobs(state.jobs),
    }
    if row.verdict is not None:
        document["verdict"] = row.verdict
    return document


def rack_state(state: RackState) -> str:
    """Return ``ok``, ``degraded``, ``dark`` (all nodes unreachable) or ``unknown``."""
    live_count = sum(count_of(state.counts, name) for name in PRESUMED_UP_STATES)
    if live_count == 0:
        return "dark" if count_of(state.counts, MemberState.FAILED) else "unknown"
    has_unhealthy_node = any(count_of(state.counts, name) for name in UNHEALTHY_STATES)
    limit = state.power.peak_watts or state.power.budget_watts
    totals = state.power_draw_watts, state.power_cap_watts
    is_over = limit is not None and any((total.value or 0.0) > limit for total in totals)
    is_unprotected = state.power.grade == "C" and not state.power.is_shadow
    has_fault = any(unmet.is_fault for unmet in state.power.unmet)
    return "degraded" if has_unhealthy_node or is_over or is_unprotected or has_fault else "ok"


def describe_counts(counts: tuple[tuple[str, int], ...]) -> dict[str, int]:
    """Serialize node counts by state. The total excludes nodes that left or were removed."""
    by_state = {state.value: count_of(counts, state) for state in MemberState}
    return {"total": _node_count(counts), **by_state}


def _node_count(counts: tuple[tuple[str, int], ...]) -> int:
    return sum(count_of(counts, state) for state in CURRENT_MEMBER_STATES)


def describe_power(
    draw: Total,
    cap: Total,
    power: RackBudgetSummary,
    counts: tuple[tuple[str, int], ...],
    *,
    away_count: int = 0,
    unmetered_watts: int = 0,
    unclaimed_watts: float | None = None,
    total_draw: Total | None = None,
) -> PowerTotals:
    """Serialize rack or cluster power totals. Partial sums are marked as estimated.

    `draw` is the nodes' sum. `total_draw` defaults to that plus `unmetered_watts`.
    """
    nodes_count = _node_count(counts) + away_count
    total = total_draw or _with_static_loads(draw, unmetered_watts)
    headroom = None
    budget_watts = power.budget_watts
    if budget_watts is not None and total.value is not None and total.known_count >= nodes_count:
        headroom = budget_watts - total.value
    usable = unclaimed_watts
    reserved = None
    if usable is not None and headroom is not None:
        reserved = max(0.0, headroom - usable)
    return {
        "budget_watts": quantity(budget_watts, source="operator"),
        "cap_watts": _describe_total(cap, nodes_count),
        "total_draw_watts": _describe_total(total, nodes_count),
        "draw_watts": _describe_total(draw, nodes_count),
        "headroom_watts": quantity(
            headroom, age_seconds=draw.age_seconds, source="nodes", is_estimated=total.is_estimated
        ),
        "usable_watts": quantity(usable, age_seconds=draw.age_seconds, source="ledger"),
        "reserved_watts": quantity(reserved, age_seconds=draw.age_seconds, source="ledger"),
        "stranded_watts": quantity(power.stranded_watts, source="ledger"),
        "grade": power.grade or None,
        "is_shadow": power.is_shadow,
    }


def describe_jobs(jobs: JobCounts) -> dict[str, int | None]:
    """Serialize job counts; `held` jobs are owned by unreachable nodes."""
    return {
        "running": jobs.running,
        "migrating": jobs.migrating,
        "held": jobs.held,
        "queued": jobs.queued,
    }


def describe_gpus(
    total: int | None, busy: int | None, healthy: int | None
) -> dict[str, int | None]:
    """Serialize rack or cluster GPU counts."""
    return {
        "total": total,
        "busy": busy,
        "idle": None if busy is None or healthy is None else max(0, healthy - busy),
        "unhealthy": None if total is None or healthy is None else max(0, total - healthy),
    }


def describe_coverage(racks: Sequence[RackRow]) -> dict[str, int | None]:
    """Return the keys that mark GPU counts as a sum over only some nodes, if they are."""
    known_count = sum(rack.reporting_count for rack in racks)
    nodes_count = sum(_node_count(rack.state.counts) for rack in racks)
    if known_count >= nodes_count:
        return {}
    return {"known_count": known_count, "node_count": nodes_count}


def describe_availability(racks: Sequence[RackState]) -> dict[str, int | None]:
    """Count the racks' GPUs by availability. As in the total, a dark rack has none."""
    counts = add_gpu_counts(
        [rack.work.gpus if rack.work else None for rack in racks if rack.gpu_count is not None]
    )
    if counts is None:
        return dict.fromkeys(state.value for state in GpuAvailability)
    return {
        "free": counts.free,
        "in_use": counts.in_use,
        "reserved": counts.reserved,
        "closed": counts.closed,
    }


def _describe_total(total: Total, nodes_count: int) -> Quantity:
    is_partial = total.known_count < nodes_count
    source = f"nodes {total.known_count}/{nodes_count}" if is_partial else "nodes"
    described = quantity(
        total.value,
        age_seconds=total.age_seconds,
        source=source,
        is_estimated=total.is_estimated or is_partial,
    )
    if is_partial and total.value is not None:
        described["known_count"] = total.known_count
        described["node_count"] = nodes_count
    return described


def _with_static_loads(draw: Total, static_watts: int) -> Total:
    return draw if draw.value is None else replace(draw, value=draw.value + static_watts)


def _add_age(total: Total, seconds: float | None) -> Total:
    return Total(
        value=total.value,
        known_count=total.known_count,
        is_estimated=total.is_estimated,
        age_seconds=_sum_ages(total.age_seconds, seconds),
    )


def _node_gpus(state: NodeState | None, age: float | None) -> MemberGpus:
    if state is None:
        return {
            "total": None,
            "healthy": None,
            "draw_watts": quantity(None),
            "cap_watts": quantity(None),
            "limit_watts": quantity(None),
            "utilization_ratio": quantity(None),
            "memory_used_ratio": quantity(None),
            "temperature_max_celsius": quantity(None),
        }
    return {
        "total": state.gpu_count,
        "healthy": state.gpu_healthy_count,
        "draw_watts": quantity(state.gpu_draw_watts, age_seconds=age, source="gpus"),
        "cap_watts": quantity(state.gpu_cap_watts, age_seconds=age, source="gpus"),
        "limit_watts": quantity(state.gpu_limit_watts, age_seconds=age, source="gpus"),
        "utilization_ratio": quantity(state.gpu_utilization_ratio, age_seconds=age, source="gpus"),
        "memory_used_ratio": quantity(state.gpu_memory_used_ratio, age_seconds=age, source="gpus"),
        "temperature_max_celsius": quantity(
            state.temperature_max_celsius, age_seconds=age, source="gpus"
        ),
    }


def _certificate(
    identity: NodeIdentity | None, now_unix_seconds: float, is_expiry_enforced: bool
) -> MemberCertificate | None:
    if identity is None:
        return None
    status = certificate_status(identity, int(now_unix_seconds))
    return {
        "serial": f"{identity.serial:x}",
        "invite": f"{identity.rights.serial:x}",
        "ends_at": utc_text(identity.window.end_unix_seconds),
        "roles": [str(role) for role in (status.roles if is_expiry_enforced else identity.roles)],
        "validity": str(status.validity),
    }


def _sum_ages(first: float | None, second: float | None) -> float | None:
    return None if first is None or second is None else first + second


def _rounded(value: float | None, digits: int = 3) -> float | None:
    return None if value is None else round(value, digits)
