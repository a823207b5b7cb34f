"""The rows that compare a rack's highest draw of the week with each of its bounds."""

from typing import NamedTuple

from esnode.base.text import duration
from esnode.model.documents.history import HighestDraw, RackHistory


class HighestRow(NamedTuple):
    """One bound of one power domain."""

    record: HighestDraw
    level: str
    verdict: str
    coverage: str


def highest_rows(history: RackHistory | None, rack: str) -> list[HighestRow]:
    """Return the rack's own bounds first, and then its circuits and rows."""
    records = history["highest"] if history else []
    return list(map(_row, sorted(records, key=lambda record: record["domain"] != f"rack:{rack}")))


def _row(record: HighestDraw) -> HighestRow:
    coverage = f"{duration(60 * record['recorded_minutes'])} recorded"
    if partial_minutes := record["partial_minutes"]:
        coverage += f"; {duration(60 * partial_minutes)} without the draw of every node"
    if over_minutes := record["over_minutes"]:
        return HighestRow(record, "critical", f"over in {over_minutes:,} min", coverage)
    # A partial sum can prove an overload, but not that there was none.
    if partial_minutes:
        return HighestRow(record, "info", "not seen over", coverage)
    return HighestRow(record, "ok", "never over", coverage)
