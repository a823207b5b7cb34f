"""Renders `esnode power limit report`.

The report shows how each rack followed a temporary power limit. A rack's `record` has `points` of
(Unix time, target watts, drawn watts). The *baseline* is the draw before the limit, the energy
*shed* is the baseline less the draw, and a *breach* is time above the target.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from esnode.base.text import UNKNOWN, duration, number
from esnode.base.times import utc_text
from esnode.model.documents.limits import LimitRecord, LimitReport, RackLimitReport
from esnode.views.text.cluster_text import cell_text, long_watts
from esnode.views.text.text import table

if TYPE_CHECKING:
    from esnode.views.text.html_page import Page

_HEADER = ("RACK", "RESULT", "LIMIT", "BASELINE", "MEAN", "COMPLIED IN", "SHED", "BREACH")
_NUMBERS = range(2, 7)
"""The indices of the right-aligned columns."""
_ROWS = 10
_COLUMNS_MAX = 100
_LABEL_WIDTH = 10
_BLOCKS = " ▁▂▃▄▅▆▇█"


def render_limit_report(report: LimitReport, width: int | None) -> str:
    """Render the chart of the total, a row per rack and the causes of any failure."""
    blocks = [
        "LIMIT " + "\n".join(_head(report)),
        _chart(_records(report), min(_COLUMNS_MAX, (width or 80) - _LABEL_WIDTH - 2)),
        table(_HEADER, _rows(report), right=_NUMBERS),
        "\n".join(f"! {cause}" for cause in _causes(report)),
        _legend(report),
        *_caveats(report),
    ]
    return "\n\n".join(filter(None, blocks))


def limit_page(report: LimitReport) -> Page:
    """Return the report as an HTML page."""
    from esnode.views.text import html_page as html

    racks = report["racks"]
    title, terms = _head(report)
    verdict = f"{sum(rack['is_met'] is True for rack in racks)} of {len(racks)} racks met the limit"
    summary = [f"{verdict} of {terms}.", *_causes(report), *_caveats(report)]
    page = html.Page(f"Power limit {title}", summary)
    for record in _records(report):
        draws: list[tuple[float, float | None]] = []
        for time, _, watts in record["points"]:
            if draws:
                previous_time, _ = draws[-1]
                if time - previous_time > _longest_seconds(record):
                    draws.append((time, None))  # a gap in the line
            draws.append((time, watts))
        targets = [(time, watts) for time, watts, _ in record["points"]]
        chart = html.power_chart({"Draw": (html.BLUE, draws), "Target": (html.RED, targets)})
        page.add(f"Draw of rack {record['rack']}", chart)
    page.add("Result", html.table(_HEADER, _rows(report), right=_NUMBERS))
    page.add("Assumptions", html.paragraphs(filter(None, [_legend(report).replace("\n", " ")])))
    return page


def _records(report: LimitReport) -> list[LimitRecord]:
    return [rack["record"] for rack in report["racks"] if rack["record"]]


def _head(report: LimitReport) -> tuple[str, str]:
    """Return the limit's title, and its terms: the watts and the period."""
    limit = report["limit"]
    records = _records(report)
    times = records[0] if records else limit
    end = times["end_unix_seconds"]
    if limit["state"] == "cancelled":  # a node's record learns of that a little later
        end = min(end, limit["end_unix_seconds"])
    return (
        f"{limit['id']} ({limit['state']}): {cell_text(limit['reason'])}, by "
        f"{cell_text(limit['operator'])}",
        f"{long_watts(sum(limit['rack_watts'].values()))}"
        f"{' as the mean of each minute,' if limit.get('is_mean') else ''} from "
        f"{utc_text(times['start_unix_seconds'])} until {utc_text(end)}",
    )


def _rows(report: LimitReport) -> list[list[str]]:
    racks = report["racks"]
    rows = [_row(rack, report["limit"]["rack_watts"][rack["rack"]]) for rack in racks]
    if len(_records(report)) > 1:
        shed = [rack["shed_joules"] for rack in racks]
        total = None if None in shed else sum(filter(None, shed))
        rows.append(["total", "", "", "", "", "", _energy(total), ""])
    return rows


def _causes(report: LimitReport) -> list[str]:
    racks = report["racks"]
    return [f"{rack['rack']}: {cell_text(cause)}" for rack in racks for cause in rack["causes"]]


def _caveats(report: LimitReport) -> list[str]:
    if report.get("is_provisional"):
        return ["These figures are provisional until a few seconds after the limit ends."]
    return []


def _legend(report: LimitReport) -> str:
    sources = sorted({record["draw_source"] for record in _records(report)} - {""})
    if not sources:
        return ""
    return (
        f"Draw is from: {', '.join(sources)}. SHED is the baseline less the draw, and the baseline"
        "\nis the mean draw of the five minutes before caps were lowered."
    )


def _longest_seconds(record: LimitRecord) -> int:
    """Return how long a point holds if the next one is late."""
    return max(6, 2 * record["step_seconds"])


def _row(rack: RackLimitReport, watts: int) -> list[str]:
    record = rack["record"]
    result = {True: "met", False: "NOT MET", None: "unknown"}[rack["is_met"]]
    if record is None:
        return [rack["rack"], result, long_watts(watts), *[UNKNOWN] * 5]
    complied = record["complied_after_seconds"]
    breach = "none"
    if not record["metered_seconds"]:
        breach = UNKNOWN
    elif record["breach_seconds"]:
        seconds = duration(max(1, round(record["breach_seconds"])))
        breach = f"{seconds}, up to {long_watts(record['highest_breach_watts'])}"
    elif complied is None:
        breach = "throughout"
    return [
        rack["rack"],
        result,
        long_watts(watts),
        long_watts(record["baseline_watts"]),
        long_watts(rack["mean_watts"]),
        "never" if complied is None and record["metered_seconds"] else number(complied, " s", 1),
        _energy(rack["shed_joules"]),
        breach,
    ]


def _energy(joules: float | None) -> str:
    if joules is None:
        return UNKNOWN
    if abs(joules) < 3.6e6:
        return number(round(joules / 3600), " Wh")
    return number(joules / 3.6e6, " kWh", 2)


def _chart(records: Sequence[LimitRecord], width: int) -> str:
    """Chart the sum of the racks: the highest draw in each column, and the target as a line."""
    times = [time for record in records for time, _, _ in record["points"]]
    if not times:
        return ""
    start_seconds = min(times)
    seconds = max(times) - min(times) + 1
    by_rack = [_columns(record, start_seconds, seconds, width) for record in records]
    # Each column is a pair of the draw and the target, or None if it is unknown.
    sums = [_column_sum(column) for column in zip(*by_rack, strict=True)]
    top = max((max(pair) for pair in sums if pair), default=0)
    if not top:
        return ""
    lines = []
    for row in reversed(range(_ROWS)):
        # Label every third row.
        label = long_watts(top * (row + 1) / _ROWS) if row % 3 == 0 else ""
        cells = "".join(_cell(pair, row, top) for pair in sums)
        lines.append(f"{label:>{_LABEL_WIDTH}} │{cells}".rstrip())

    # Keep the time of day: the ISO 8601 date and the `T` are 11 characters, and each time has 9.
    start_text = utc_text(start_seconds)[11:]
    end_text = utc_text(start_seconds + seconds)[11:]
    legend = "█ draw  ─ target  ▒ above target  · unknown"
    lines.append(f"{'0 W':>{_LABEL_WIDTH}} └{'─' * width}")
    lines.append(f"{'':{_LABEL_WIDTH + 2}}{start_text}{legend:^{max(0, width - 18)}}{end_text}")
    return "\n".join(lines)


def _column_sum(pairs: Sequence[tuple[int, int] | None]) -> tuple[int, int] | None:
    """Add the racks' draws and targets. The sum is unknown if any rack's is."""
    known = [pair for pair in pairs if pair is not None]
    if len(known) < len(pairs):
        return None
    return sum(draw for draw, _ in known), sum(target for _, target in known)


def _columns(
    record: LimitRecord, first: int, seconds: int, width: int
) -> list[tuple[int, int] | None]:
    """Return each column's (draw, target). A point holds until the next, unless that is late."""
    columns: list[tuple[int, int] | None] = [None] * width
    points = record["points"]
    longest = _longest_seconds(record)
    for (time, target, draw), following in zip(points, [*points[1:], None], strict=True):
        until = time + 1 if following is None else min(following[0], time + longest)
        start = (time - first) * width // seconds
        for index in range(start, max(start + 1, (until - first) * width // seconds)):
            if draw is not None:
                columns[index] = max((draw, target), columns[index] or (0, 0))
    return columns


def _cell(pair: tuple[int, ...] | None, row: int, top: int) -> str:
    """Return the character for one column's (draw, target) in one row of the chart."""
    if pair is None:
        return " " if row else "·"
    # Both as heights above the bottom of this row, in rows.
    draw, target = (_ROWS * watts / top - row for watts in pair)
    if draw > max(0, target) and target <= 1:
        return "▒"
    if 0 < target <= 1:
        return "─"
    return _BLOCKS[max(0, min(8, round(8 * draw)))]
