"""Piecewise linear interpolation of measured curves."""

from collections.abc import Sequence
from itertools import pairwise


def interpolate(points: Sequence[tuple[float, float]], x: float) -> float:
    """Return y at x for points sorted by x. Beyond either end, y is that of the nearest point."""
    for (left_x, left_y), (right_x, right_y) in pairwise(points):
        if x < right_x:
            if x <= left_x:
                return left_y
            return left_y + (right_y - left_y) * (x - left_x) / (right_x - left_x)
    _, last_y = points[-1]
    return last_y
