"""The rows that compare a rack's highest draw of the week with each of its bounds."""

from typing import NamedTuple

from esnode.base.text import duration
from esnode.model.documents.history import NO_BUDGET, HighestDraw, RackHistory


class HighestRow(NamedTuple):
    """One bound of one power domain."""

    record: HighestDraw
    level: str
    verdict: str
    coverage: str


def highest_rows(history: RackHistory | None, rack: str) -> list[HighestRow]:
    """Return the rack's own bounds first, and then its circuits and rows."""
    records = history["highest"] if history else []
    without_budget = {
        record["domain"]: record["draw_watts"] for record in records if record["bound"] == NO_BUDGET
    }
    return [
        _row(record, without_budget.get(record["domain"], 0))
        for record in sorted(records, key=lambda record: record["domain"] != f"rack:{rack}")
    ]


def _row(record: HighestDraw, watts_without_budget: int) -> HighestRow:
    coverage = f"{duration(60 * record['recorded_minutes'])} recorded"
    if partial_minutes := record["partial_minutes"]:
        coverage += f"; {duration(60 * partial_minutes)} without the draw of every node"
    if record["bound"] == NO_BUDGET:
        return HighestRow(record, "info", "no budget", coverage)
    if over_minutes := record["over_minutes"]:
        return HighestRow(record, "critical", f"over in {over_minutes:,} min", coverage)
    # A partial sum can prove an overload, but not that there was none.
    if partial_minutes:
        return HighestRow(record, "info", "not seen over", coverage)
    if watts_without_budget > record["bound_watts"]:
        return HighestRow(record, "warning", "over only while not set", coverage)
    return HighestRow(record, "ok", "never over", coverage)
