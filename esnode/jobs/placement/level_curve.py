"""Builds a job's speed curve from its speeds at several power limits.

A *level* is the speed that was measured at one limit. A curve is a list of points (limit as a
fraction of the GPU's maximum, speed as a fraction of the uncapped speed). The *assumed* curve is
the default for the job's type of workload.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from statistics import fmean

from esnode.jobs.inventory.pace import Level
from esnode.jobs.placement.rules.curves import MeasuredCurve, PowerCurve

_SPACING_RATIO = 0.05
"""The approximate distance between interpolated points, as a fraction of the maximum limit."""
_Point = tuple[float, float]


def level_curve(levels: Sequence[Level], assumed: PowerCurve) -> MeasuredCurve | None:
    """Return None for fewer than two levels.

    The assumed curve supplies the shape between two levels. If the job never ran uncapped, that
    curve also supplies the speed at the highest level.
    """
    if len(levels) < 2:
        return None
    top = levels[-1]
    top_speed = assumed.work_ratio(top.limit_ratio) if top.is_capped else 1.0
    rates = _ascending([level.per_second for level in levels])
    points = [
        (level.limit_ratio, top_speed * rate / rates[-1])
        for level, rate in zip(levels, rates, strict=True)
    ]
    if top.limit_ratio < 1.0:
        points.append((1.0, 1.0))
    filled = [point for low, high in pairwise(points) for point in _between(low, high, assumed)]
    rounded = tuple((round(limit, 4), round(speed, 4)) for limit, speed in (*filled, points[-1]))
    return MeasuredCurve(knee_ratio=assumed.knee_ratio, points=rounded)


def _ascending(rates: Sequence[float]) -> list[float]:
    """Make the rates non-decreasing, because more power never makes a job slower.

    Neighbours that noise has put out of order get their mean (the pool adjacent violators
    algorithm).
    """
    pools: list[list[float]] = []
    for rate in rates:
        pool = [rate]
        while pools and fmean(pools[-1]) > fmean(pool):
            pool += pools.pop()
        pools.append(pool)
    return [fmean(pool) for pool in pools for _ in pool]


def _between(low: _Point, high: _Point, assumed: PowerCurve) -> Iterator[_Point]:
    """Yield `low`, and points up to but without `high`."""
    yield low
    low_limit, low_speed = low
    high_limit, high_speed = high
    start = assumed.work_ratio(low_limit)
    rise = assumed.work_ratio(high_limit) - start
    count = round((high_limit - low_limit) / _SPACING_RATIO) if rise > 0 else 0
    for index in range(1, count):
        limit = low_limit + (high_limit - low_limit) * index / count
        part = (assumed.work_ratio(limit) - start) / rise
        yield limit, low_speed + (high_speed - low_speed) * part
