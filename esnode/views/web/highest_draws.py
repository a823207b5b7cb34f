"""The rows that compare a rack's highest draw of the week with each of its bounds."""

from collections.abc import Mapping
from typing import NamedTuple

from esnode.base.inputs.ranges import range_list
from esnode.base.text import duration
from esnode.insights.history.minutes.highest import maximum_of
from esnode.model.documents.cluster import DomainSummary
from esnode.model.documents.history import NO_BUDGET, HighestDraw, MaximumDraw, RackHistory
from esnode.model.documents.verdict import RackVerdict
from esnode.model.domain_draw import bound_of, exceeded_bound
from esnode.views.web.local_time import LocalClock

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
    history: RackHistory | None,
    rack: str,
    present: Mapping[str, RackVerdict | DomainSummary],
    clock: LocalClock,
) -> list[HighestRow]:
    """Return the rack's own bounds first, and then its circuits and rows.

    `present` has the current totals, by domain. Those domains keep a row while their nodes are
    silent, and show an overload that is too recent to be recorded.
    """
    if history is None:
        return []
    by_domain: dict[str, dict[str, HighestDraw]] = {}
    for record in history["highest"]:
        by_domain.setdefault(record["domain"], {})[record["bound"]] = record
    rows = [
        _row(record, by_domain[record["domain"]], present.get(record["domain"]), clock)
        for record in history["highest"]
    ]
    if silent := history.get("unreachable"):
        reason = f"no record from {range_list(list(silent), _NAME_RUNS_MAX)}"
        missing = [domain for domain in present if domain not in by_domain]
        rows += [HighestRow(domain, "budget", "warning", "unknown", reason) for domain in missing]
    return sorted(rows, key=lambda row: (row.domain != f"rack:{rack}", row.domain))


def _row(
    record: HighestDraw,
    of_domain: dict[str, HighestDraw],
    present: RackVerdict | DomainSummary | None,
    clock: LocalClock,
) -> HighestRow:
    coverage = f"{duration(60 * record['recorded_minutes'])} recorded"
    if partial_minutes := record["partial_minutes"]:
        coverage += f"; {duration(60 * partial_minutes)} without the draw of every node"
    maximum = maximum_of(record)
    closest = record if record["bound_watts"] != maximum["bound_watts"] else None
    level, verdict = _verdict(record, of_domain, clock)
    if present and not record["over_minutes"] and _exceeded_now(present) == record["bound"]:
        level, verdict = "critical", "over now"
    return HighestRow(record["domain"], record["bound"], level, verdict, coverage, maximum, closest)


def _exceeded_now(totals: RackVerdict | DomainSummary) -> str | None:
    if (bound_watts := bound_of(totals)) is None:
        return None
    return exceeded_bound(totals["draw_watts"], bound_watts, totals.get("peak_watts"))


def _verdict(
    record: HighestDraw, of_domain: dict[str, HighestDraw], clock: LocalClock
) -> tuple[str, str]:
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
    # A minute is stored after it ends, so the record is always behind the present.
    until_ms = record.get("recorded_until_ms")
    until = until_ms and clock.text(until_ms / 1000)
    return "ok", f"never over until {until}" if until else "never over while recorded"
