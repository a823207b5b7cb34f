"""Sums the demand records of a rack's nodes into the rack's draw over time."""

from collections import defaultdict
from collections.abc import Sequence
from statistics import fmean
from typing import NamedTuple

from esnode.model.documents.history import HistoryDocument
from esnode.power.forecast import record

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
    records: Sequence[HistoryDocument], node_count: int, static_watts: int
) -> RackTimeline:
    """Merge the responses of `/v1/demand` to one query.

    Each step yields two pairs of points, and in each pair at most one has a value: the draw is
    complete or partial, and the budget is enforced or, if any node is in shadow mode, only
    observed.
    """
    step_ms = max((document["step_ms"] or 1 for document in records), default=1)
    from_ms = min((document["from_ms"] for document in records), default=0)
    # The values by step, series name and node.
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
        unix_seconds = (from_ms + step * step_ms) / 1000
        budget = min(budgets, default=None)
        draw = static_watts + sum(draws) if draws else None
        is_complete = len(draws) >= node_count
        timeline.draw.append((unix_seconds, draw if is_complete else None))
        timeline.partial_draw.append((unix_seconds, None if is_complete else draw))
        timeline.budget.append((unix_seconds, None if any(observing) else budget))
        timeline.observed_budget.append((unix_seconds, budget if any(observing) else None))
    return timeline
