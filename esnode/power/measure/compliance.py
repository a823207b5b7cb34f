"""Checks measured draw against limits: power still being drawn must not be reallocated.

When the agent lowers a device's limit, the draw takes a while to follow: the *settle time*. Only
then may the freed watts go to another device or node. This module finds devices that still draw
more, so that they are counted at their measured draw.

1. A draw is excessive once no limit has allowed it, within measurement error, for the settle time.
  A limit change restarts that timer only if it allows the draw.
2. The last reading taken during the settle time counts for `WAIT_SECONDS` more, so that a newer one
  can arrive. After that, the settle time alone is trusted.
3. A reading taken after the settle time counts until another contradicts it.
4. Two such readings in a row raise one alarm, which clears when the device meets that limit.
5. Devices limit their average draw, not its peaks. Once a limit has settled, a reading is the mean
  over `AVERAGE_SECONDS`; an alarm always needs that mean to be excessive. The driver's own average
  is preferred. An excess that the readings' ripple explains does not count.
6. Some devices cannot reach their lowest limit. A sustained excess close to that limit raises no
  alarm. The draw counts as the device's minimum until a minute after the load has gone, or
  the device has met a lower limit. Soon after a reduction, the excess may instead be the tail of
  an averaging sensor. The minimum is then *tentative*: it follows the draw, and ends as soon as
  a limit allows the draw.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import field
from itertools import pairwise, takewhile
from math import ceil, inf, sqrt
from statistics import median_high
from typing import NamedTuple

from cluster.base.structs import dataclass
from esnode.power.measure.settling import ERROR_RATIO

WAIT_SECONDS = 2.0
"""Two rounds of readings."""
ALARM_READINGS = 2
"""The consecutive excessive readings that raise an alarm."""
AVERAGE_SECONDS = 1.0
# *Ripple* is the scatter of readings that a pulsed load causes in a sampling sensor.
_RIPPLE_READINGS_MIN = 4
_RIPPLE_READINGS_MAX = 100
_NEW_RIPPLE_STEPS = 5
"""The latest changes between readings, which reveal a ripple that has just begun."""
STANDARD_ERRORS = 3.5
"""An excess must be this many standard errors above the ripple to count."""
_DEVIATION_MAX = 0.12
"""The most scatter that is excused, as a part of the limit."""
_BUSY_RATIO = 0.7
"""Ripple is measured over the latest run of readings above this part of the limit."""
_NEAR_MINIMUM_RATIO = 1.4
"""A healthy device may draw up to this multiple of its lowest limit (rule 6)."""
_IDLE_RATIO_MAX = 0.25
"""Or this part of its highest limit, which a large GPU can need without any work.

Source: NVIDIA's recording of a Vera Rubin tray, whose GPUs have limits of 200 to 2,300 W, and idle
at up to 414 W with their lowest clock.
"""
_LOWEST_DRAW_SECONDS = 60.0
_TAIL_SECONDS = 4.0
"""A sensor's average may still be falling this long after the settle time."""
_LOWEST_DRAW_HEADROOM_RATIO = 1.02
"""Keeps sensor noise from raising the figure at every reading."""


class _TimedWatts(NamedTuple):
    at_seconds: float
    watts: float


@dataclass(slots=True, kw_only=True)
class _DeviceState:
    """The limits and readings of one device."""

    limit_watts: float = inf
    """Infinite while unknown."""
    since_seconds: float = -inf
    """When the present limit was first seen."""
    earlier: list[_TimedWatts] = field(default_factory=list)
    """Earlier limits, each with its end. Strictly decreasing, which bounds the length."""
    draw_watts: float | None = None
    read_seconds: float = -inf
    late_count: int = 0
    """Consecutive excessive readings after the settle time."""
    alarm_watts: float | None = None
    """The limit named in the active alarm."""
    alarm_line: str = ""
    lowered_seconds: float = -inf
    recent: list[_TimedWatts] = field(default_factory=list)
    """The readings within `AVERAGE_SECONDS`."""
    ratios: deque[float] = field(default_factory=lambda: deque(maxlen=_RIPPLE_READINGS_MAX))
    """The last readings, each relative to the limit of its time; newest first."""
    driver_mean_watts: int = 0
    driver_mean_seconds: float = -inf
    """When the driver last reported its own average."""
    minimum_watts: int = 0
    maximum_watts: int = 0
    lowest_draw_watts: int | None = None
    """What the device counts at, if it cannot reach its lowest limit."""
    lowest_draw_seconds: float = -inf
    is_lowest_draw_tentative: bool = False

    def record(self, watts: float, at_seconds: float, settle_seconds: float) -> float:
        """Record a reading and return the recent mean."""
        self.recent = [
            reading for reading in self.recent if at_seconds - reading.at_seconds < AVERAGE_SECONDS
        ]
        self.recent.append(_TimedWatts(at_seconds, watts))
        mean = sum(reading.watts for reading in self.recent) / len(self.recent)

        # The mean is settled once even its oldest reading was taken after the last reduction of the
        # limit had time to take effect.
        is_settled = self.recent[0].at_seconds >= self.lowered_seconds + settle_seconds
        self.ratios.appendleft(watts / (self.limit_watts or inf))
        if not allows(self.limit_watts, mean):
            # Rule 5: prefer the driver's average, and excuse an excess that ripple explains.
            if at_seconds - self.driver_mean_seconds < AVERAGE_SECONDS:
                mean = self.driver_mean_watts if is_settled else min(mean, self.driver_mean_watts)
            if self.alarm_watts is None and self._is_ripple():
                mean = min(mean, self.limit_watts)

        # Until then the mean includes draw under the old limit, so use the latest reading.
        self.draw_watts = mean if is_settled else watts
        self.read_seconds = at_seconds
        return mean

    def _is_ripple(self) -> bool:
        """Whether no recent period has an excess that is significant beside the scatter."""
        ratios = list(takewhile(lambda ratio: ratio > _BUSY_RATIO, self.ratios))
        if len(ratios) < _RIPPLE_READINGS_MIN:
            return False
        steps = [abs(ratio - other) for ratio, other in pairwise(ratios)]
        # The median ignores changes of load and limit. The latest steps show a new ripple.
        typical_step = max(median_high(steps), median_high(steps[:_NEW_RIPPLE_STEPS]))
        deviation = min(typical_step, _DEVIATION_MAX)
        if deviation <= ERROR_RATIO / 2:
            return False
        for period in (ratios[: len(self.recent)], ratios[: _RIPPLE_READINGS_MAX // 4], ratios):
            error = STANDARD_ERRORS * deviation / sqrt(len(period))
            if not allows(1.0, sum(period) / len(period) - error):
                return False
        return True

    def record_limit(self, watts: float, now: float) -> None:
        """Record a new limit."""
        limits = [*self.earlier, _TimedWatts(now, self.limit_watts)]
        self.earlier = [limit for limit in limits if limit.watts > watts]
        if watts < self.limit_watts:
            self.lowered_seconds = now
        self.limit_watts = watts
        self.since_seconds = now

    def record_lowest_draw(self, watts: float, at_seconds: float, *, may_be_tail: bool) -> None:
        """Record an excess close to the lowest limit (rule 6)."""
        is_unconfirmed = self.lowest_draw_watts is None or self.is_lowest_draw_tentative
        is_higher = watts > (self.lowest_draw_watts or 0) and not may_be_tail
        if is_unconfirmed or is_higher:
            self.lowest_draw_watts = _counted_watts(watts)
        self.is_lowest_draw_tentative = is_unconfirmed and may_be_tail
        self.lowest_draw_seconds = at_seconds

    def excessive_since_seconds(self) -> float | None:
        """Return when the latest draw was last allowed, or None if it was allowed when read."""
        if self.draw_watts is None or allows(self.limit_watts, self.draw_watts):
            return None
        allowed = [until for until, watts in self.earlier if allows(watts, self.draw_watts)]
        since = max(allowed, default=-inf)
        return since if self.read_seconds > since else None


class ComplianceMonitor:
    """Detects devices that draw more than their limit."""

    def __init__(self, settle_seconds: float) -> None:
        self._settle_seconds = settle_seconds
        self._states: dict[str, _DeviceState] = {}

    def record_limit(
        self,
        device: str,
        watts: int | None,
        now: float,
        minimum_watts: int = 0,
        maximum_watts: int = 0,
    ) -> None:
        """Record the limit that a device reports; None if unknown."""
        state = self._states.setdefault(device, _DeviceState())
        state.minimum_watts = minimum_watts or state.minimum_watts
        state.maximum_watts = maximum_watts or state.maximum_watts
        limit_watts = inf if watts is None else watts
        if state.limit_watts != limit_watts:
            state.record_limit(limit_watts, now)

    def record_driver_mean(self, device: str, watts: int | None, now: float) -> None:
        """Record the driver's average that belongs to the next reading, after `record_limit`."""
        if watts:
            state = self._states[device]
            state.driver_mean_watts = watts
            state.driver_mean_seconds = now

    def record_draws(self, draws: Mapping[str, tuple[float, float]], now: float) -> tuple[str, ...]:
        """Record (watts, reading age) per device and return new alarms."""
        alarms: list[str] = []
        for device, (watts, age_seconds) in draws.items():
            state = self._states.get(device)
            at_seconds = now - age_seconds
            if state is None or at_seconds <= state.read_seconds:
                continue
            if alarm := self._check_reading(device, state, watts, at_seconds):
                alarms.append(alarm)
        return tuple(alarms)

    def _check_reading(
        self, device: str, state: _DeviceState, watts: float, at_seconds: float
    ) -> str:
        """Record a new reading, and return the alarm that it raises; empty if there is none."""
        mean = state.record(watts, at_seconds, self._settle_seconds)
        since = state.excessive_since_seconds()
        lowest = state.lowest_draw_watts
        if state.is_lowest_draw_tentative and since is None:
            state.lowest_draw_watts = None
        elif lowest and lowest <= state.limit_watts and allows(mean, lowest):
            state.lowest_draw_seconds = at_seconds  # still loaded
        elif at_seconds - state.lowest_draw_seconds > _LOWEST_DRAW_SECONDS:
            state.lowest_draw_watts = None

        if since is None or at_seconds - since < self._settle_seconds:
            # The draw is allowed, or may still be settling.
            state.late_count = 0
            if state.alarm_watts is not None and allows(state.alarm_watts, watts):
                state.alarm_watts = None
            return ""

        state.late_count += 1
        if state.late_count < ALARM_READINGS or allows(state.limit_watts, mean):
            return ""
        if is_near_minimum(state.minimum_watts, mean, state.maximum_watts):
            # Rule 6: the device is healthy, but cannot draw less.
            state.alarm_watts = None
            may_be_tail = at_seconds - since < self._settle_seconds + _TAIL_SECONDS
            state.record_lowest_draw(mean, at_seconds, may_be_tail=may_be_tail)
            return ""
        if state.alarm_watts is not None:
            return ""
        state.alarm_watts = state.limit_watts
        state.alarm_line = (
            f"{device}: draws {max(watts, mean):.0f} W, {at_seconds - since:.1f} s after its "
            f"limit was lowered (now {state.limit_watts:.0f} W); the measured draw is "
            "counted and that power is not reallocated"
        )
        return state.alarm_line

    @property
    def alarms(self) -> tuple[str, ...]:
        """Active alarms."""
        return tuple(
            state.alarm_line for state in self._states.values() if state.alarm_watts is not None
        )

    def drawn_watts(self, device: str, now: float) -> int | None:
        """Return the device's draw if it is known to exceed the limit, otherwise None."""
        state = self._states.get(device)
        since = None if state is None else state.excessive_since_seconds()
        if state is None or state.draw_watts is None or since is None:
            return None
        settled_seconds = since + self._settle_seconds
        if now < settled_seconds:
            return None
        # Rules 2 and 3: a reading from during the settle time counts only for a while.
        is_read_after_settling = state.read_seconds >= settled_seconds
        if not is_read_after_settling and now > settled_seconds + WAIT_SECONDS:
            return None
        return ceil(state.draw_watts)

    def lowest_draw_watts(self, device: str) -> int | None:
        """Return the draw of a device that cannot reach its lowest limit, otherwise None."""
        state = self._states.get(device)
        return None if state is None else state.lowest_draw_watts

    def is_measured(self, device: str) -> bool:
        """Whether a reading taken since the limit was set confirms compliance."""
        state = self._states.get(device)
        if state is None or state.draw_watts is None or state.limit_watts == inf:
            return False
        is_new = state.read_seconds > state.since_seconds
        return is_new and allows(state.limit_watts, state.draw_watts)


def allows(limit_watts: float, draw_watts: float) -> bool:
    """Whether a draw is within a limit, allowing for measurement error."""
    return draw_watts <= limit_watts * (1.0 + ERROR_RATIO)


def is_near_minimum(minimum_watts: float, draw_watts: float, maximum_watts: float) -> bool:
    """Whether a healthy device may draw this much at its lowest limit."""
    return draw_watts <= max(_NEAR_MINIMUM_RATIO * minimum_watts, _IDLE_RATIO_MAX * maximum_watts)


def _counted_watts(lowest_draw_watts: float) -> int:
    """Return the minimum of a device that cannot draw less than this."""
    return ceil(lowest_draw_watts * _LOWEST_DRAW_HEADROOM_RATIO)


def floor_share_watts(minimum_watts: int, lowest_draw_watts: float) -> int:
    """Return what a floor must allow for a device that cannot draw less than this."""
    if allows(minimum_watts, lowest_draw_watts):
        return max(minimum_watts, ceil(lowest_draw_watts))
    return _counted_watts(lowest_draw_watts)
