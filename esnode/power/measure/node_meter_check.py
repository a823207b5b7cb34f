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

from cluster.base.structs import replace
from esnode.model.readings.power import METER_AGE_SECONDS_MAX
from esnode.model.readings.snapshot import NodePower, PowerState
from esnode.power.measure.frozen_meter import FreezeDetector
from esnode.power.measure.meter_verdict import HeldValue, MeterState, MeterVerdict
from esnode.power.measure.node_estimate.estimator import STEADY_RATIO, DevicesDraw, DrawEstimator
from esnode.power.measure.node_estimate.timing import LATE_METER_SECONDS
from esnode.power.measure.supply import Chassis

_HIGHEST_RATIO = 1.5
"""A reading above this multiple of the highest possible draw is a fault."""
STUCK_RATIO = 0.1
"""A meter that ignores a change of this part of its reading is stuck."""
_FAULT_SECONDS = 3.0
"""A fault counts once no reading has been plausible for this long."""
_DISTRUST_SECONDS = 60.0
"""A faulty meter looks plausible again as soon as the cap is lowered."""
_RESERVE_RATE = 0.1
"""The weight of each reading in the mean of the unused reserve."""
_RESERVE_STEP_RATIO = 0.025
"""Each change of the reserve moves shares, so small ones are ignored."""
_FROZEN_SILENCE_RATIO = 2.0
"""A value is suspect once it has outlasted its patience, and frozen after this multiple of it."""
_RECENT_TICKS = 300
"""Five minutes, which cover the mean and the lag of all but the slowest meters."""
_FAULTS = (MeterState.TOO_HIGH, MeterState.BELOW_DEVICES, MeterState.STUCK)


class MeterInput(NamedTuple):
    """The arguments of one call of `evaluate`."""

    now: float
    meter: NodePower
    devices: DevicesDraw
    names: tuple[str, ...]
    highest_watts: int


class NodeMeterCheck:
    """Gives one verdict on a meter in each tick.

    A meter is faulty if it shows more than the node can draw, less than its devices alone, or
    ignores their changes. It is then distrusted until its value changes, and for a minute longer.
    A frozen meter is trusted again as soon as its value changes.

    The estimator starts over when the meter or the devices change, and in each new agent.
    `held_values` carries the distrust through all of those. A meter can also freeze just before
    such a start, when nothing is known against it yet. Its first value may then describe any
    earlier load, so that value is shown and may lower a cap, but gives no upper bound.
    """

    def __init__(self, *, subject: str = "node", steady_ratio: float = STEADY_RATIO) -> None:
        """`subject` is what the meter measures. `DrawEstimator` explains `steady_ratio`."""
        self._subject = subject
        self._new_estimator = partial(DrawEstimator, steady_ratio=steady_ratio)
        self.estimator = self._new_estimator()
        self._freeze = FreezeDetector(self.estimator)
        self.source = ""
        """The meter that the estimator has been fitted to."""
        self._partial_source = ""
        """A meter that stayed below the devices, and so covers only part of the node."""
        self._devices: tuple[str, ...] | None = None
        """The devices that the estimator has been fitted to."""
        self._plausible_seconds: float | None = None
        self._mean_reserve = 0.0
        self._reserve = 0
        self._distrusted_until_seconds = -inf
        self._fault = MeterState.TRUSTED
        self._held: dict[str, HeldValue] = {}
        """By the meter's source, because another meter can stand in for a while."""
        self._shown: tuple[str, float] | None = None
        self._shown_since_seconds = 0.0
        """When this check first saw the present source and value."""
        self.recent: deque[MeterInput] = deque(maxlen=_RECENT_TICKS)
        """The latest inputs, from which a restarted agent learns the meter again."""
        self.verdict = MeterVerdict(subject=subject)

    @property
    def held_values(self) -> tuple[HeldValue, ...]:
        """What the next agent must know about the values that the meters keep showing."""
        return tuple(self._held.values())

    def inherit(self, held_values: Iterable[HeldValue]) -> None:
        """Continue with the `held_values` of an earlier check."""
        self._held |= {held.source: held for held in held_values}

    def refit(self) -> None:
        """Start a new fit in the next tick, because the devices' total has changed its meaning."""
        self._devices = None
        self.recent.clear()
        self._held = {
            source: replace(held, devices_range_watts=None) for source, held in self._held.items()
        }

    def select(self, power: PowerState) -> NodePower | None:
        """Return the meter to follow. Telemetry rejects a meter that lags a rise; this does not."""
        lagging = power.lagging
        node = power.node
        has_other = node is not None and not node.is_estimated
        if lagging is None or (has_other and lagging.source == self._partial_source):
            return node
        return lagging

    def evaluate(
        self,
        meter: NodePower | None,
        devices: DevicesDraw | None,
        *,
        names: tuple[str, ...] = (),
        highest_watts: int,
        now: float,
    ) -> MeterVerdict:
        """Process one tick's readings. `names` are the devices that the total covers."""
        # A modelled draw is not a meter reading.
        if meter is not None and meter.is_estimated:
            meter = None
        if meter is not None and devices is not None:
            self.recent.append(MeterInput(now, meter, devices, names, highest_watts))
        if devices is not None:
            self._record_devices(devices, names, meter.source if meter else self.source, now)
        if meter is None:
            state = MeterState.MISSING
        elif meter.age_seconds > METER_AGE_SECONDS_MAX:
            state = MeterState.STALE
        elif devices is None:
            state = MeterState.UNCHECKED
        else:
            state = self._evaluate_value(meter, devices.watts, highest_watts, now)
        self.verdict = self._verdict_of(state, now)
        return self.verdict

    def replay(self, inputs: Iterable[MeterInput]) -> None:
        """Process earlier inputs, oldest first."""
        for now, meter, devices, names, highest_watts in inputs:
            self.evaluate(meter, devices, names=names, highest_watts=highest_watts, now=now)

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

    def _record_devices(
        self, devices: DevicesDraw, names: tuple[str, ...], source: str, now: float
    ) -> None:
        if (source, names) != (self.source, self._devices):
            # The devices' history stays valid under another meter, but not for other devices.
            history = self.estimator.history if names == self._devices else None
            self.estimator = self._new_estimator(history)
            self._freeze = FreezeDetector(self.estimator)
            self.source = source
            self._devices = names
        self.estimator.record_devices(devices, now)

    def _verdict_of(self, state: MeterState, now: float) -> MeterVerdict:
        estimator = self.estimator
        if state is not MeterState.TRUSTED:
            return MeterVerdict(state=state, subject=self._subject)
        if (draw := estimator.estimate(now)) is None:
            return MeterVerdict(state=MeterState.STARTING, subject=self._subject)
        evidence = estimator.evidence
        if not estimator.timing.has_changed:
            draw = replace(draw, high_watts=inf)
            evidence = evidence and replace(evidence, high_watts=None)
        return MeterVerdict(
            state=state,
            subject=self._subject,
            draw=draw,
            evidence=evidence,
            period_seconds=estimator.reach_seconds,
        )

    def _evaluate_value(
        self, meter: NodePower, devices_watts: float, highest_watts: int, now: float
    ) -> MeterState:
        """Record a fresh reading, and combine the detectors with what is known about its value."""
        held = self._held_value(meter, now)
        if held.state is not MeterState.TRUSTED and self.estimator.fit.last is None:
            fault = None  # a new fit must not start from a value that describes another load
        else:
            fault = self._record(meter, devices_watts, highest_watts, now)
        shown_seconds = now - self._shown_since_seconds
        is_unanswered = self._has_missed_change(held)
        if held.state in _FAULTS:
            fault = held.state
        elif is_unanswered and shown_seconds > LATE_METER_SECONDS:
            fault = fault or MeterState.STUCK

        # Only a fault that lasts discredits the meter.
        verdict_on_value = held.state
        if fault is None:
            self._plausible_seconds = now
        elif held.state in _FAULTS or self._is_fault_lasting(now):
            self._distrusted_until_seconds = now + _DISTRUST_SECONDS
            self._fault = verdict_on_value = fault

        silence_ratio = max(
            self._freeze.silence_ratio(now), shown_seconds / (held.patience_seconds or inf)
        )
        if verdict_on_value in (MeterState.TRUSTED, MeterState.SUSPECT) and silence_ratio > 1:
            is_frozen = silence_ratio > _FROZEN_SILENCE_RATIO
            verdict_on_value = MeterState.FROZEN if is_frozen else MeterState.SUSPECT
        self._hold(held, verdict_on_value, shown_seconds)

        if now < self._distrusted_until_seconds:
            return self._fault
        if is_unanswered and verdict_on_value is MeterState.TRUSTED:
            return MeterState.SUSPECT
        return verdict_on_value

    def _held_value(self, meter: NodePower, now: float) -> HeldValue:
        """Return what is known about the meter's value. A new value starts with a clean record."""
        if self._shown != (meter.source, meter.power_watts):
            self._shown = meter.source, meter.power_watts
            self._shown_since_seconds = now
        held = self._held.get(meter.source)
        if held is None or held.watts != meter.power_watts:
            self._held.pop(meter.source, None)
            return HeldValue(source=meter.source, watts=meter.power_watts)
        return held

    def _hold(self, held: HeldValue, state: MeterState, shown_seconds: float) -> None:
        """Record a value that lasts. Each change of a record costs a write to the disk."""
        if held.source not in self._held:
            if state is not MeterState.STUCK and shown_seconds <= METER_AGE_SECONDS_MAX:
                return
            held = replace(
                held,
                devices=self._devices or (),
                devices_range_watts=self.estimator.described_range_watts(),
            )
        patience_seconds = held.patience_seconds or self._freeze.patience_seconds
        self._held[held.source] = replace(held, state=state, patience_seconds=patience_seconds)

    def _has_missed_change(self, held: HeldValue) -> bool:
        """Whether the devices' draw changed before their history began, and the value did not.

        The estimator finds every later change itself.
        """
        if held.devices_range_watts is None or held.devices != self._devices:
            return False
        lowest_watts, highest_watts = held.devices_range_watts
        draws = self.estimator.history.since(-inf)
        moved_watts = max(min(draws) - highest_watts, lowest_watts - max(draws))
        return moved_watts > STUCK_RATIO * held.watts

    def _is_fault_lasting(self, now: float) -> bool:
        return self._plausible_seconds is None or now - self._plausible_seconds >= _FAULT_SECONDS

    def _record(
        self, meter: NodePower, devices_watts: float, highest_watts: int, now: float
    ) -> MeterState | None:
        """Record a reading, and return the meter's fault, if any."""
        estimator = self.estimator
        if meter.power_watts > _HIGHEST_RATIO * highest_watts:
            return MeterState.TOO_HIGH
        estimator.record_meter(meter, now)
        estimate = estimator.estimate(now)
        if estimate is not None and max(estimate.watts, meter.power_watts) < devices_watts:
            if estimate.high_watts < devices_watts and self._is_fault_lasting(now):
                self._partial_source = meter.source
            return MeterState.BELOW_DEVICES
        if meter.source == self._partial_source and meter.power_watts < devices_watts:
            return MeterState.BELOW_DEVICES
        if estimator.unanswered_watts(now) > STUCK_RATIO * meter.power_watts:
            return MeterState.STUCK
        return None
