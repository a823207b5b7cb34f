"""Checks the node's meter against its devices' draw before anything may rely on it. No I/O.

A node's *meter*, usually its BMC, measures the whole node. Its *devices*, the GPUs and CPUs, report
their own draw, which must be below the meter's and move with it. The *reserve* is the power set
aside for all other parts, such as fans. A working meter shows how much of it is unused.
"""

from collections import deque
from collections.abc import Iterable
from functools import partial
from math import inf
from typing import NamedTuple

from esnode.power.measure._frozen_meter import FreezeDetector
from esnode.power.measure.node_estimate.estimator import (
    _STEADY_RATIO,
    DevicesDraw,
    DrawEstimate,
    DrawEstimator,
)
from esnode.power.measure.supply import Chassis
from esnode.readings.power import METER_AGE_SECONDS_MAX
from esnode.readings.snapshot import NodePower, PowerState

_HIGHEST_RATIO = 1.5
"""A reading above this multiple of the highest possible draw is a fault."""
_STUCK_RATIO = 0.1
"""A meter that ignores a change of this part of its reading is stuck."""
_FAULT_SECONDS = 3.0
"""A fault counts once no reading has been plausible for this long."""
_DISTRUST_SECONDS = 60.0
"""A faulty meter looks plausible again as soon as the cap is lowered."""
_RESERVE_RATE = 0.1
"""The weight of each reading in the mean of the unused reserve."""
_RESERVE_STEP_RATIO = 0.025
"""Each change of the reserve moves shares, so small ones are ignored."""
_BELOW_DEVICES = "shows less than the devices alone draw"
_STUCK = "does not follow the devices' draw"
_FROZEN = "has stopped changing, although it used to waver"
_FROZEN_SILENCE_RATIO = 2.0
"""A value that is merely suspect raises no alarm, because a working meter soon changes it."""
_RECENT_TICKS = 300
"""Five minutes, which cover the mean and the lag of all but the slowest meters."""


class _MeterInput(NamedTuple):
    """The arguments of one call of `estimate`."""

    now: float
    meter: NodePower
    devices: DevicesDraw
    names: object
    highest_watts: int


class NodeMeterCheck:
    """Gives an estimate of the draw only while the meter is fresh and plausible.

    A meter is faulty if it shows more than the node can draw, less than its devices alone, or
    ignores their changes. It is then distrusted for a minute, and `problem` says why. A frozen
    meter is distrusted until its value changes.
    """

    def __init__(self, *, subject: str = "node", steady_ratio: float = _STEADY_RATIO) -> None:
        """`subject` is what the meter measures. `DrawEstimator` explains `steady_ratio`."""
        self._subject = subject
        self._new_estimator = partial(DrawEstimator, steady_ratio=steady_ratio)
        self.estimator = self._new_estimator()
        self._freeze = FreezeDetector(self.estimator)
        self.source = ""
        """The meter that the estimator has been fitted to."""
        self._partial_source = ""
        """A meter that stayed below the devices, and so covers only part of the node."""
        self._devices: object = None
        """Identifies the devices that the estimator has been fitted to."""
        self._plausible_seconds: float | None = None
        self._mean_reserve = 0.0
        self._reserve = 0
        self._distrusted_until_seconds = -inf
        self._fault = ""
        self._recent: deque[_MeterInput] = deque(maxlen=_RECENT_TICKS)
        """The latest inputs, from which a restarted agent learns the meter again."""
        self.problem = ""
        """Completes "the node meter ..."; empty while the meter can be used."""

    @property
    def is_outdated(self) -> bool:
        """Whether the meter is distrusted because its readings may describe an earlier load."""
        return self.problem in (_BELOW_DEVICES, _STUCK, _FROZEN)

    def select(self, power: PowerState) -> NodePower | None:
        """Return the meter to follow. Telemetry rejects a meter that lags a rise; this does not."""
        lagging = power.lagging
        node = power.node
        has_other = node is not None and not node.is_estimated
        if lagging is None or (has_other and lagging.source == self._partial_source):
            return node
        return lagging

    def read(
        self, meter: NodePower | None, devices_watts: float | None, highest_watts: int, now: float
    ) -> float | None:
        """Return the estimated draw, given the total draw of devices that never change."""
        devices = None if devices_watts is None else DevicesDraw(watts=devices_watts)
        estimate = self.estimate(meter, devices, highest_watts=highest_watts, now=now)
        return None if estimate is None else estimate.watts

    def estimate(
        self,
        meter: NodePower | None,
        devices: DevicesDraw | None,
        *,
        names: object = None,
        highest_watts: int,
        now: float,
    ) -> DrawEstimate | None:
        """Process one tick's readings. `names` identifies the devices that the total covers.

        Return the estimate, or None if there is none yet, the meter's value is suspect, or the
        meter is unusable. In the last case, `problem` says why.
        """
        # A modelled draw is not a meter reading.
        if meter is not None and meter.is_estimated:
            meter = None
        if meter is not None and devices is not None:
            self._recent.append(_MeterInput(now, meter, devices, names, highest_watts))
        source = self.source if meter is None else meter.source
        if devices is not None:
            if (source, names) != (self.source, self._devices):
                # The devices' history stays valid under another meter, but not for other devices.
                history = self.estimator.history if names == self._devices else None
                self.estimator = self._new_estimator(history)
                self._freeze = FreezeDetector(self.estimator)
                self.source = source
                self._devices = names
            self.estimator.record_devices(devices, now)
        if meter is None:
            self.problem = "is missing or does not answer"
        elif meter.age_seconds > METER_AGE_SECONDS_MAX:
            self.problem = f"has no reading from the last {METER_AGE_SECONDS_MAX:.0f} s"
        elif devices is None:
            self.problem = "cannot be checked while a device's draw is unknown"
        else:
            # Only a fault that lasts discredits the meter, and then for `_DISTRUST_SECONDS`.
            fault = self._record(meter, devices.watts, highest_watts, now)
            if not fault:
                self._plausible_seconds = now
            elif self._is_fault_lasting(now):
                self._distrusted_until_seconds = now + _DISTRUST_SECONDS
                self._fault = fault
            self.problem = self._fault if now < self._distrusted_until_seconds else ""
            if (silence_ratio := self._freeze.silence_ratio(now)) > 1:
                if silence_ratio > _FROZEN_SILENCE_RATIO:
                    self.problem = self.problem or _FROZEN
                return None
        return None if self.problem else self.estimator.estimate(now)

    def _replay(self, inputs: Iterable[_MeterInput]) -> None:
        """Process earlier inputs, oldest first."""
        for now, meter, devices, names, highest_watts in inputs:
            self.estimate(meter, devices, names=names, highest_watts=highest_watts, now=now)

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

    def _is_fault_lasting(self, now: float) -> bool:
        return self._plausible_seconds is None or now - self._plausible_seconds >= _FAULT_SECONDS

    def _record(
        self, meter: NodePower, devices_watts: float, highest_watts: int, now: float
    ) -> str:
        """Record a reading, and return the meter's fault, if any."""
        estimator = self.estimator
        if meter.power_watts > _HIGHEST_RATIO * highest_watts:
            return f"shows more than the {self._subject} can draw"
        estimator.record_meter(meter, now)
        estimate = estimator.estimate(now)
        if estimate is not None and max(estimate.watts, meter.power_watts) < devices_watts:
            if estimate.high_watts < devices_watts and self._is_fault_lasting(now):
                self._partial_source = meter.source
            return _BELOW_DEVICES
        if meter.source == self._partial_source and meter.power_watts < devices_watts:
            return _BELOW_DEVICES
        if estimator.unanswered_watts(now) > _STUCK_RATIO * meter.power_watts:
            return _STUCK
        return ""
