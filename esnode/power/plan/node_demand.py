"""Turns the devices' demands into the node's report to its rack.

A node's *demand* is the power that its work would use without a cap. Its *gain*, from 0 to 1, is
its weight when power is scarce. The *fair level* is the fraction of its limit range that a busy
device gets at present. A *gang* is a set of GPUs that run one job in lockstep, often on several
nodes. Reported watts are above the node's *floor*, the power that is always reserved for it.

The rack divides power in proportion to each node's gain, up to its demand. A partly busy node
reports a lower gain, so the result approximates max-min fairness over all devices of the rack.
"""

from collections.abc import Callable, Iterable, Mapping
from math import ceil, exp
from typing import Protocol

from cluster.power.rows import GAIN_RATIO_MIN, PowerDemand
from esnode.model.readings.snapshot import Snapshot
from esnode.power.measure.demand.gpu_uses import gpu_uses, model_digest
from esnode.power.measure.snapshot_loads import (
    NodeDraw,
    device_loads,
    gpus_with_unknown_limit,
    gpus_without_limit,
)
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.draw_feedback import NodeDrawTracker
from esnode.power.plan.split import NodePart, maximum_watts

_LEVEL_SECONDS = 4.0
"""The time constant with which the fair level is averaged."""
_LEVEL_RATIO_MIN = 0.15
"""Near the lowest limits, the gain would be a ratio of two tiny numbers."""
_CHANGE_RATIO = 0.025
"""Smaller falls in demand, and changes of gain below twice this, are ignored as noise."""


class _SchedulerHooks(Protocol):
    def power_class(self) -> tuple[int, str]: ...
    def gpu_gangs(self) -> Mapping[str, str] | None: ...


class NodeDemandEstimator:
    """Tracks the node's draw and estimates its demand.

    Each snapshot updates the devices' loads and `draw`. The report to the rack is computed on
    request from the devices' demands, and changes only when they change notably.
    """

    def __init__(self, priority: int = 1, promised_watts: Callable[[], int] = lambda: 0) -> None:
        self.power_class: Callable[[], tuple[int, str]] = lambda: (priority, "")
        """Returns the node's priority and gang. Must not block."""
        self.gpu_gangs: Callable[[], Mapping[str, str] | None] = lambda: None
        """Returns the gang by GPU UUID, or None if all GPUs are in the node's gang.

        Must not block.
        """
        self._level: tuple[float, float] | None = None
        """The averaged fair level, and the time of its last update."""
        self._reported = (0, 1.0)
        """The last demand and gain."""
        self._gpu_model = ""
        self.tracker = NodeDrawTracker()
        self.reserved_watts = promised_watts
        """Power reserved for jobs above the devices' minimum limits."""
        self.draw = NodeDraw(watts=None, source="", is_estimated=True)

    def attach_jobs(self, promised_watts: Callable[[], int]) -> None:
        """Include the power that this agent's jobs have reserved."""
        self.reserved_watts = promised_watts

    def attach_scheduler(self, scheduler: _SchedulerHooks) -> None:
        """Take the node's priority and gangs from Slurm or Kubernetes."""
        self.power_class = scheduler.power_class
        self.gpu_gangs = scheduler.gpu_gangs

    def record_snapshot(
        self, snapshot: Snapshot, devices: PowerDevices, *, is_settled: bool, now: float
    ) -> tuple[str, ...]:
        """Process a snapshot and return new alarms for devices that exceed their limits.

        `is_settled` means that the cap has been enforced for the settle time.
        """
        devices.record_gpus(gpus_without_limit(snapshot))
        devices.record_unknown_limits(gpus_with_unknown_limit(snapshot))
        _, gang = self.power_class()
        if (gangs := self.gpu_gangs()) is None:
            gangs = {gpu.uuid: gang for gpu in snapshot.gpus if gang}
        devices.draws.set_uses(gpu_uses(snapshot, gangs))
        self._gpu_model = gang and model_digest(snapshot)
        alarms = devices.record_loads(device_loads(snapshot), now)
        self.draw = self.tracker.observe(snapshot, devices, is_settled=is_settled, now=now)
        return alarms

    def demand(
        self,
        devices: PowerDevices,
        floor_watts: int,
        *,
        now: float,
        fair_watts: float | None = None,
    ) -> PowerDemand:
        """Return the demand to report to the rack, in watts above the slot's floor.

        `fair_watts` is what a fully busy node would get; None if power is not scarce.

        The gain compares the watts that this node can use at the fair level with those that it
        would use there if all its devices were busy. A node with two of eight GPUs busy thus has a
        gain of about a quarter, and its busy GPUs get as much as those of a fully busy node.
        """
        parts = devices.parts()
        chassis = devices.chassis
        maximum = max(0, maximum_watts(parts, chassis) - floor_watts)  # under current claims

        def above_floor(limits: Iterable[float]) -> float:
            cap_watts = chassis.efficiency.wall_watts(sum(limits) + chassis.rest_watts)
            return min(maximum, max(0.0, cap_watts - floor_watts))

        # Each device can use its demand, but no more than a busy device's limit at the fair level.
        fair_ratio = 1.0 if fair_watts is None else fair_watts / (maximum or 1)
        level = self._smooth_level(fair_ratio, now)
        demands = list(map(_demand_watts, parts))
        busy_limits = [_limit_at_level(part, level) for part in parts]
        wanted_watts = above_floor(demands)
        usable_watts = above_floor(map(min, demands, busy_limits, strict=False))
        gain = 1.0  # a demand below the fair level is met in full
        if usable_watts < wanted_watts:
            gain = min(1.0, usable_watts / (above_floor(busy_limits) or 1.0))
        demand, gain = self._apply_hysteresis(wanted_watts, gain, maximum)

        # The minimum is what the node's jobs have reserved. An empty gang means none.
        reserved_watts = self.reserved_watts()
        minimum = min(maximum, max(0, devices.lowest_watts + reserved_watts - floor_watts))
        priority, gang = self.power_class()
        is_balanced = gang and self._gpu_model and not devices.draws.reserves
        return PowerDemand(
            demand_watts=max(demand, minimum) if reserved_watts else demand,
            minimum_watts=minimum,
            maximum_watts=maximum,
            priority=priority,
            gain_ratio=gain,
            gang=gang,
            gpu_model=gang and self._gpu_model,
            need_watts=devices.draws.gang_balance.need_watts if is_balanced else None,
        )

    def _smooth_level(self, ratio: float, now: float) -> float:
        """Average the fair level over time.

        The level depends on the reported gains, and the gains on the level, so this damps a loop.
        """
        ratio = min(1.0, max(_LEVEL_RATIO_MIN, ratio))
        previous, previous_seconds = self._level or (ratio, now)
        level = ratio + (previous - ratio) * exp((previous_seconds - now) / _LEVEL_SECONDS)
        self._level = (level, now)
        return level

    def _apply_hysteresis(
        self, demand_watts: float, gain: float, maximum: int
    ) -> tuple[int, float]:
        """Keep the last reported values until they change notably or reach an end of the range."""
        demand = ceil(demand_watts)
        gain = 1.0 if gain > 1 - _CHANGE_RATIO else round(gain, 2)
        old_demand, old_gain = self._reported
        # A rise in demand is reported at once; only a small fall is ignored.
        if 0 < demand < maximum and 0 <= old_demand - demand < _CHANGE_RATIO * maximum:
            demand = min(old_demand, maximum)
        if gain < 1.0 and abs(gain - old_gain) < 2 * _CHANGE_RATIO:
            gain = old_gain
        self._reported = demand, max(GAIN_RATIO_MIN, gain)
        return self._reported


def _limit_at_level(part: NodePart, level: float) -> float:
    """Return a busy device's limit at this fraction of its range."""
    if not part.is_settable:
        return part.range.maximum_watts
    return part.range.minimum_watts + level * (part.range.maximum_watts - part.range.minimum_watts)


def _demand_watts(part: NodePart) -> float:
    """Return a device's demand within its range; the maximum if it is unknown."""
    if part.demand_watts is None or not part.is_settable:
        return part.range.maximum_watts
    return min(max(part.demand_watts, part.range.minimum_watts), part.range.maximum_watts)
