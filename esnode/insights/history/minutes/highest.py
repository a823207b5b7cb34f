"""Compares the recorded draw of each power domain with each of its bounds."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from esnode.insights.history.minutes import series
from esnode.insights.history.query import Point
from esnode.insights.history.series import split_key
from esnode.model.documents.history import NO_BUDGET, HighestDraw, MaximumDraw

METRICS = (
    series.MINUTE_DRAW,
    series.PARTIAL_DRAW,
    series.MAXIMUM_DRAW,
    series.BOUND,
    series.NO_BOUND,
    series.ESTIMATED,
    series.HIGHEST_DRAW,
    series.PEAK,
)
_Values = Mapping[int, float]
"""By Unix milliseconds."""


def highest_draws(stored: Iterable[tuple[str, Iterable[Point]]]) -> Iterator[HighestDraw]:
    """Yield the sample that came closest to each bound, from the series of `METRICS`."""
    domains: dict[str, dict[str, _Values]] = defaultdict(lambda: defaultdict(dict))
    for key, points in stored:
        name, labels = split_key(key)
        domains[labels.get("domain", "")][name] = dict(points)
    for domain, values in domains.items():
        minutes = {**values[series.PARTIAL_DRAW], **values[series.MINUTE_DRAW]}
        no_bounds = dict.fromkeys(values[series.NO_BOUND], 0.0)
        yield from _highest(domain, "budget", minutes, values[series.BOUND], values)
        yield from _highest(domain, NO_BUDGET, minutes, no_bounds, values)
        yield from _highest(
            domain, "peak", values[series.HIGHEST_DRAW], values[series.PEAK], values
        )


def _highest(
    domain: str, bound: str, draws: _Values, bounds: _Values, values: Mapping[str, _Values]
) -> Iterator[HighestDraw]:
    partial = values[series.PARTIAL_DRAW]
    times = sorted(draws.keys() & bounds.keys())
    if not times:
        return
    higher_draws = {} if bound == "peak" else values[series.MAXIMUM_DRAW]
    at_ms = max(times, key=lambda at_ms: draws[at_ms] / max(1.0, bounds[at_ms]))
    yield {
        "domain": domain,
        "bound": bound,
        "at_ms": at_ms,
        "draw_watts": round(draws[at_ms]),
        "bound_watts": round(bounds[at_ms]),
        "is_draw_complete": at_ms not in partial,
        "is_draw_estimated": at_ms in values[series.ESTIMATED],
        "recorded_minutes": len(times),
        "partial_minutes": sum(at_ms in partial for at_ms in times),
        "over_minutes": sum(0 < bounds[at_ms] < draws[at_ms] for at_ms in times),
        "recorded_until_ms": times[-1],
        "maximum": _maximum(times, {**draws, **higher_draws}, bounds, values),
    }


def _maximum(
    times: Sequence[int], draws: _Values, bounds: _Values, values: Mapping[str, _Values]
) -> MaximumDraw:
    at_ms = max(times, key=draws.__getitem__)
    bound_watts = bounds[at_ms]
    if at_ms in values[series.MAXIMUM_DRAW]:
        # The stored bound belongs to other 60 s. The higher bound of the change applied to these.
        position = times.index(at_ms)
        bound_watts = max(bounds[near] for near in times[max(0, position - 1) : position + 2])
    return {
        "at_ms": at_ms,
        "draw_watts": round(draws[at_ms]),
        "bound_watts": round(bound_watts),
        "is_draw_complete": at_ms not in values[series.PARTIAL_DRAW],
        "is_draw_estimated": at_ms in values[series.ESTIMATED],
    }


def maximum_of(record: HighestDraw) -> MaximumDraw:
    """Return a record's highest draw. An agent of 0.12.0 gives only a lower bound for that."""
    return record.get("maximum") or {
        "at_ms": record["at_ms"],
        "draw_watts": record["draw_watts"],
        "bound_watts": record["bound_watts"],
        "is_draw_complete": False,
        "is_draw_estimated": record.get("is_draw_estimated", False),
    }


def merge(records: Iterable[HighestDraw]) -> list[HighestDraw]:
    """Combine the records of a rack's nodes, each of which lacks the time that it was down.

    Their minutes overlap, so each count is the highest of any node, and not a sum.
    """
    groups: dict[tuple[str, str], list[HighestDraw]] = defaultdict(list)
    for record in records:
        groups[record["domain"], record["bound"]].append(record)
    merged = []
    for _, group in sorted(groups.items()):
        highest = max(group, key=lambda one: one["draw_watts"] / max(1, one["bound_watts"])).copy()
        # Of equally long records, the one with an outage is right: a node misses its own.
        longest = max(group, key=lambda one: (one["recorded_minutes"], one["partial_minutes"]))
        highest["recorded_minutes"] = longest["recorded_minutes"]
        highest["partial_minutes"] = longest["partial_minutes"]
        highest["over_minutes"] = max(one["over_minutes"] for one in group)
        if ends_ms := [one["recorded_until_ms"] for one in group if "recorded_until_ms" in one]:
            highest["recorded_until_ms"] = max(ends_ms)
        highest["maximum"] = max(
            map(maximum_of, group), key=lambda one: (one["draw_watts"], one["is_draw_complete"])
        )
        merged.append(highest)
    return merged
