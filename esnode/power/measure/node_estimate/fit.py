"""Fits the node meter as a straight line of the devices' draw, with a Kalman filter.

The line's slope covers supply losses and fans. Its level covers everything else, and may drift or
jump. A precise meter corrects the line within two readings, and a noisy one over minutes.
"""

from math import exp, sqrt
from typing import NamedTuple

from esnode.power.measure.node_estimate._likelihood import SLOPE, SLOPE_ERROR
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
_CLIP = 4.0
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
    """The line through one meter's readings."""

    def __init__(self, noise_ratio: float) -> None:
        self.noise_ratio = noise_ratio
        self.last: MeterPoint | None = None
        self.slope = SLOPE
        self._slope_variance = SLOPE_ERROR**2
        self._level = self._level_variance = self._covariance = 0.0
        self._rise = self._fall = self._mean_error = 0.0

    def predict(self, devices_watts: float, now: float) -> tuple[float, float]:
        """Return the node's draw and its standard deviation. Needs at least one reading."""
        level, variance, _ = self._moved(devices_watts, now)
        return level, sqrt(variance)

    def upward_error(self, devices_watts: float, now: float, deviations: float) -> float:
        """Return how far the draw may exceed the prediction, given the slopes that nodes have.

        A long mean shows the slope only after a whole window, so this dominates until then.
        """
        _, variance, covariance = self._moved(devices_watts, now)
        slope_error = sqrt(self._slope_variance)
        steeper = min(deviations, max(1.0, (_SLOPE_HIGH - self.slope) / slope_error))
        from_slope = min(variance, (max(0.0, covariance) / slope_error) ** 2)
        return sqrt(deviations**2 * (variance - from_slope) + steeper**2 * from_slope)

    def implied_devices(self, meter_watts: float, now: float) -> tuple[float, float] | None:
        """Return the devices' draw that would explain a reading, and its variance."""
        if self.last is None:
            return None
        devices_watts = self.last.devices.watts + (meter_watts - self._level) / self.slope
        _, variance, _ = self._moved(devices_watts, now)
        noise_watts = self.noise_ratio * max(1.0, (self._level + meter_watts) / 2)
        return devices_watts, (variance + noise_watts**2) / self.slope**2

    def unexplained_change(self, before: MeterPoint, point: MeterPoint) -> tuple[float, float]:
        """Return what the slope leaves of a change, and the variance due to slope and timing.

        Both are relative to the readings.
        """
        step = point.devices.watts - before.devices.watts
        scale = max(1.0, (point.meter_watts + before.meter_watts) / 2)
        first = before.devices.error_watts
        second = point.devices.error_watts
        shared = exp((before.at_seconds - point.at_seconds) / _CORRELATION_SECONDS)
        timing = self.slope**2 * (first**2 + second**2 - 2 * shared * first * second)
        return (
            (point.meter_watts - before.meter_watts - self.slope * step) / scale,
            (timing + step**2 * self._slope_variance) / scale**2,
        )

    def add(self, point: MeterPoint) -> None:
        """Correct the line with a reading."""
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
        level, variance, covariance = self._moved(point.devices.watts, point.at_seconds)
        error = point.meter_watts - level
        noise = (self.noise_ratio * max(1.0, level)) ** 2 + timing_variance
        score = error / sqrt(variance + noise)
        self._mean_error += _ERROR_RATE * (error - self._mean_error)
        if self._has_jumped(max(-_CLIP, min(_CLIP, score))):
            variance += min(error**2, self._mean_error**2)
        elif abs(score) > _OUTLIER:
            noise = (error / _OUTLIER) ** 2 - variance
        total = variance + noise
        self._level = level + variance / total * error
        self.slope = min(_SLOPE_MAX, max(_SLOPE_MIN, self.slope + covariance / total * error))
        self._level_variance = variance * noise / total
        self._covariance = covariance * noise / total
        self._slope_variance -= covariance**2 / total
        self.last = point

    def _moved(self, devices_watts: float, now: float) -> tuple[float, float, float]:
        """Return the level, its variance and its covariance with the slope, at another point."""
        assert self.last is not None
        step = devices_watts - self.last.devices.watts
        drift = (_LEVEL_DRIFT_RATIO * self._level) ** 2 * max(0.0, now - self.last.at_seconds)
        covariance = self._covariance + step * self._slope_variance
        variance = self._level_variance + step * (self._covariance + covariance) + drift
        return self._level + self.slope * step, max(0.0, variance), covariance

    def _has_jumped(self, score: float) -> bool:
        self._rise = max(0.0, self._rise + score - _JUMP_SLACK)
        self._fall = max(0.0, self._fall - score - _JUMP_SLACK)
        if max(self._rise, self._fall) < _JUMP:
            return False
        self._rise = self._fall = 0.0
        return True
