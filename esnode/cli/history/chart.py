"""Draws series as bar charts. A step without samples stays blank; the lowest value does not."""

from collections.abc import Iterator, Sequence
from typing import Final

from esnode.base.text import duration
from esnode.base.times import utc_text
from esnode.model.documents.history import HistoryDocument
from esnode.views.text.text import one_line

AXIS_WIDTH = 10
_SUMMARY: Final = ("min", "mean", "max", "last")
CHARTS_MAX = 16
_BARS = " ▁▂▃▄▅▆▇█"


def render_charts(document: HistoryDocument, *, is_rate: bool = False, plot_width: int = 0) -> str:
    """Return one chart per series over a common time axis. A metric's series share a scale."""
    from esnode.insights.history.series import series_key

    shown = document["series"][:CHARTS_MAX]
    step_ms = document["step_ms"]
    assert step_ms is not None, "a query for a number of points has a step"
    from_ms = document["from_ms"]
    steps = range(from_ms, document["to_ms"] + 1, step_ms)
    # With fewer steps than columns, each step's bar is repeated to fill the width.
    repeat = max(1, plot_width // len(steps))
    columns = [at_ms for at_ms in steps for _ in range(repeat)]
    lines = []
    for series in shown:
        family = [other for other in shown if other["name"] == series["name"]]
        low = min(0, *(other["min"] for other in family))
        high = max(other["max"] for other in family)
        values = dict(series["points"])
        title = one_line(series_key(series["name"], series["labels"]))
        figures = (f"{name} {_short(series[name])}" for name in _SUMMARY)
        lines.append(f"{title} per second" if is_rate else title)
        lines.append(" " * AXIS_WIDTH + "  ".join(figures))
        # The charts share about 10 rows.
        height = max(2, 10 // len(shown))
        lines += _bars([values.get(at_ms) for at_ms in columns], low, high, height)

    start = utc_text(from_ms / 1000)
    end = utc_text(document["to_ms"] / 1000)
    lines += [
        "└".rjust(AXIS_WIDTH) + "─" * len(columns),
        " " * AXIS_WIDTH + f"{start} {end.rjust(len(columns) - len(start) - 1)}",
        " " * AXIS_WIDTH
        + f"Each bar is the mean of {duration(step_ms / 1000)}; blank means no data.",
    ]
    if hidden := len(document["series"]) - len(shown):
        lines.append(f'{hidden} more series; select some with NAME{{label="value"}}, or use --csv.')
    return "\n".join(lines)


def _bars(values: Sequence[float | None], low: float, high: float, height: int) -> Iterator[str]:
    # A character cell has eight levels. The lowest value fills one, which distinguishes it from a
    # step without samples.
    eighths = [
        0 if value is None else 1 + round((value - low) / (high - low or 1) * (8 * height - 1))
        for value in values
    ]
    labels = {height - 1: _short(high) if high > low else "", 0: _short(low)}
    for row in reversed(range(height)):
        cells = "".join(_BARS[min(8, max(0, filled - 8 * row))] for filled in eighths)
        yield f"{labels.get(row, ''):>{AXIS_WIDTH - 2}} │{cells}".rstrip()


def _short(value: float) -> str:
    for scale, prefix in ((1e12, "T"), (1e9, "G"), (1e6, "M")):
        if abs(value) >= scale:
            return f"{value / scale:.4g}{prefix}"
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
