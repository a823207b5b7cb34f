"""Estimates uncapped load. The estimate rises immediately and decays slowly.

*Uncapped load* is the draw of the parts that have no power limit, such as fans and memory. The
node's cap, minus this estimate, is what its GPUs and CPUs may divide, so an estimate that is too
low would break the cap.

The *learned* term is the peak difference between meter and device draw, plus a margin; it decays
over minutes, and only while readings show less. The *surplus* term integrates any excess over the
cap, whatever its cause, which reduces the devices' split; it decays by 2% per second.

Meter and device readings must be simultaneous or averaged over equal periods, or the difference
shows load that does not exist.
"""

import math

from esnode.power.measure.supply import Efficiency, round_up

MARGIN_RATIO = 0.05
"""Margin over the peak, for fans and drives that start between samples."""

FALL_SECONDS = 600.0
"""Decay time constant of the learned term; longer than a fan or job cycle."""

SURPLUS_FALL_RATIO = 0.02
"""Decay per second while the node is within its cap."""

_STEP_SECONDS_MAX = 2.0
"""Maximum integration step, so that gaps in metering add no unobserved excess."""


class UncappedLoadEstimator:
    """Estimator of one node's uncapped load."""

    def __init__(self, first_watts: int) -> None:
        """Start from the data sheet value."""
        self._learned = float(first_watts)
        self._surplus = 0.0
        self._margin = 0.0
        self._last_seconds: float | None = None

    @property
    def watts(self) -> int:
        """The total estimate, in watts of load."""
        return round_up(self._learned + self._margin) + round_up(self._surplus)

    @property
    def seen_watts(self) -> int:
        """The learned term, without its margin."""
        return round_up(self._learned)

    @property
    def surplus_watts(self) -> int:
        """The term that corrects an excess over the cap."""
        return round_up(self._surplus)

    def observe(
        self,
        *,
        draw_watts: float,
        devices_watts: float | None,
        cap_watts: int | None,
        efficiency: Efficiency,
        now: float,
    ) -> None:
        """Process an inlet meter sample.

        `devices_watts` is the total draw of limited devices, or None if any is unknown.
        """
        least_watts, most_watts = 0.0, math.inf
        if devices_watts is not None:
            # `load_watts` rounds down, so one watt is added to keep an upper bound.
            least_watts = most_watts = efficiency.load_watts(draw_watts) + 1 - devices_watts
        self.observe_range(
            least_watts=least_watts,
            most_watts=most_watts,
            excess_watts=None if cap_watts is None else draw_watts - cap_watts,
            cap_watts=cap_watts or 0,
            now=now,
        )

    def observe_range(
        self,
        *,
        least_watts: float,
        most_watts: float,
        excess_watts: float | None,
        cap_watts: int,
        now: float,
    ) -> None:
        """Rise at once to the least that the load is, or fall slowly towards the most."""
        before = self._last_seconds
        elapsed = 0.0 if before is None else min(max(0.0, now - before), _STEP_SECONDS_MAX)
        self._last_seconds = now
        most_watts = max(0.0, least_watts, most_watts)
        if least_watts >= self._learned:
            self.set_learned(least_watts)
        elif most_watts < self._learned:
            fall_ratio = -math.expm1(-elapsed / FALL_SECONDS)
            self.set_learned(self._learned + (most_watts - self._learned) * fall_ratio)
        if excess_watts is not None:
            self._integrate(excess_watts, cap_watts, elapsed)

    def set_learned(self, load_watts: float) -> None:
        """Replace the learned term."""
        self._learned = load_watts
        self._margin = MARGIN_RATIO * load_watts

    def _integrate(self, excess: float, cap_watts: int, elapsed: float) -> None:
        """Accumulate an excess over the cap, or let the surplus decay."""
        if excess > 0:
            self._surplus = min(float(cap_watts), self._surplus + excess * elapsed)
        else:
            self._surplus -= self._surplus * -math.expm1(-SURPLUS_FALL_RATIO * elapsed)
            if self._surplus < 0.5:
                self._surplus = 0.0
