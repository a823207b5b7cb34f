"""The rows that compare a rack's highest draw of the week with each of its bounds."""

from collections.abc import Sequence
from typing import NamedTuple

from esnode.base.inputs.ranges import range_list
from esnode.base.text import duration
from esnode.insights.history.minutes.highest import maximum_of
from esnode.model.documents.history import NO_BUDGET, HighestDraw, MaximumDraw, RackHistory

_NAME_RUNS_MAX = 4


class HighestRow(NamedTuple):
    """One bound of one power domain. The samples are None if no record could be read."""

    domain: str
    bound: str
    level: str
    verdict: str
    coverage: str
    maximum: MaximumDraw | None = None
    closest: HighestDraw | None = None
    """The sample that came closest to its bound, if that is not the maximum."""


def highest_rows(
    history: RackHistory | None, rack: str, bounded_domains: Sequence[str]
) -> list[HighestRow]:
    """Return the rack's own bounds first, and then its circuits and rows.

    `bounded_domains` have a budget now. They keep a row while their nodes are silent.
    """
    if history is None:
        return []
    by_domain: dict[str, dict[str, HighestDraw]] = {}
    for record in history["highest"]:
        by_domain.setdefault(record["domain"], {})[record["bound"]] = record
    rows = [_row(record, by_domain[record["domain"]]) for record in history["highest"]]
    if silent := history.get("unreachable"):
        reason = f"no record from {range_list(list(silent), _NAME_RUNS_MAX)}"
        missing = [domain for domain in bounded_domains if domain not in by_domain]
        rows += [HighestRow(domain, "budget", "warning", "unknown", reason) for domain in missing]
    return sorted(rows, key=lambda row: (row.domain != f"rack:{rack}", row.domain))


def _row(record: HighestDraw, of_domain: dict[str, HighestDraw]) -> HighestRow:
    coverage = f"{duration(60 * record['recorded_minutes'])} recorded"
    if partial_minutes := record["partial_minutes"]:
        coverage += f"; {duration(60 * partial_minutes)} without the draw of every node"
    maximum = maximum_of(record)
    closest = record if record["bound_watts"] != maximum["bound_watts"] else None
    level, verdict = _verdict(record, of_domain)
    return HighestRow(record["domain"], record["bound"], level, verdict, coverage, maximum, closest)


def _verdict(record: HighestDraw, of_domain: dict[str, HighestDraw]) -> tuple[str, str]:
    if record["bound"] == NO_BUDGET:
        return "info", "no budget"
    if over_minutes := record["over_minutes"]:
        return "critical", f"over in {over_minutes:,} min"
    # A partial sum can prove an overload, but not that there was none.
    if record["partial_minutes"]:
        return "info", "not seen over"
    if unbounded := of_domain.get(NO_BUDGET):
        # A draw that an earlier, higher budget allowed is nothing that only its absence caused.
        samples = (record, maximum_of(record), maximum_of(of_domain.get("budget", record)))
        if unbounded["draw_watts"] > max(sample["bound_watts"] for sample in samples):
            return "warning", "over only while not set"
    return "ok", "never over"
