"""Checks measured draw against limits: power still being drawn must not be reallocated.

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
  the device has met a lower limit.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import field
from itertools import pairwise, takewhile
from math import ceil, inf, sqrt
from statistics import median_high

from cluster.base.structs import dataclass
from esnode.power.measure.settling import ERROR_RATIO

WAIT_SECONDS = 2.0
"""Two rounds of readings."""
ALARM_READINGS = 2
AVERAGE_SECONDS = 1.0
_RIPPLE_READINGS_MIN = 4
_RIPPLE_READINGS_MAX = 100
_NEW_RIPPLE_STEPS = 5
_STANDARD_ERRORS = 3.5
_DEVIATION_MAX = 0.12
_BUSY_RATIO = 0.7
_NEAR_MINIMUM_RATIO = 1.4
_LOWEST_DRAW_SECONDS = 60.0
_LOWEST_DRAW_HEADROOM_RATIO = 1.02
"""Keeps sensor noise from raising the figure at every reading."""


@dataclass(slots=True, kw_only=True)
class _DeviceState:
    limit_watts: float = inf
    """Infinite while unknown."""
    since_seconds: float = -inf
    earlier: list[tuple[float, float]] = field(default_factory=list)
    """(end time, watts) of earlier limits. Strictly decreasing, which bounds the length."""
    draw_watts: float | None = None
    read_seconds: float = -inf
    late_count: int = 0
    """Consecutive excessive readings after the settle time."""
    alarm_watts: float | None = None
    """The limit named in the active alarm."""
    alarm_line: str = ""
    lowered_seconds: float = -inf
    recent: list[tuple[float, float]] = field(default_factory=list)
    """(time, watts) of the readings within `AVERAGE_SECONDS`."""
    ratios: deque[float] = field(default_factory=lambda: deque(maxlen=_RIPPLE_READINGS_MAX))
    """The last readings, each relative to the limit of its time; newest first."""
    driver_mean: tuple[float, int] = (-inf, 0)
    """(time, watts)."""
    minimum_watts: int = 0
    lowest_draw_watts: int | None = None
    lowest_draw_seconds: float = -inf

    def record(self, watts: float, at: float, settle_seconds: float) -> float:
        """Record a reading and return the recent mean."""
        self.recent = [
            *(entry for entry in self.recent if at - entry[0] < AVERAGE_SECONDS),
            (at, watts),
        ]
        mean = sum(entry for _, entry in self.recent) / len(self.recent)
        is_settled = self.recent[0][0] >= self.lowered_seconds + settle_seconds
        self.ratios.appendleft(watts / (self.limit_watts or inf))
        if not _allows(self.limit_watts, mean):
            averaged_at, average = self.driver_mean
            if at - averaged_at < AVERAGE_SECONDS:
                mean = average if is_settled else min(mean, average)
            if self.alarm_watts is None and self._is_ripple():
                mean = min(mean, self.limit_watts)
        self.draw_watts = mean if is_settled else watts
        self.read_seconds = at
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
        periods = ratios[: len(self.recent)], ratios[: _RIPPLE_READINGS_MAX // 4], ratios
        return deviation > ERROR_RATIO / 2 and all(
            _allows(1.0, sum(one) / len(one) - _STANDARD_ERRORS * deviation / sqrt(len(one)))
            for one in periods
        )

    def limited(self, watts: float, now: float) -> None:
        """Record a new limit."""
        before = [*self.earlier, (now, self.limit_watts)]
        self.earlier = [entry for entry in before if entry[1] > watts]
        if watts < self.limit_watts:
            self.lowered_seconds = now
        self.limit_watts = watts
        self.since_seconds = now

    def forbidden_seconds(self) -> float | None:
        """Return when the latest draw was last allowed, or None if it was allowed when read."""
        if self.draw_watts is None or _allows(self.limit_watts, self.draw_watts):
            return None
        allowed = [until for until, watts in self.earlier if _allows(watts, self.draw_watts)]
        since = max(allowed, default=-inf)
        return since if self.read_seconds > since else None


class ComplianceMonitor:
    """Detects devices that draw more than their limit."""

    def __init__(self, settle_seconds: float) -> None:
        self._settle_seconds = settle_seconds
        self._watches: dict[str, _DeviceState] = {}

    def limited(self, device: str, watts: int | None, now: float, minimum_watts: int = 0) -> None:
        """Record the limit that a device reports; None if unknown."""
        watch = self._watches.setdefault(device, _DeviceState())
        watch.minimum_watts = minimum_watts or watch.minimum_watts
        limit_watts = inf if watts is None else watts
        if watch.limit_watts != limit_watts:
            watch.limited(limit_watts, now)

    def averaged(self, device: str, watts: int | None, now: float) -> None:
        """Record the driver's average that belongs to the next reading, after `limited`."""
        if watts:
            self._watches[device].driver_mean = now, watts

    def drew(self, draws: Mapping[str, tuple[float, float]], now: float) -> tuple[str, ...]:
        """Record (watts, reading age) per device and return new alarms."""
        lines: list[str] = []
        for device, (watts, age_seconds) in draws.items():
            watch = self._watches.get(device)
            at = now - age_seconds
            if watch is None or at <= watch.read_seconds:
                continue
            mean = watch.record(watts, at, self._settle_seconds)
            since = watch.forbidden_seconds()
            lowest = watch.lowest_draw_watts
            if lowest and lowest <= watch.limit_watts and _allows(mean, lowest):
                watch.lowest_draw_seconds = at  # still loaded
            elif at - watch.lowest_draw_seconds > _LOWEST_DRAW_SECONDS:
                watch.lowest_draw_watts = None
            if since is None or at - since < self._settle_seconds:
                watch.late_count = 0
                if watch.alarm_watts is not None and _allows(watch.alarm_watts, watts):
                    watch.alarm_watts = None
                continue
            watch.late_count += 1
            is_sustained = watch.late_count >= ALARM_READINGS and not _allows(
                watch.limit_watts, mean
            )
            if is_sustained and _is_near_minimum(watch.minimum_watts, mean):
                watch.alarm_watts = None
                watch.lowest_draw_seconds = at
                if mean > (watch.lowest_draw_watts or 0):
                    watch.lowest_draw_watts = _counted_watts(mean)
            elif is_sustained and watch.alarm_watts is None:
                watch.alarm_watts = watch.limit_watts
                watch.alarm_line = (
                    f"{device}: draws {max(watts, mean):.0f} W, {at - since:.1f} s after its "
                    f"limit was lowered (now {watch.limit_watts:.0f} W); the measured draw is "
                    "counted and that power is not reallocated"
                )
                lines.append(watch.alarm_line)
        return tuple(lines)

    @property
    def alarms(self) -> tuple[str, ...]:
        """Active alarms."""
        return tuple(
            watch.alarm_line for watch in self._watches.values() if watch.alarm_watts is not None
        )

    def drawn_watts(self, device: str, now: float) -> int | None:
        """Return the device's draw if it is known to exceed the limit, otherwise None."""
        watch = self._watches.get(device)
        since = None if watch is None else watch.forbidden_seconds()
        if watch is None or watch.draw_watts is None or since is None:
            return None
        settled_seconds = since + self._settle_seconds
        is_late = watch.read_seconds >= settled_seconds
        if now < settled_seconds or not (is_late or now <= settled_seconds + WAIT_SECONDS):
            return None
        return ceil(watch.draw_watts)

    def lowest_draw_watts(self, device: str) -> int | None:
        """Return the draw of a device that cannot reach its lowest limit, otherwise None."""
        watch = self._watches.get(device)
        return None if watch is None else watch.lowest_draw_watts

    def is_measured(self, device: str) -> bool:
        """Whether a reading taken since the limit was set confirms compliance."""
        watch = self._watches.get(device)
        if watch is None or watch.draw_watts is None or watch.limit_watts == inf:
            return False
        return watch.read_seconds > watch.since_seconds and _allows(
            watch.limit_watts, watch.draw_watts
        )


def _allows(limit_watts: float, draw_watts: float) -> bool:
    """Whether a draw is within a limit, allowing for measurement error."""
    return draw_watts <= limit_watts * (1.0 + ERROR_RATIO)


def _is_near_minimum(minimum_watts: float, draw_watts: float) -> bool:
    """Whether a healthy device may draw this much at its lowest limit."""
    return draw_watts <= _NEAR_MINIMUM_RATIO * minimum_watts


def _counted_watts(lowest_draw_watts: float) -> int:
    """Return the minimum of a device that cannot draw less than this."""
    return ceil(lowest_draw_watts * _LOWEST_DRAW_HEADROOM_RATIO)


def _floor_share_watts(minimum_watts: int, lowest_draw_watts: float) -> int:
    """Return what a floor must allow for a device that cannot draw less than this."""
    if _allows(minimum_watts, lowest_draw_watts):
        return max(minimum_watts, ceil(lowest_draw_watts))
    return _counted_watts(lowest_draw_watts)
