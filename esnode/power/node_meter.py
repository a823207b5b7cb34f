"""Checks the node's meter against its devices' draw before feedback may rely on it. No I/O."""

from collections import deque
from math import inf
from statistics import median

from esnode.power.limits.split import Chassis
from esnode.power.loads import METER_SECONDS_MAX
from esnode.readings.snapshot import NodePower

_HIGHEST_RATIO = 1.5
_STUCK_RATIO = 0.1
"""A meter that ignores a change of this part of its reading is stuck."""
_SKEW_SECONDS = 3.0
"""GPUs report an average, which trails an instantaneous meter by this long."""
_OVERHEAD_READINGS = 31
_DISTRUST_SECONDS = 60.0
"""A faulty meter looks plausible again as soon as the cap is lowered."""
_RESERVE_RATE = 0.1
_RESERVE_STEP_RATIO = 0.025
"""Each change of the reserve moves shares, so small ones are ignored."""


class NodeMeterCheck:
    """Yields the metered draw only while the meter is fresh and plausible."""

    def __init__(self) -> None:
        self._devices: deque[tuple[float, float]] = deque()
        """(time, device draw), as far back as a meter may lag."""
        self._last: tuple[float, float, float] | None = None
        """When the reading last changed, its value, and the device draw just after that."""
        self._overheads: deque[float] = deque(maxlen=_OVERHEAD_READINGS)
        self._plausible_seconds: float | None = None
        self._mean_reserve, self._reserve = 0.0, 0
        self._distrusted = (-inf, "")
        self.problem = ""
        """Completes "the node meter ..."; empty while the meter can be used."""

    def read(
        self, meter: NodePower | None, devices_watts: float | None, highest_watts: int, now: float
    ) -> float | None:
        """Return the draw. Between the updates of a slow meter, the devices' draw can raise it."""
        if meter is None or meter.is_estimated:
            self.problem = "is missing or does not answer"
        elif meter.age_seconds > METER_SECONDS_MAX:
            self.problem = f"has no reading from the last {METER_SECONDS_MAX:.0f} s"
        elif devices_watts is None:
            self.problem = "cannot be checked while a device's draw is unknown"
        else:
            estimate = self._estimate(meter.power_watts, devices_watts, now)
            fault = self._fault(meter.power_watts, highest_watts, now)
            if not fault:
                self._plausible_seconds = now
            elif self._plausible_seconds is None or now - self._plausible_seconds >= _SKEW_SECONDS:
                self._distrusted = (now + _DISTRUST_SECONDS, fault)
            self.problem = self._distrusted[1] if now < self._distrusted[0] else ""
            return None if self.problem else estimate
        return None

    def reserve_watts(
        self, draw_watts: float | None, devices_watts: float | None, chassis: Chassis
    ) -> int:
        """Average a reading into the unused part of the reserve for uncapped components."""
        if draw_watts is not None and devices_watts is not None:
            bound = chassis.efficiency.wall_watts(devices_watts + chassis.rest_watts)
            self._mean_reserve += _RESERVE_RATE * (bound - draw_watts - self._mean_reserve)
            if abs(self._mean_reserve - self._reserve) > _RESERVE_STEP_RATIO * bound:
                self._reserve = round(self._mean_reserve)
        return self._reserve

    def _estimate(self, watts: float, devices_watts: float, now: float) -> float:
        self._devices.append((now, devices_watts))
        while len(self._devices) > 1 and now - self._devices[1][0] > METER_SECONDS_MAX:
            self._devices.popleft()
        self._overheads.append(watts - devices_watts)
        if self._last is None or self._last[1] != watts:
            self._last = (now, watts, devices_watts)
            return watts
        if now - self._last[0] <= _SKEW_SECONDS:
            self._last = (self._last[0], watts, devices_watts)
        return max(watts, devices_watts + median(self._overheads))

    def _fault(self, watts: float, highest_watts: int, now: float) -> str:
        assert self._last is not None
        if watts > _HIGHEST_RATIO * highest_watts:
            return "shows more than the node can draw"
        if watts < min(value for _, value in self._devices):
            return "shows less than the devices alone draw"
        changed_seconds, _, before = self._last
        moved = min(abs(value - before) for _, value in self._devices)
        if now - changed_seconds > METER_SECONDS_MAX and moved > _STUCK_RATIO * watts:
            return "does not follow the devices' draw"
        return ""
