"""Conservative conversion between component load and inlet draw.

Efficiency is interpolated linearly. Below the first point the draw is constant, and beyond the last
a falling efficiency is extrapolated. The result is an upper bound, monotonic in load.
"""

import math
from bisect import bisect_right
from itertools import pairwise

from cluster.base.structs import dataclass

_LOAD_WATTS_MAX = 1 << 24
"""Upper bound for the binary search."""


class BadCurve(ValueError):
    """The efficiency curve is invalid."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Efficiency:
    """Power supply efficiency as a function of load."""

    points: tuple[tuple[int, float], ...]
    """(load in watts, worst-case efficiency allowing for failed supplies), by rising load."""

    def __post_init__(self) -> None:
        if not self.points:
            raise BadCurve("an efficiency curve needs at least one point")
        for load, ratio in self.points:
            if load < 0 or not 0.0 < ratio <= 1.0:
                raise BadCurve(f"an efficiency of {ratio:g} at {load} W is impossible")
        for (load, ratio), (next_load, next_ratio) in pairwise(self.points):
            if next_load <= load:
                raise BadCurve(f"loads must increase, but {next_load} W follows {load} W")
            if next_ratio * load > ratio * next_load:
                raise BadCurve(
                    f"the curve implies less inlet draw at {next_load} W than at {load} W"
                )

    def wall_watts(self, load_watts: float) -> float:
        """Return the maximum inlet draw for this load."""
        first_load_watts, _ = self.points[0]
        load_watts = max(load_watts, float(first_load_watts))
        return load_watts / self._ratio(load_watts)

    def load_watts(self, wall_watts: float) -> int:
        """Return the largest whole-watt load within this inlet draw, or -1 if none fits."""
        if self.wall_watts(0) > wall_watts:
            return -1
        low = 0
        high = int(min(wall_watts, _LOAD_WATTS_MAX))  # efficiency is at most 1
        while low < high:
            middle = (low + high + 1) // 2
            if self.wall_watts(middle) <= wall_watts:
                low = middle
            else:
                high = middle - 1
        return low

    def _ratio(self, load_watts: float) -> float:
        """Return the efficiency at a load that is at least the first point's."""
        index = bisect_right(self.points, load_watts, key=lambda point: point[0])
        if index < len(self.points):
            return _interpolate(self.points[index - 1], self.points[index], load_watts)
        load, ratio = self.points[-1]
        if len(self.points) == 1:
            return ratio
        # Beyond the last point, efficiency never rises, nor falls below the curve's lowest.
        lowest = min(ratio for _, ratio in self.points)
        beyond = _interpolate(self.points[-2], (load, ratio), load_watts)
        return max(lowest, min(ratio, beyond))


def _interpolate(first: tuple[int, float], second: tuple[int, float], load_watts: float) -> float:
    """Return the efficiency at a load, on the straight line through two points."""
    first_load, first_ratio = first
    second_load, second_ratio = second
    share = (load_watts - first_load) / (second_load - first_load)
    return first_ratio + share * (second_ratio - first_ratio)


def round_up(watts: float) -> int:
    """Round up to whole watts."""
    return math.ceil(watts)


_UNLIMITED_WATTS = 1 << 24


@dataclass(frozen=True, slots=True, kw_only=True)
class Chassis:
    """A node's uncapped load and power supply efficiency."""

    rest_watts: int
    """Maximum uncapped load; see `esnode.power.measure.uncapped_estimate`."""
    efficiency: Efficiency
    load_watts_max: int | None = None
    """A bound on the whole load that holds under any device limits, such as module limits give."""

    def inlet_watts(self, load_watts: int) -> int:
        """Return the maximum inlet draw of components that are limited to this load."""
        load_watts = min(load_watts, self.load_watts_max or load_watts)
        return round_up(self.efficiency.wall_watts(load_watts))

    def allowed_load_watts(self, cap_watts: int) -> int:
        """Return what the limits and the uncapped load may total under a cap."""
        load_watts = self.efficiency.load_watts(cap_watts)
        is_always_met = self.load_watts_max is not None and load_watts >= self.load_watts_max
        return _UNLIMITED_WATTS if is_always_met else load_watts
