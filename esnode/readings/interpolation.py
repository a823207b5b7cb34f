"""Piecewise linear interpolation of measured curves."""

from collections.abc import Sequence
from itertools import pairwise


def interpolate(points: Sequence[tuple[float, float]], x: float) -> float:
    """Return y at x for points sorted by x. Beyond either end, y is that of the last point."""
    for (left, low), (right, high) in pairwise(points):
        if x < right:
            return low if x <= left else low + (high - low) * (x - left) / (right - left)
    return points[-1][1]
