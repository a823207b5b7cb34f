"""The line of a rack's budget or limit, with its steps where they were.

The minute history has the highest bound of each minute, so a short limit is late in it, or missing.
The finer record and the operator's limits say when the bound changed.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import NamedTuple

from esnode.model.documents.limits import LimitDocument
from esnode.views.web.trends import Point, Stored

_MINUTE_SECONDS = 60.0


class Period(NamedTuple):
    """The time in which a temporary limit was in force."""

    start: float
    end: float
    watts: int


def limit_periods(limits: Iterable[LimitDocument], rack: str, now: float) -> list[Period]:
    """Return the present or last occurrence of each of a rack's limits."""
    return [
        Period(limit["start_unix_seconds"], limit["end_unix_seconds"], limit["rack_watts"][rack])
        for limit in limits
        if rack in limit["rack_watts"]
        and limit["start_unix_seconds"] < min(now, limit["end_unix_seconds"])
    ]


def without_mixed_steps(bound: Stored) -> Stored:
    """Remove the means of an old and a new bound, which were never in force.

    Such a step gets the higher bound, because its draw may have been allowed by that.
    """
    points = list(bound.points)
    for index in range(1, len(points) - 1):
        (_, before), (at, watts), (_, after) = bound.points[index - 1 : index + 2]
        if before and watts and after and min(before, after) < watts < max(before, after):
            points[index] = at, max(before, after)
    return bound._replace(points=points)


def refined(coarse: Stored, fine: Stored) -> Stored:
    """Replace a coarse series by a fine one, wherever that was recorded."""
    if not (coarse.points and fine.points):
        return coarse if coarse.points else fine
    times = sorted(fine.times)

    def is_covered(at: float) -> bool:
        return bisect_left(times, at) < bisect_right(times, at + coarse.step_seconds)

    kept = (point for point in coarse.points if not is_covered(point[0]))
    return coarse._replace(points=sorted([*kept, *fine.points], key=_time))


def with_limits(points: Sequence[Point], periods: Sequence[Period], step: float) -> list[Point]:
    """Place the steps of these limits, in a bound that was recorded every `step` seconds."""
    line = list(points)
    shown = [one for one in periods if line and one.end > line[0][0] and one.start < line[-1][0]]
    for period in shown:
        if period.end < line[-1][0]:
            line = _risen_at_end(line, period, step + _MINUTE_SECONDS)
    for start, end, watts in shown:
        line = [
            (at, min(value, watts) if value is not None and start <= at < end else value)
            for at, value in _split(line, start, end)
        ]
    return line


def _risen_at_end(line: list[Point], period: Period, lag_seconds: float) -> list[Point]:
    """Draw the first higher bound after a limit from the limit's end, if it was only late."""
    following = (point for point in line if period.end <= point[0] <= period.end + lag_seconds)
    rise = next((one for one in following if one[1] is None or one[1] > period.watts), None)
    if rise is None or rise[1] is None:
        return line
    before = [point for point in line if point[0] < period.end]
    return [*before, (period.end, rise[1]), *(point for point in line if point[0] >= rise[0])]


def without_false_breaches(
    draws: Sequence[Point], recorded_bounds: Stored, bound: Sequence[Point], fine_draws: Stored
) -> list[Point]:
    """Replace a minute's draw where a lower bound covered only a part of that minute.

    The line follows `fine_draws` there, and is interrupted if those were not recorded.
    A draw above the bound that was recorded with it is a real breach, and stays.
    """
    steps = [at for (_, before), (at, after) in pairwise(bound) if before != after]
    recorded = sorted(recorded_bounds.points, key=_time)
    line: list[Point] = []
    pieces = _split(draws, *steps)
    for (at, watts), (until, _) in zip(pieces, [*pieces[1:], *pieces[-1:]], strict=True):
        own_bound, present_bound = _value_at(recorded, at), _value_at(bound, at)
        is_false = (
            watts is not None
            and present_bound is not None
            and present_bound < watts
            and (own_bound is None or watts <= own_bound)
            and at < draws[-1][0]  # the last point is the present reading
        )
        line += _finer(fine_draws, at, until) if is_false else [(at, watts)]
    return line


def _finer(fine: Stored, start: float, end: float) -> list[Point]:
    """Return the points of a period, with a gap wherever a step was not recorded."""
    points: list[Point] = []
    covered_until = start
    for at, watts in fine.points:
        if start - fine.step_seconds < at < end:
            if at > covered_until + fine.step_seconds:
                points.append((covered_until, None))
            points.append((max(at, start) if points else start, watts))
            covered_until = at + fine.step_seconds
    if not points or end > covered_until + fine.step_seconds:
        points.append((covered_until, None))
    return points


def _split(points: Sequence[Point], *times: float) -> list[Point]:
    """Add a point at each of these times within a line, with the value that holds there."""
    inside = {at for at in times if points and points[0][0] < at < points[-1][0]}
    added = ((at, _value_at(points, at)) for at in inside - {at for at, _ in points})
    return sorted([*points, *added], key=_time)


def _value_at(points: Sequence[Point], at: float) -> float | None:
    index = bisect_right(points, at, key=_time)
    return points[index - 1][1] if index else None


def _time(point: Point) -> float:
    return point[0]
