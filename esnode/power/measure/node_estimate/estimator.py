"""The estimate of a node's draw: the devices give the fast part, and the meter corrects it.

A node's power meter, usually its BMC, sees the whole node, but late, averaged and with noise. GPUs
and CPUs (the *devices*) report their own draw promptly, but miss fans and supply losses. Power
control needs the whole draw without the delay, so this module combines both. The *timing* of a
meter is its refresh *period*, its *lag* and its averaging *window*.

Terms:

- A *reading* is a new value of the meter. A *repeat* is an unchanged value that is counted again.
- A meter lags and averages, so a reading is *matched* with the devices' draw over the period that
  it describes. The *implied* draw is the devices' draw that would explain the reading.
- The *fit* is the straight line from the devices' draw to the meter's reading.

Each reading counts once, against its matched draw. This module learns the fit. `control_bounds`
derives what power control relies on from it, and `shown_draw` what the node reports.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable
from itertools import groupby, pairwise
from math import inf
from typing import NamedTuple

from cluster.base.structs import dataclass, replace
from esnode.model.readings.snapshot import NodePower
from esnode.power.measure.node_estimate.control_bounds import (
    HIGH_DEVIATIONS,
    LOW_DEVIATIONS,
    control_bounds,
)
from esnode.power.measure.node_estimate.earlier_load import EarlierLoad
from esnode.power.measure.node_estimate.fit import MeterFit, MeterPoint
from esnode.power.measure.node_estimate.history import DrawHistory
from esnode.power.measure.node_estimate.noise import MeterNoise
from esnode.power.measure.node_estimate.present_value import (
    ANSWER_SECONDS,
    SKEW_SECONDS,
    PresentValue,
)
from esnode.power.measure.node_estimate.shown_draw import shown_watts
from esnode.power.measure.node_estimate.timing import (
    LATE_METER_SECONDS,
    LEAD_SECONDS,
    PERIOD_SECONDS_MAX,
    MeterTiming,
)

_POINTS_MAX = 150
"""The readings that are retained, to fit again when the noise turns out to be different."""
_EARLY_POINTS = 12
"""Up to this many first readings are matched again after each new one."""
_PREVIEW_POINTS_MIN = 3
"""A preview relies on no fewer readings, because one reading's noise would move it too far."""
_NOISE_CHANGE_RATIO = 1.5
"""The line is fitted again when the noise has changed by this factor."""
STEADY_RATIO = 0.05
"""The devices are steady while they move by less than this part of the meter's value."""
_IDLE_RATIO = 0.75
"""Devices below this part of their lowest limits are idle, so their load has not just risen."""
_UNKNOWN_RATIO = 2.0
"""Raises an estimate so far that the bound of a strict budget applies instead."""
_PREDATING_RATIO = 0.25
"""A reading predates the history if at least this part of its period may lie before it."""
_RECORDED_RATIO = 0.01
"""A reading is fully explained by the history if at most this part may lie before it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DevicesDraw:
    """The total draw of the devices that report one."""

    watts: float
    age_seconds: float = 0.0
    range_watts: tuple[float, float] | None = None
    """The sums of their lowest and highest limits, which bound the draw before the first sample."""
    limit_watts: float = inf
    """The sum of the limits in force."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DrawEstimate:
    """The node's present draw at the inlet."""

    watts: float
    high_watts: float
    """For feedback that must not underestimate."""
    low_watts: float

    def within(self, bound_watts: float) -> DrawEstimate:
        """Apply the bound that a strict budget relies on, unless the meter clearly disproves it."""
        ceiling_watts = max(bound_watts, self.low_watts)
        return replace(
            self,
            watts=min(self.watts, ceiling_watts),
            high_watts=min(self.high_watts, ceiling_watts),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadEvidence:
    """What the last reading shows about load besides the devices, however the meter lags."""

    at_seconds: float
    reading_watts: float
    low_watts: float
    """The node drew at least this much, allowing for noise."""
    likely_watts: float
    devices_watts: float
    """The most that the devices drew at any time that the reading may describe."""
    matched_watts: float
    """What the devices most likely drew in the period that the reading describes."""
    high_watts: float | None
    """The node drew at most this much; None if the reading may predate the devices' history."""
    slope: float

    def high_watts_at(self, devices_watts: float) -> float | None:
        """Extend `high_watts` along the fitted line, to a draw of the devices near the matched."""
        if self.high_watts is None:
            return None
        return self.high_watts + self.slope * (devices_watts - self.matched_watts)


class PreviewDraw(NamedTuple):
    """The present draw at the inlet, and its rise for each watt of the devices."""

    watts: float
    slope: float
    may_understate: bool = False
    """The readings so far may describe an earlier, lower load."""


class _Reading(NamedTuple):
    watts: float
    at_seconds: float
    is_repeat: bool


class DrawEstimator:
    """Estimates one node's draw from one meter and one set of devices.

    `history` records the devices' draw. `timing` learns the meter's lag and window, and matches
    each reading. `_noise` learns the meter's scatter, which `fit` needs to weigh a reading. In the
    first minutes, `_earlier_load` covers a change of load from before the history began.
    """

    def __init__(
        self, history: DrawHistory | None = None, *, steady_ratio: float = STEADY_RATIO
    ) -> None:
        """Pass the `history` of an earlier estimator of the same devices.

        An unchanged value counts as current until the devices move by `steady_ratio` of it.
        """
        self._steady_ratio = steady_ratio
        self.history = history or DrawHistory()
        self.timing = MeterTiming()
        self._noise = MeterNoise()
        self.fit = MeterFit(self._noise.ratio)
        self._distinct_fit = self.fit
        """Without the repeated values, which may be one reading while the period is unknown."""
        self._points: deque[MeterPoint] = deque(maxlen=_POINTS_MAX)
        self._recorded_fit: MeterFit | None = None
        """Without the readings that predate the history; made on demand, once per reading."""
        self._devices = DevicesDraw(watts=0.0)
        self._is_early = True
        """The timing is still unknown, so every new reading makes the earlier ones match again."""
        self._rose_seconds = -inf
        """When the devices first drew notably more than when the meter's value appeared."""
        self._earlier_load: EarlierLoad | None = None
        self._declared_seconds = 0.0
        """The refresh interval that the meter declares; 0 if it declares none."""
        self._meter_watts = 0.0
        self.evidence: LoadEvidence | None = None
        """None before the first reading."""
        self._pending: deque[_Reading] = deque()
        """Readings that wait for the devices' next sample."""
        self._present = PresentValue()

    def record_devices(self, devices: DevicesDraw, now: float) -> None:
        """Record the devices' draw. Call this first, about once a second."""
        self._devices = devices
        self.history.add(devices.watts, now - devices.age_seconds, devices.limit_watts)
        if self._earlier_load and self._earlier_load.is_over(now):
            self._earlier_load = None
        if self._earlier_load and self._rose_seconds < self.timing.changed_seconds:
            before_watts = self.history.mean_watts(self.timing.changed_seconds + SKEW_SECONDS, 0)
            rise_watts = devices.watts - before_watts
            if rise_watts > STEADY_RATIO * self._meter_watts:
                self._rose_seconds = now

    def record_meter(self, meter: NodePower, now: float) -> None:
        """Record the meter's latest value, which may repeat an earlier one."""
        at_seconds = now - meter.age_seconds
        watts = meter.power_watts
        self._declared_seconds = meter.interval_seconds or 0.0
        self._meter_watts = watts
        was_slow = self.timing.is_slow
        if self.timing.is_new(watts, at_seconds):
            if self.timing.is_slow and not was_slow:
                self._forget_repeats()
            is_repeat = self.timing.changed_seconds < at_seconds
            # A repeat counts only under a steady load. Otherwise the meter is late or stuck, or the
            # main fit has the wrong timing, which the hypotheses about the earlier load can show.
            if (
                not is_repeat
                or self._distance_watts(self._devices.watts) <= self._steady_ratio * watts
            ):
                self._pending.append(_Reading(watts, at_seconds, is_repeat))
            elif self._earlier_load and not self.timing.is_period_assumed:
                self._earlier_load.add(watts, at_seconds)
        # Wait for the devices' next sample, in case the meter is ahead of them.
        latest = now - self._devices.age_seconds - 0.8 * LEAD_SECONDS
        while self._pending and (self.fit.last is None or self._pending[0].at_seconds <= latest):
            self._add_reading(*self._pending.popleft())

    def preview(self, now: float) -> PreviewDraw:
        """Return the figures for predicting the draw at another load. Needs at least one reading.

        The main fit assumes that the devices drew their first sample before the history. If the
        load had just risen, that fit is too low for a minute, or too steep until the load changes
        again. Feedback corrects those errors, but a preview cannot, so a preview leaves out the
        readings that may predate the history. Control cannot do so: while the timing is unknown,
        so many readings are left out that the timing is not learned.
        """
        watts, _ = self.fit.predict(self._devices.watts, now)
        if self.timing.delay_seconds is not None and not self._earlier_load:
            return PreviewDraw(watts, self.fit.slope)  # the history explains a change of the value
        if self._recorded_fit is None:
            self._recorded_fit = _fit_of(self._recorded_points(), self._noise)
        fit = self._recorded_fit
        if not self._earlier_load:
            # The devices were idle at first, or started long ago, so the main fit is not too low.
            return PreviewDraw(watts, fit.slope)
        if fit.point_count < _PREVIEW_POINTS_MIN:
            return PreviewDraw(watts, fit.slope, may_understate=True)
        watts, _ = fit.predict(self._devices.watts, now)
        return PreviewDraw(watts, fit.slope)

    def _recorded_points(self) -> Iterable[MeterPoint]:
        """Return the readings that the history covers."""
        if not self._earlier_load:
            return (p for p in self._points if p.devices.unknown_ratio < _PREDATING_RATIO)
        # Do not rely on the learned timing: if the history shows only the end of a rise, a slow
        # meter looks like a fast meter with a steep slope.
        points = _without_repeats(self._points) if self.timing.is_period_assumed else self._points
        since = self.history.start_seconds + LATE_METER_SECONDS
        return (p for p in points if p.at_seconds >= since)

    def _distance_watts(self, devices_watts: float) -> float:
        return self._present.distance_watts(devices_watts, self.history, self.timing)

    def _add_reading(self, watts: float, at_seconds: float, is_repeat: bool) -> None:
        """Match a reading, and update the noise, the fit and the evidence with it.

        A meter reports with a delay. To *match* a reading is to find the devices' draw at the time
        that the reading describes. `is_repeat` marks a value that the meter has already reported.
        """
        if not self._points and self._was_loaded_at_start():
            self._earlier_load = EarlierLoad(self.history)
        if self._earlier_load and not (is_repeat and self.timing.is_period_assumed):
            self._earlier_load.add(watts, at_seconds)
        implied = self.fit.implied_devices(watts, at_seconds)
        flat_implied_watts = self.fit.flat_implied_devices(watts)
        matched = self.timing.match(self.history, at_seconds, implied)
        point = MeterPoint(at_seconds, watts, matched)
        if self._points:
            self._noise.add(*self.fit.unexplained_change(self._points[-1], point))
        self._points.append(point)
        self._update_fit(point)
        self._recorded_fit = None

        if not is_repeat:
            matched = self._points[-1].devices  # an early reading has been matched again
            is_timed = self.timing.delay_seconds is not None
            self._present = PresentValue(
                matched_watts=matched.watts,
                implied_watts=matched.watts if implied is None else implied[0],
                flat_implied_watts=flat_implied_watts or matched.watts,
                error_watts=HIGH_DEVIATIONS * matched.error_watts if is_timed else 0.0,
            )

        # While the meter's period is only assumed, keep a second fit that leaves out repeats.
        if self.timing.is_period_assumed:
            distinct = _without_repeats(self._points)
            self._distinct_fit = _fit_of(distinct, _noise_of(distinct))
        is_unknown = self.timing.delay_seconds is None or self.timing.is_period_assumed
        self._is_early &= len(self._points) < _EARLY_POINTS and is_unknown

        self.evidence = self._evidence_of(self._points[-1])

    def _evidence_of(self, point: MeterPoint) -> LoadEvidence:
        matched = point.devices
        level, error = self.fit.predict(matched.watts, point.at_seconds)
        # If the meter is stuck, a repeated value makes every rise of the devices look like a fall
        # of the other load. Only the devices' draw at the value's first appearance is known.
        unshown_watts = max(0.0, matched.watts - self._present.matched_watts)
        high_watts = level + error + self.fit.slope * unshown_watts
        return LoadEvidence(
            at_seconds=point.at_seconds,
            reading_watts=point.meter_watts,
            # The lower estimates are cautious, so they never exceed the reading.
            low_watts=min(point.meter_watts, level - LOW_DEVIATIONS * error),
            likely_watts=min(point.meter_watts, level - error),
            devices_watts=self._peak_devices_watts(point.at_seconds),
            matched_watts=matched.watts,
            high_watts=high_watts if matched.unknown_ratio <= _RECORDED_RATIO else None,
            slope=self.fit.slope,
        )

    def _was_loaded_at_start(self) -> bool:
        if not self._devices.range_watts:
            return False
        lowest_watts, _ = self._devices.range_watts
        return self.history.first_watts > _IDLE_RATIO * lowest_watts

    def _update_fit(self, point: MeterPoint) -> None:
        """Add the newest point to the fit, or fit again if the timing or the noise has changed."""
        noise_change = self._noise.ratio / self.fit.noise_ratio
        if self._is_early:
            self._rematch()
        elif 1 / _NOISE_CHANGE_RATIO < noise_change < _NOISE_CHANGE_RATIO:
            self.fit.noise_ratio = max(self.fit.noise_ratio, self._noise.ratio)
            self.fit.add(point)
        else:
            self.fit = _fit_of(self._points, self._noise)

    def _rematch(self) -> None:
        """Start over with the first few readings.

        Until the period is known, a repeat describes the same time as its first appearance.
        Otherwise a long mean would seem to have settled between two refreshes.
        """
        points = _without_repeats(self._points) if self.timing.is_period_assumed else self._points
        times = [point.at_seconds for point in points]
        matches = self.timing.rescore(
            self.history, [(at_seconds, watts) for at_seconds, watts, _ in points]
        )
        self._start_over(
            MeterPoint(at_seconds, watts, matches[bisect_right(times, at_seconds) - 1])
            for at_seconds, watts, _ in self._points
        )

    def _forget_repeats(self) -> None:
        """Drop the values that were counted again although the meter had not refreshed."""
        self._start_over(_without_repeats(self._points))

    def _start_over(self, points: Iterable[MeterPoint]) -> None:
        self._points = deque(points, maxlen=_POINTS_MAX)
        self._recorded_fit = None
        self._noise = _noise_of(self._points)
        self.fit = _fit_of(self._points, self._noise)

    def _peak_devices_watts(self, at_seconds: float) -> float:
        """Return the most that the devices drew while the meter may have measured."""
        timing = self.timing
        history = self.history
        reach = max(timing.longest_seconds, self._declared_seconds)
        since = (
            timing.first_shown_seconds(at_seconds)
            - reach
            - (timing.period_seconds or reach)
            - SKEW_SECONDS
        )
        if since < history.start_seconds and self._devices.range_watts is not None:
            _, highest_watts = self._devices.range_watts
            return max(highest_watts, history.peak_watts(since))
        return history.peak_watts(since)

    @property
    def reach_seconds(self) -> float:
        """How old the load may be that the meter's present value describes."""
        timing = self.timing
        return timing.longest_seconds + (timing.period_seconds or timing.longest_seconds)

    def described_range_watts(self) -> tuple[float, float] | None:
        """Return the devices' lowest and highest draw that the meter's value may describe."""
        if self.fit.last is None:
            return None
        appeared_seconds = self.timing.changed_seconds
        if self.timing.delay_seconds is None:
            draws = self.history.between(appeared_seconds - self.reach_seconds, appeared_seconds)
        else:
            draws = [self._present.matched_watts]
        # The meter may have been ahead of the devices' readings.
        draws.append(self.history.mean_watts(appeared_seconds + SKEW_SECONDS, 0))
        return min(draws), max(draws)

    def unanswered_watts(self, now: float) -> float:
        """Return how far the devices have moved for longer than the meter takes to show it."""
        timing = self.timing
        reach = max(timing.longest_seconds, self._declared_seconds)
        wait = max(10.0, reach + 2 * (timing.period_seconds or reach) + SKEW_SECONDS)
        if now - timing.changed_seconds <= wait:
            return 0.0
        return min(map(self._distance_watts, self.history.since(now - wait)))

    def estimate(self, now: float) -> DrawEstimate | None:
        """Return the present draw; None before the first reading."""
        if self.fit.last is None:
            return None
        devices = self._devices
        low, high = control_bounds(
            self.fit,
            devices.watts,
            now,
            distinct_fit=self._distinct_fit if self.timing.is_period_assumed else None,
            first_watts=self.history.first_watts,
            range_watts=devices.range_watts,
        )
        watts = shown_watts(
            self._meter_watts,
            devices.watts,
            now,
            fit=self.fit,
            present=self._present,
            history=self.history,
            timing=self.timing,
            tolerance_watts=self._steady_ratio * self._meter_watts,
            is_only_reading=len(self._points) == 1,
        )
        if self._earlier_load:
            least_watts, least_high_watts = self._earlier_load.least_watts(devices.watts)
            watts = max(watts, least_watts)
            high = max(high, least_high_watts)
            if self._may_predate_start(now):
                high = max(high, _UNKNOWN_RATIO * watts)
        return DrawEstimate(watts=watts, high_watts=max(high, watts), low_watts=min(low, watts))

    def _may_predate_start(self, now: float) -> bool:
        """Whether the meter is so slow that its value may describe a load before the history."""
        if (interval := self.timing.shortest_interval_seconds) is not None:
            return interval > PERIOD_SECONDS_MAX
        return self.timing.changed_seconds < self._rose_seconds < now - ANSWER_SECONDS


def _without_repeats(points: Iterable[MeterPoint]) -> list[MeterPoint]:
    return [next(run) for _, run in groupby(points, key=lambda point: point.meter_watts)]


def _noise_of(points: Iterable[MeterPoint]) -> MeterNoise:
    noise = MeterNoise()
    unfitted = MeterFit(noise.ratio)
    for before, point in pairwise(points):
        noise.add(*unfitted.unexplained_change(before, point))
    return noise


def _fit_of(points: Iterable[MeterPoint], noise: MeterNoise) -> MeterFit:
    fit = MeterFit(noise.ratio)
    for point in points:
        fit.add(point)
    return fit
