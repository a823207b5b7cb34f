"""Combines the gossiped readings of a rack's meters, and checks the total against the nodes.

The *total* is the sum of the meters, and the *nodes' sum* that of the draws that the nodes report.
A total counts as the rack's draw only if it is plausible: not far above the rack's maximum, not
below the nodes' sum, and not frozen while that sum changes. A failed meter gives a lower bound or
an unknown total, never zero.
"""

import math
from collections import deque
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.meter import (
    AGE_SECONDS_MAX,
    MeteredDraw,
    MeterReading,
    MeterReport,
    MeterState,
    NodeDraw,
    NodesDraw,
    sum_of_nodes,
)
from cluster.power.rebalancing import ROW_ALIVE_SECONDS
from cluster.status.model import NodeState
from esnode.model.feedback import RACK_METER
from esnode.power.measure.external_meters.history import OtherLoad, Poll, SamePeriodSum

LAG_SECONDS = 15.0
"""How long a meter may trail the nodes, in addition to its reading's age."""
TOLERANCE_RATIO = 0.10
"""How far a meter may be below the nodes' sum, in addition to the nodes' own error."""
HIGH_RATIO = 2.0
"""A total above this multiple of the rack's maximum draw is a fault, not an undeclared load."""
FROZEN_SECONDS = 30.0
"""A total is frozen once it has ignored a change of the nodes' sum for this long."""
FROZEN_CHANGE_RATIO = 0.10
FROZEN_CHANGE_WATTS = 200.0
"""A change of the nodes' sum that every meter must notice."""

REASONS = {
    MeterState.PENDING: "has no reading yet",
    MeterState.STANDBY: "has no reading yet",
    MeterState.DISABLED: "is disabled",
    MeterState.UNREACHABLE: "does not respond",
    MeterState.DENIED: "rejects the credentials",
    MeterState.MISCONFIGURED: "is misconfigured",
    MeterState.PARTIAL: "reports only some of its values",
    MeterState.STALE: "has no recent reading",
    MeterState.NO_READER: "is not read: that agent stopped reporting",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class RackNode:
    """A rack member's latest gossip state."""

    name: str
    state: NodeState
    age_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class RackMeter:
    """One meter, however many nodes read it."""

    id: str
    state: MeterState
    watts: float | None
    age_seconds: float | None
    readers: tuple[str, ...]
    """The nodes that report this state."""

    @property
    def reason(self) -> str:
        """Why the meter has no value."""
        if not self.readers:
            return f'no node reads meter {self.id}; add a [[drivers]] table with role = "domain"'
        text = REASONS.get(self.state, "reports an invalid value")
        return f"meter {self.id} on {', '.join(self.readers[:2])} {text}"


@dataclass(frozen=True, slots=True, kw_only=True)
class RackTotal:
    """A rack's metered draw, compared with its known loads."""

    state: MeterState
    reason: str = ""
    meters: tuple[RackMeter, ...]
    watts: float | None = None
    age_seconds: float | None = None
    nodes_watts: float | None
    nodes_missing_count: int
    static_watts: int
    unaccounted_watts: float | None = None
    """Includes the draw of missing nodes. None if it may hide in the nodes' parts of the meter."""
    lower_bound_watts: float | None = None
    """What the working meters prove, or the nodes with a load that a failed meter measured."""
    repeated_seconds: float = 0.0
    """See `MeteredDraw.repeated_seconds`."""
    assumed_watts: float | None = None
    """See `MeteredDraw.assumed_watts`."""

    def draw(self, nodes: NodesDraw | None = None) -> MeteredDraw:
        """Return the input of emergency throttling."""
        working = [meter for meter in self.meters if meter.state is MeterState.OK]
        return MeteredDraw(
            watts=self.lower_bound_watts,
            age_seconds=self.age_seconds or 0.0,
            is_lost=self.state not in (MeterState.OK, MeterState.DISABLED),
            is_corroborated=bool(working) and all(len(meter.readers) > 1 for meter in working),
            repeated_seconds=self.repeated_seconds,
            assumed_watts=self.assumed_watts,
            nodes=nodes,
        )


def aged(report: MeterReport, node: RackNode) -> MeterReport:
    """Add the time since the node sent the report, and drop an expired value."""
    age = report.age_seconds + node.age_seconds
    if node.age_seconds > ROW_ALIVE_SECONDS:
        return replace(report, state=MeterState.NO_READER, watts=None)
    if report.state is MeterState.OK and age > report.max_age_seconds:
        return replace(report, state=MeterState.STALE, watts=None)
    return replace(report, age_seconds=age)


class _MeterGroup(NamedTuple):
    """The reports that describe one meter."""

    keys: set[object]
    """Their IDs and fingerprints."""
    reports: dict[str, MeterReport]
    """By the reader's name."""


def merge_reports(nodes: Iterable[RackNode], own_name: str = "") -> tuple[RackMeter, ...]:
    """Return each meter once. Reports that share an ID or a fingerprint describe one meter."""
    meters = (choose_reading(reports, own_name) for reports in group_reports(nodes))
    return tuple(sorted(meters, key=lambda meter: meter.id))


def group_reports(nodes: Iterable[RackNode]) -> list[dict[str, MeterReport]]:
    """Return the aged reports of each meter, by the reader's name."""
    groups: list[_MeterGroup] = []
    for node in nodes:
        for report in node.state.meters:
            keys: set[object] = {report.id, report.fingerprint}
            reports = {node.name: aged(report, node)}
            for group in [group for group in groups if group.keys & keys]:
                groups.remove(group)
                keys = keys | group.keys
                reports = reports | group.reports
            groups.append(_MeterGroup(keys, reports))
    return [group.reports for group in groups]


def choose_reading(reports: Mapping[str, MeterReport], own_name: str) -> RackMeter:
    """Prefer the local value, then the lower median, which one faulty reader cannot inflate."""
    state = min((report.state for report in reports.values()), key=list(MeterState).index)
    agreeing = {name: report for name, report in reports.items() if report.state is state}
    ordered = sorted(agreeing.values(), key=lambda report: report.watts or 0.0)
    chosen = agreeing.get(own_name, ordered[(len(ordered) - 1) // 2])
    return RackMeter(
        id=min(report.id for report in ordered),
        state=state,
        watts=chosen.watts,
        age_seconds=None if chosen.watts is None else chosen.age_seconds,
        readers=tuple(sorted(agreeing)),
    )


class _Minimum(NamedTuple):
    at_seconds: float
    watts: float


class _Baseline(NamedTuple):
    """The total, and the nodes' sum when the total last changed."""

    total_watts: float
    nodes: MeterReading


class RackTotalTracker:
    """Computes the total, with the history that tells a slow meter from a wrong or frozen one."""

    def __init__(self, *, is_continuous: bool = False) -> None:
        """A continuous tracker is updated every tick, so it can wait for a lagging meter."""
        self._first_update_seconds = math.inf if is_continuous else -math.inf
        self._minimums: deque[_Minimum] = deque()
        """The lowest believable total of each recent update."""
        self._baseline: _Baseline | None = None
        self._reporters: set[NodeId] = set()
        self._agreed_at = 0.0
        """When the nodes' sum was last close to the baseline's."""
        self._is_frozen = False
        self._sum = SamePeriodSum()
        self._believable_watts = 0.0
        """The latest sum of one period that was not below the nodes' sum."""
        self.other_load = OtherLoad()
        self.nodes: NodesDraw | None = None
        """The nodes' sum at the last total."""

    def update(
        self,
        nodes: Mapping[NodeId, RackNode],
        config: DomainConfig | None,
        now: float,
        own_name: str = "",
    ) -> RackTotal | None:
        """Return the total, or None if no member has a meter and the domain names none."""
        # Ignore a retired node, unless it still reports and therefore still draws power.
        retired = config.retired_nodes if config else frozenset()
        nodes = {
            node_id: node
            for node_id, node in nodes.items()
            if node_id not in retired or node.age_seconds <= ROW_ALIVE_SECONDS
        }
        meters = merge_reports(nodes.values(), own_name)
        reported_ids = {report.id for node in nodes.values() for report in node.state.meters}

        # A meter that the domain names but no node reports must show as missing.
        meters += tuple(
            RackMeter(id=name, state=MeterState.NO_READER, watts=None, age_seconds=None, readers=())
            for name in (config.meters if config else ())
            if name not in reported_ids
        )
        if not meters:
            return None

        nodes_sum = sum_of_nodes(map(_node_draw, nodes.values()), 0)
        reporters = {
            node_id
            for node_id, node in nodes.items()
            if node.state.power_draw_watts is not None and node.age_seconds <= AGE_SECONDS_MAX
        }
        if self._baseline and reporters != self._reporters:
            # A node that starts or stops reporting changes the sum, but not the rack's draw.
            self._baseline = _Baseline(self._baseline.total_watts, nodes_sum)
        self._reporters = reporters
        self.nodes = None
        if nodes_sum.watts is not None:
            self.nodes = NodesDraw(watts=nodes_sum.watts, reporters=reporters)

        # A slot without a report is a silent node, or a static load that counts at its floor.
        slots = config.slots if config else ()
        absent = [
            slot for slot in slots if slot.node_id not in nodes and slot.node_id not in retired
        ]
        silent = [slot for slot in absent if slot.node_id is not None and not slot.is_static]
        total = RackTotal(
            state=MeterState.OK,
            meters=meters,
            nodes_watts=nodes_sum.watts,
            nodes_missing_count=nodes_sum.missing_count + len(silent),
            static_watts=sum(slot.floor_watts for slot in absent if slot.is_static),
        )
        maximum = sum(node.state.power_highest_watts or 0.0 for node in nodes.values())
        highest_watts = max(maximum + total.static_watts, config.budget_watts) if config else None
        total = self._validate(total, nodes_sum, highest_watts, now)
        # Nodes that derive their draw from this meter absorb a small extra load, so a small
        # remainder proves nothing.
        is_divided = any(node.state.power_draw_source == RACK_METER for node in nodes.values())
        if is_divided and (total.unaccounted_watts or 0.0) < TOLERANCE_RATIO * (total.watts or 0.0):
            total = replace(total, unaccounted_watts=None)

        # Learn the load besides the nodes while the meters work, and use it when one has no
        # reading.
        if total.watts is not None and nodes_sum.watts is not None:
            self.other_load.record(total.watts - nodes_sum.watts, reporters, now)
        elif total.state is MeterState.DISABLED:
            self.other_load = OtherLoad()
        elif any(meter.watts is None for meter in meters):
            return self._with_other_load(total, nodes_sum, reporters)
        return total

    def _with_other_load(
        self, total: RackTotal, nodes_sum: MeterReading, reporters: set[NodeId]
    ) -> RackTotal:
        """Keep counting what a failed meter had measured beyond the nodes' sum."""
        metered = total.lower_bound_watts or 0.0
        lowest = self.other_load.lowest_total_watts(nodes_sum, reporters)
        if lowest is not None and lowest > metered:
            age = max(total.age_seconds or 0.0, nodes_sum.age_seconds)
            total = replace(total, lower_bound_watts=lowest, age_seconds=age)
        highest = self.other_load.highest_total_watts(nodes_sum, reporters)
        if highest is None or metered > (1 + TOLERANCE_RATIO) * highest:
            return total  # a new load may also be on the feed without a meter
        return replace(total, assumed_watts=highest)

    def _validate(
        self, total: RackTotal, nodes_sum: MeterReading, highest_watts: float | None, now: float
    ) -> RackTotal:
        """Fill in the total's watts if the meters are plausible, or else its state and reason.

        The checks run in this order: too high, a meter without a reading, frozen, too low.
        `highest_watts` is the most that the rack can draw; None if unknown.
        """
        failed = [meter for meter in total.meters if meter.watts is None]
        watts = sum(meter.watts or 0.0 for meter in total.meters)
        age = max(meter.age_seconds or 0.0 for meter in total.meters)
        self._first_update_seconds = min(self._first_update_seconds, now)
        polls = {
            meter.id: Poll(meter.watts, now - (meter.age_seconds or 0.0))
            for meter in total.meters
            if meter.watts is not None
        }
        proven_watts = self._sum.update(polls, now)
        total = replace(total, repeated_seconds=self._sum.repeated_seconds)
        minimum = self._lowest_believable_watts(
            nodes_sum, now, max(LAG_SECONDS, total.repeated_seconds) + age
        )

        if highest_watts is not None and watts > HIGH_RATIO * highest_watts:
            reason = "the total is over twice the rack's maximum draw; check the scale and role"
            return replace(total, state=MeterState.IMPLAUSIBLE, reason=reason)
        if proven_watts >= minimum:
            self._believable_watts = proven_watts
        if len(failed) < len(total.meters):
            total = replace(total, lower_bound_watts=proven_watts, age_seconds=age)
        if failed:
            worst = max(failed, key=lambda meter: _severity(meter.state))
            return replace(total, state=worst.state, reason=worst.reason)
        if self._check_frozen(watts, nodes_sum, now, age):
            reason = "the total stayed the same while the nodes' draw changed; restart the meter"
            return replace(total, state=MeterState.FROZEN, reason=reason, lower_bound_watts=None)

        # A meter lags behind the nodes, so a low total is not a fault just after the first update.
        if watts < minimum and now - self._first_update_seconds < LAG_SECONDS + age:
            reason = "waiting for the meter to catch up with the nodes' draw"
            return replace(total, state=MeterState.PENDING, reason=reason)
        if watts < minimum:
            reason = "the total is below the nodes' sum; check for a missing feed or a wrong scale"
            return replace(total, state=MeterState.IMPLAUSIBLE, reason=reason)
        # While load moves between feeds, the readings of one period prove only a part of it.
        watts = max(proven_watts, min(watts, self._believable_watts))
        unaccounted_watts = (
            None if nodes_sum.watts is None else watts - nodes_sum.watts - total.static_watts
        )
        return replace(total, watts=watts, unaccounted_watts=unaccounted_watts)

    def _lowest_believable_watts(
        self, nodes_sum: MeterReading, now: float, window_seconds: float
    ) -> float:
        """Return the lowest total that a meter which trails by this window may truthfully show."""
        ratio = 1 - TOLERANCE_RATIO - nodes_sum.accuracy_ratio
        self._minimums.append(_Minimum(now, (nodes_sum.watts or 0.0) * ratio))
        while self._minimums[0].at_seconds < now - window_seconds:
            self._minimums.popleft()
        return min(minimum.watts for minimum in self._minimums)

    def _check_frozen(self, watts: float, nodes_sum: MeterReading, now: float, age: float) -> bool:
        """Whether the total ignores a change of the nodes' sum. Only a new value ends that."""
        if self._baseline is None or self._baseline.total_watts != watts:
            self._baseline = _Baseline(watts, nodes_sum)
            self._is_frozen = False
        before = self._baseline.nodes.watts or 0.0
        change = abs((nodes_sum.watts or 0.0) - before)
        if change <= max(FROZEN_CHANGE_WATTS, FROZEN_CHANGE_RATIO * before):
            self._agreed_at = now
        self._is_frozen |= now - age - self._agreed_at > FROZEN_SECONDS
        return self._is_frozen


def _severity(state: MeterState) -> tuple[bool, bool]:
    return state.is_fault, state is not MeterState.DISABLED


def _node_draw(node: RackNode) -> NodeDraw:
    return NodeDraw(
        watts=node.state.power_draw_watts,
        age_seconds=node.age_seconds,
        is_estimated=node.state.is_power_draw_estimated,
    )
