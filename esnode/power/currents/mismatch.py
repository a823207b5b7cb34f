"""Decides when a rack's currents contradict its stated wiring for long enough to raise an alert.

PDUs and nodes report late, and not equally late. So the mean currents of one period are compared
with the nodes' mean draws over any period that is shifted by up to `_SHIFT_SECONDS`.
"""

import math
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from statistics import fmean
from typing import TYPE_CHECKING, NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.meter import METERED_ACCURACY_RATIO
from cluster.power.rebalancing import ROW_ALIVE_SECONDS
from cluster.status.conditions import ConditionKind
from cluster.status.model import NodeState
from cluster.status.unmet import UnmetKind
from esnode.power.currents.gauges import Gauge, MeteredPdu
from esnode.power.measure.external_meters.rack_total import LAG_SECONDS, RackNode
from esnode.power.wiring.loads import Load, rack_loads
from esnode.power.wiring.model import Wiring

if TYPE_CHECKING:
    from esnode.power.currents.expected import Contradiction, LoadDraw, MeanCurrent


class _Timescale(NamedTuple):
    """One length of the compared periods, and the evidence that raises the alert."""

    mean_seconds: float
    step_seconds: float
    """The time between two comparisons."""
    fit_weight: float
    """How fast a fit takes evidence away, relative to how fast a contradiction adds it."""
    is_noisy: bool
    """Whether bursts of demand can distort the means for long enough to raise the alert."""

    @property
    def evidence_seconds(self) -> float:
        """One brief event distorts the means for a whole period."""
        return 2 * self.mean_seconds

    @property
    def history_seconds(self) -> float:
        return self.mean_seconds + 2 * _SHIFT_SECONDS


_TIMESCALES = (
    _Timescale(mean_seconds=30, step_seconds=5, fit_weight=1 / 3, is_noisy=True),
    _Timescale(mean_seconds=180, step_seconds=15, fit_weight=3, is_noisy=False),
)
"""Changing demand can hide a wrong cord from short means for a while, so their fits count little.
The long means see through demand that never stops changing."""
_SHIFT_SECONDS = LAG_SECONDS
_SHIFT_STEP_SECONDS = 5
_KNOWN_RATIO_MIN = 0.8
"""The part of its samples that a mean needs."""
_ESTIMATE_RATIO = 0.35
"""The error of a draw that no meter backs, with a margin: the model may not know the chassis."""
_REACTIVE_RATIO = 0.1
"""A supply's filter draws reactive power, which lowers an idle node's power factor. This is its
assumed part of the node's maximum draw."""


class _Sample(NamedTuple):
    at_seconds: float
    watts: Mapping[NodeId, float]
    amperes: Mapping[str, float]
    """By the gauge's label."""


def fresh_draws(nodes: Mapping[NodeId, RackNode]) -> dict[NodeId, float]:
    """Return the draw of each node that reports one."""
    return {
        node_id: node.state.power_draw_watts
        for node_id, node in nodes.items()
        if node.state.power_draw_watts is not None and node.age_seconds <= ROW_ALIVE_SECONDS
    }


def gossiped_mismatch(nodes: Iterable[RackNode]) -> str | None:
    """Return the alert of any live node; an empty text if gossip had no room for its message."""
    states = [node.state for node in nodes if node.age_seconds <= ROW_ALIVE_SECONDS]
    kind = ConditionKind.WIRING_MISMATCH
    messages = [one.message for state in states for one in state.conditions if one.kind == kind]
    messages += ("" for state in states if kind in state.flags)
    return max(messages, key=bool, default=None)


class _Evidence:
    """The comparisons of one timescale."""

    def __init__(self, timescale: _Timescale) -> None:
        self.timescale = timescale
        self.alert = ""
        self.compared_at = -math.inf
        self._seconds = 0.0

    def record(self, found: Contradiction | None, now: float) -> None:
        """Raise the alert once the evidence is complete, and clear it once none is left."""
        self.compared_at = now
        timescale = self.timescale
        step_seconds = timescale.step_seconds * (1 if found else -timescale.fit_weight)
        self._seconds = min(timescale.evidence_seconds, max(0.0, self._seconds + step_seconds))
        if not self._seconds:
            self.alert = ""
        elif found and (self.alert or self._seconds == timescale.evidence_seconds):
            self.alert = found.text


class MismatchMonitor:
    """The alert of one node. Every node of the rack derives it from the same gossip."""

    def __init__(self) -> None:
        self._wiring = Wiring()
        self._samples: deque[_Sample] = deque()
        self._evidence = list(map(_Evidence, _TIMESCALES))

    @property
    def alert(self) -> str:
        """The contradiction that was last seen; empty while there is no alert."""
        return next((evidence.alert for evidence in self._evidence if evidence.alert), "")

    def update(
        self,
        rack: str,
        wiring: Wiring,
        config: DomainConfig | None,
        pdus: Sequence[MeteredPdu],
        nodes: Mapping[NodeId, RackNode],
        now: float,
    ) -> None:
        """Record the latest readings, once a second."""
        if wiring != self._wiring or config is None or not pdus:
            self._wiring = wiring
            self._samples.clear()
            self._evidence = list(map(_Evidence, _TIMESCALES))
        if config is None or not pdus:
            return
        from esnode.power.currents.expected import find_contradiction

        gauges = [gauge for pdu in pdus for gauge in pdu.gauges if gauge.amperes is not None]
        amperes = {gauge.label: gauge.amperes or 0.0 for gauge in gauges}
        self._samples.append(_Sample(now, fresh_draws(nodes), amperes))
        while self._samples[0].at_seconds < now - _TIMESCALES[-1].history_seconds:
            self._samples.popleft()

        covered_seconds = now - self._samples[0].at_seconds + _SHIFT_STEP_SECONDS
        for evidence in self._evidence:
            timescale = evidence.timescale
            is_due = now - evidence.compared_at >= timescale.step_seconds
            if not is_due or covered_seconds < timescale.history_seconds:
                continue
            shifts = range(0, round(2 * _SHIFT_SECONDS) + 1, _SHIFT_STEP_SECONDS)
            periods = [self._period(now - shift, timescale) for shift in shifts]
            means = list(_mean_currents(gauges, periods[len(periods) // 2], timescale))
            draws = list(self._draws(rack, config, nodes, periods)) if means else []
            evidence.record(find_contradiction(wiring, draws, means), now)

    def _period(self, end_seconds: float, timescale: _Timescale) -> list[_Sample]:
        start_seconds = end_seconds - timescale.mean_seconds
        return [one for one in self._samples if start_seconds < one.at_seconds <= end_seconds]

    def _draws(
        self,
        rack: str,
        config: DomainConfig,
        nodes: Mapping[NodeId, RackNode],
        periods: Sequence[Sequence[_Sample]],
    ) -> Iterator[LoadDraw]:
        from esnode.power.currents.expected import LoadDraw, Range

        for load in _loads(rack, self._wiring, config, nodes):
            node = None if load.node_id is None else nodes.get(load.node_id)
            if load.node_id is None or node is None:
                # Equipment draws at most its floor. A node that has never reported may be uncapped.
                highest_watts = config.limit_watts if load.is_capped_node else load.floor_watts
                yield LoadDraw(load, Range(0.0, highest_watts))
                continue
            state = node.state
            means = [_mean([one.watts.get(load.node_id) for one in period]) for period in periods]
            known = [mean for mean in means if mean is not None]
            volt_amperes = Range(0.0, state.power_highest_watts or config.limit_watts)
            if len(known) == len(means):
                volt_amperes = Range(*apparent_power(state, known))
            unmet = state.power_checks.unmet if state.power_checks else frozenset()
            yield LoadDraw(load, volt_amperes, UnmetKind.SUPPLIES_FAILED in unmet)


def apparent_power(state: NodeState, mean_watts: Sequence[float]) -> tuple[float, float]:
    """Return the lowest and highest volt-amperes of a node that has reported any of these means."""
    error = _ESTIMATE_RATIO if state.is_power_draw_estimated else METERED_ACCURACY_RATIO
    reactive = _REACTIVE_RATIO * (state.power_highest_watts or max(mean_watts))
    return (1 - error) * min(mean_watts), math.hypot((1 + error) * max(mean_watts), reactive)


def _mean_currents(
    gauges: Iterable[Gauge], period: Sequence[_Sample], timescale: _Timescale
) -> Iterator[MeanCurrent]:
    from esnode.power.currents.expected import MeanCurrent

    for gauge in gauges:
        values = [one.amperes.get(gauge.label) for one in period]
        if (mean := _mean(values)) is not None:
            yield MeanCurrent(gauge, mean, _sampling_error(values) if timescale.is_noisy else 0.0)


def _mean(values: Sequence[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return fmean(known) if known and len(known) >= _KNOWN_RATIO_MIN * len(values) else None


def _sampling_error(values: Sequence[float | None]) -> float:
    """Return the standard error of a mean, from the steps between a meter's successive values."""
    known = (value for value in values if value is not None)
    steps = [after - before for before, after in pairwise(known) if after != before]
    return math.sqrt(sum(step**2 for step in steps) / 2) / (len(steps) + 1)


def _loads(
    rack: str, wiring: Wiring, config: DomainConfig, nodes: Mapping[NodeId, RackNode]
) -> list[Load]:
    """Return the loads of the rack's slots and its wiring, and the nodes that have no slot."""
    slots = tuple(
        replace(slot, node_id=None) if slot.node_id in config.retired_nodes else slot
        for slot in config.slots
    )
    names = {node_id: node.name for node_id, node in nodes.items()}
    layout = replace(config.layout, slots=slots)
    loads = rack_loads(rack, wiring, layout, lambda node_id: names.get(node_id, ""))
    slotted = {slot.node_id for slot in slots}
    outside = [
        Load(rack=rack, name=node.name, names=(node.name,), floor_watts=0, node_id=node_id)
        for node_id, node in nodes.items()
        if node_id not in slotted
        and (node_id not in config.retired_nodes or node.age_seconds <= ROW_ALIVE_SECONDS)
    ]
    arrived = {load.name.casefold() for load in outside}
    return [*(one for one in loads if not (one.is_absent and one.name in arrived)), *outside]
