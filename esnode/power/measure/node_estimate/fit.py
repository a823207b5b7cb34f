"""Fits the node meter as a straight line of the devices' draw, with a Kalman filter.

The *devices* are the GPUs and CPUs, which report their own draw promptly. The node's meter also
sees everything else, but late and with noise. With the line, the devices' present draw predicts
what the meter will show.

The line's slope covers supply losses and fans. Its level covers everything else, and may drift or
jump. A precise meter corrects the line within two readings, and a noisy one over minutes.
"""

from math import exp, sqrt
from typing import NamedTuple

from esnode.power.measure.node_estimate.likelihood import SLOPE, SLOPE_ERROR
from esnode.power.measure.node_estimate.timing import MatchedDraw

_SLOPE_HIGH = 1.32
"""A steeper slope is assumed only as far as readings suggest it."""
_SLOPE_MIN = 1.0
_SLOPE_MAX = 1.5
_SLOPE_DRIFT = 0.002
_LEVEL_DRIFT_RATIO = 0.0012
"""Standard deviations per square root of a second."""
_CORRELATION_SECONDS = 10.0
"""Readings this close in time share much of their error of timing."""
_OUTLIER = 3.0
"""A reading that is off by more standard deviations gets less weight."""
_CLIP = 4.0
"""The most standard deviations that one reading adds to the detection of a jump."""
_ERROR_RATE = 0.15
"""The size of a jump is taken from several readings, not from the noisiest."""
_JUMP_SLACK = 0.75
_JUMP = 6.0
"""A cumulative sum (CUSUM) of errors, in standard deviations, detects a jump of the level."""


class MeterPoint(NamedTuple):
    """A reading, and the devices' draw over the same period."""

    at_seconds: float
    meter_watts: float
    devices: MatchedDraw


class MeterFit:
    """The line through one meter's readings.

    The filter's state is the `slope`, and the *level*: the node's draw at the last reading's point.
    `_project` moves that state along the line to another draw of the devices and another time.
    """

    def __init__(self, noise_ratio: float) -> None:
        self.noise_ratio = noise_ratio
        self.last: MeterPoint | None = None
        self.point_count = 0
        self.slope = SLOPE
        self._slope_variance = SLOPE_ERROR**2
        self._level = 0.0
        self._level_variance = 0.0
        self._covariance = 0.0
        self._rise_sum = 0.0
        self._fall_sum = 0.0
        """The cumulative sums of the errors above and below the line."""
        self._mean_error = 0.0

    def predict(self, devices_watts: float, now: float) -> tuple[float, float]:
        """Return the node's draw and its standard deviation. Needs at least one reading."""
        level, variance, _ = self._project(devices_watts, now)
        return level, sqrt(variance)

    def upward_error(self, devices_watts: float, now: float, deviations: float) -> float:
        """Return how far the draw may exceed the prediction, given the slopes that nodes have.

        A long mean shows the slope only after a whole window, so this dominates until then.
        """
        _, variance, covariance = self._project(devices_watts, now)
        slope_error = sqrt(self._slope_variance)
        slope_deviations = min(deviations, max(1.0, (_SLOPE_HIGH - self.slope) / slope_error))
        slope_variance = min(variance, (max(0.0, covariance) / slope_error) ** 2)
        return sqrt(
            deviations**2 * (variance - slope_variance) + slope_deviations**2 * slope_variance
        )

    def implied_devices(self, meter_watts: float, now: float) -> tuple[float, float] | None:
        """Return the devices' draw that would explain a reading, and its variance."""
        if self.last is None:
            return None
        devices_watts = self.last.devices.watts + (meter_watts - self._level) / self.slope
        _, variance, _ = self._project(devices_watts, now)
        noise_watts = self.noise_ratio * max(1.0, (self._level + meter_watts) / 2)
        return devices_watts, (variance + noise_watts**2) / self.slope**2

    def flat_implied_devices(self, meter_watts: float) -> float | None:
        """Return the devices' draw that would explain a reading at the lowest possible slope."""
        if self.last is None:
            return None
        return self.last.devices.watts + (meter_watts - self._level) / _SLOPE_MIN

    def unexplained_change(self, before: MeterPoint, point: MeterPoint) -> tuple[float, float]:
        """Return what the slope leaves of a change, and the variance due to slope and timing.

        Both are relative to the readings.
        """
        step = point.devices.watts - before.devices.watts
        scale = max(1.0, (point.meter_watts + before.meter_watts) / 2)
        error_before = before.devices.error_watts
        error_after = point.devices.error_watts
        correlation = exp((before.at_seconds - point.at_seconds) / _CORRELATION_SECONDS)
        timing_variance = self.slope**2 * (
            error_before**2 + error_after**2 - 2 * correlation * error_before * error_after
        )
        return (
            (point.meter_watts - before.meter_watts - self.slope * step) / scale,
            (timing_variance + step**2 * self._slope_variance) / scale**2,
        )

    def add(self, point: MeterPoint) -> None:
        """Correct the line with a reading."""
        self.point_count += 1
        timing_variance = (self.slope * point.devices.error_watts) ** 2
        if self.last is None:
            self._level = point.meter_watts
            self.last = point
            self._level_variance = (self.noise_ratio * self._level) ** 2 + timing_variance
            return
        elapsed = point.at_seconds - self.last.at_seconds
        # Readings of overlapping periods share an error of timing, so it does not average out.
        timing_variance *= 1 + point.devices.reach_seconds / max(1.0, elapsed)
        drift = _SLOPE_DRIFT**2 * elapsed
        self._slope_variance = min(SLOPE_ERROR**2, self._slope_variance + drift)

        # Predict the reading, and compare.
        level, variance, covariance = self._project(point.devices.watts, point.at_seconds)
        error = point.meter_watts - level
        noise = (self.noise_ratio * max(1.0, level)) ** 2 + timing_variance
        score = error / sqrt(variance + noise)
        self._mean_error += _ERROR_RATE * (error - self._mean_error)
        if self._has_jumped(max(-_CLIP, min(_CLIP, score))):
            variance += min(error**2, self._mean_error**2)  # let the level follow the jump
        elif abs(score) > _OUTLIER:
            noise = (error / _OUTLIER) ** 2 - variance  # treat the reading as noisier

        # The Kalman update.
        total = variance + noise
        self._level = level + variance / total * error
        self.slope = min(_SLOPE_MAX, max(_SLOPE_MIN, self.slope + covariance / total * error))
        self._level_variance = variance * noise / total
        self._covariance = covariance * noise / total
        self._slope_variance -= covariance**2 / total
        self.last = point

    def _project(self, devices_watts: float, now: float) -> tuple[float, float, float]:
        """Return the level, its variance and its covariance with the slope, at another point."""
        assert self.last is not None
        step = devices_watts - self.last.devices.watts
        drift = (_LEVEL_DRIFT_RATIO * self._level) ** 2 * max(0.0, now - self.last.at_seconds)
        covariance = self._covariance + step * self._slope_variance
        variance = self._level_variance + step * (self._covariance + covariance) + drift
        return self._level + self.slope * step, max(0.0, variance), covariance

    def _has_jumped(self, score: float) -> bool:
        """Add an error, in standard deviations, and return whether the level has jumped."""
        self._rise_sum = max(0.0, self._rise_sum + score - _JUMP_SLACK)
        self._fall_sum = max(0.0, self._fall_sum - score - _JUMP_SLACK)
        if max(self._rise_sum, self._fall_sum) < _JUMP:
            return False
        self._rise_sum = 0.0
        self._fall_sum = 0.0
        return True
