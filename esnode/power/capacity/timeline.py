"""Adds the demand records of a rack's nodes up to the rack's draw over time."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import Any, NamedTuple

from esnode.power.capacity import record

_Points = list[tuple[float, float | None]]
"""Unix seconds and watts; None is a gap."""


class RackTimeline(NamedTuple):
    """A rack's series, at the same times."""

    step_ms: int
    draw: _Points
    partial_draw: _Points
    """Replaces `draw` where a node has no record, and is then a lower bound."""
    budget: _Points
    observed_budget: _Points
    """Replaces `budget` where a node was in shadow mode."""
    is_estimated: bool


def rack_timeline(
    records: Sequence[Mapping[str, Any]], node_count: int, static_watts: int
) -> RackTimeline:
    """Merge the responses of `/v1/demand` to one query."""
    step_ms = max((one["step_ms"] for one in records), default=1)
    from_ms = min((one["from_ms"] for one in records), default=0)
    steps: defaultdict[int, defaultdict[str, defaultdict[int, list[float]]]]
    steps = defaultdict(lambda: defaultdict(lambda: defaultdict(list)))
    is_estimated = False
    for node, document in enumerate(records):
        for series in document["series"]:
            name = series["name"]
            if name == record.NODE_ESTIMATE:
                name = record.NODE_DRAW
                is_estimated = True
            for at_ms, value in series["points"]:
                steps[(at_ms - from_ms) // step_ms][name][node].append(value)
    timeline = RackTimeline(step_ms, [], [], [], [], is_estimated)
    for step in range(min(steps, default=0), max(steps, default=-1) + 1):
        draws, budgets, observing = (
            [fmean(values) for values in steps[step][name].values()]
            for name in (record.NODE_DRAW, record.BUDGET, record.OBSERVING)
        )
        at = (from_ms + step * step_ms) / 1000
        budget = min(budgets, default=None)
        draw = static_watts + sum(draws) if draws else None
        is_whole = len(draws) >= node_count
        timeline.draw.append((at, draw if is_whole else None))
        timeline.partial_draw.append((at, None if is_whole else draw))
        timeline.budget.append((at, None if any(observing) else budget))
        timeline.observed_budget.append((at, budget if any(observing) else None))
    return timeline
