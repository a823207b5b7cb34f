"""Decides whether the meter's present value still describes the devices' draw."""

from cluster.base.structs import dataclass
from esnode.power.measure.node_estimate.history import DrawHistory
from esnode.power.measure.node_estimate.timing import MeterTiming

SKEW_SECONDS = 3.0
"""The most that the GPUs' readings trail an instantaneous meter."""
ANSWER_SECONDS = 12.0
"""Most meters have refreshed within this time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PresentValue:
    """What was known about the devices when the meter's value appeared."""

    matched_watts: float = 0.0
    """Their draw over the period that the value describes."""
    implied_watts: float = 0.0
    """Their draw that would explain the value."""
    flat_implied_watts: float = 0.0
    """The same at the lowest slope that a node can have."""
    error_watts: float = 0.0
    """How far off the match may be if the draw was changing; 0 while the delay is unknown."""

    def distance_watts(
        self, devices_watts: float, history: DrawHistory, timing: MeterTiming
    ) -> float:
        """Return how far a draw is from any that the value may describe."""
        matched = self.matched_watts
        implied = self.implied_watts
        candidates = [matched]
        for seconds in (0, 2, 5):
            # The meter may have been ahead of the devices' readings.
            watts = history.mean_watts(timing.changed_seconds + seconds, 0)
            explains_better = abs(watts - implied) < abs(matched - implied)
            # Otherwise a first step on a node with a flat slope would look unanswered for ever.
            is_answered = not timing.is_period_assumed and self.fits_flatter_slope(watts, timing)
            is_within_error = abs(watts - matched) < self.error_watts
            if explains_better or is_answered or is_within_error:
                candidates.append(watts)
        return min(abs(devices_watts - watts) for watts in candidates)

    def fits_flatter_slope(self, devices_watts: float, timing: MeterTiming) -> bool:
        """Whether an untimed meter has moved as far as the devices, but less than the fit expects.

        Either the node's slope is lower than assumed, or the meter has not quite caught up.
        """
        least, most = sorted((self.implied_watts, self.flat_implied_watts))
        return timing.delay_seconds is None and least <= devices_watts <= most
