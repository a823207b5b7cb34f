"""Bars, gauges and charts. An unknown value is left blank, never drawn as zero."""

from collections.abc import Callable, Sequence
from functools import cache
from itertools import groupby

from rich.color import Color, blend_rgb
from rich.style import Style

from esnode.base.text import UNKNOWN
from esnode.views.console.theme import (
    ACCENT,
    FAINT,
    GREEN,
    LEVELS,
    MUTED,
    NAVY,
    RED,
    STRONG,
    Line,
    marked,
    span,
)

Graphic = Callable[[int], Line]
"""Draws itself at a given width."""
_BLOCKS = " ▁▂▃▄▅▆▇█"
_CAPTION_CELLS = 21
_TICK_SECONDS = (10, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200)
_TICK_CELLS_MIN = 10


def bar(
    value: float | None, cap: float | None, scale: float | None, style: Style = GREEN
) -> Graphic:
    """A bar that is solid up to `value`, hollow up to `cap` and dotted up to `scale`."""

    def draw(width: int) -> Line:
        if value is None or not scale:
            return [span(UNKNOWN, MUTED)]
        solid = max(0, min(width, round(width * value / scale)))
        limit = max(0, min(width, round(width * (cap or 0) / scale)))
        return [
            span("■" * solid, style),
            span("□" * (limit - solid), style),
            span("·" * (width - max(solid, limit)), FAINT),
        ]

    return draw


def gauge(
    value: float | None,
    scale: float | None,
    text: str,
    *,
    warns: bool = True,
    is_critical: bool = False,
) -> Graphic:
    """A bar with a caption. If it `warns`, it is amber above 70% and red above 80%."""
    ratio = value / scale if warns and value and scale else 0.0
    if is_critical or ratio > 0.8:
        level = "critical"
    elif ratio > 0.7:
        level = "warning"
    else:
        level = "ok"
    caption = span(text, STRONG) if level == "ok" else marked(text, level)

    if value is None or not scale:
        return lambda _: [span(UNKNOWN if value is None else text)]
    draw = bar(value, None, scale, LEVELS[level] if warns or is_critical else ACCENT)
    cells = max(_CAPTION_CELLS, caption.cell_length + 1)
    # The bar gets the width that the caption leaves, but at least 4 cells.
    return lambda width: [*draw(max(4, width - cells)), span(" "), caption]


def area(values: Sequence[float | None], top: float, width: int, height: int) -> list[str]:
    """Chart the latest values on a scale from 0 to `top`. Zero is a thin line."""
    # A character cell has eight levels, one for each of `_BLOCKS`.
    eighths = [
        0 if value is None else max(1, round(8 * height * value / (top or 1)))
        for value in values[-width:]
    ]
    return [
        "".join(_BLOCKS[max(0, min(8, level - 8 * row))] for level in eighths).rjust(width)
        for row in reversed(range(height))
    ]


def limit_row(limit: float, top: float, height: int) -> int:
    """Return the row of a chart, from the top, that a limit passes through."""
    return max(0, height - 1 - int(height * limit / top))


def plot(
    values: Sequence[float | None],
    limits: Sequence[float | None],
    top: float,
    height: int,
    *,
    style: Style,
    marks_excess: bool,
) -> list[Line]:
    """Chart one value per column as a line above a shaded area, with its limit as a thin line."""
    columns = []
    for value, limit in zip(values, limits, strict=True):
        color = RED if marks_excess and value and limit and value > limit else style
        edge, fill, edge_on_fill, limit_on_fill, limit_on_edge = _shades(color)
        # A cell has two halves. The value ends in the cell above `full` filled ones.
        full, is_upper = divmod(round(2 * height * (value or 0) / top) - 1, 2)
        column = [(" ", edge)] * height  # from the bottom
        if value is not None and full < 0:
            column[0] = "▁", edge
        elif value is not None:
            top_cell = ("▀", edge_on_fill) if is_upper else ("▄", edge)
            column[: full + 1] = [("█", fill)] * full + [top_cell]
        if limit is not None:
            limit_cell = height - 1 - limit_row(limit, top, height)
            if limit_cell == full:  # both in one cell: keep the limit on the correct side
                column[limit_cell] = ("▁" if (value or 0) > limit else "▔", limit_on_edge)
            else:
                column[limit_cell] = ("─", limit_on_fill if limit_cell < full else STRONG)
        columns.append(column[::-1])

    # Transpose the columns into rows, and merge runs of equal cells into one span.
    return [
        [span(text * len(list(run)), color) for (text, color), run in groupby(row)]
        for row in zip(*columns, strict=True)
    ]


@cache
def _shades(style: Style) -> tuple[Style, ...]:
    """Return the styles of a series' line and area, and of the lines that are drawn on them."""
    assert style.color is not None
    rgb = style.color.get_truecolor()
    navy = Color.parse(NAVY).get_truecolor()
    dark, medium = (blend_rgb(rgb, navy, ratio).hex for ratio in (0.8, 0.45))
    on_dark = Style(bgcolor=dark)
    return (
        style,
        Style(color=dark),
        style + on_dark,
        STRONG + on_dark,
        STRONG + Style(bgcolor=medium),
    )


def time_axis(seconds: float, width: int) -> str:
    """Label the last `seconds` with round times before now."""
    steps = (step for step in _TICK_SECONDS if width * step >= _TICK_CELLS_MIN * seconds)
    step = next(steps, _TICK_SECONDS[-1])
    axis = "now".rjust(width)
    for age in range(step, int(seconds) + 1, step):
        position = round((width - 1) * (1 - age / seconds))
        units = ((3600, "h"), (60, "m"), (1, "s"))
        unit, letter = next((size, letter) for size, letter in units if age % size == 0)
        label = f"-{age // unit}{letter}"
        if not axis[position : position + len(label) + 1].strip():
            axis = axis[:position] + label + axis[position + len(label) :]
    return axis


def sparkline(values: Sequence[float | None], top: float | None) -> Graphic:
    """A chart of one line."""
    scale = top or max(filter(None, values), default=1)
    return lambda width: [span(area(values, scale, width, 1)[0], ACCENT)]


def resampled(values: Sequence[float | None], width: int) -> list[float | None]:
    """Stretch or shrink a series to `width` points, keeping peaks and gaps."""
    bounds = ((i * len(values) // width, (i + 1) * len(values) // width) for i in range(width))
    buckets = (values[start : max(end, start + 1)] for start, end in bounds)
    return [
        max((value for value in bucket if value is not None), default=None) for bucket in buckets
    ]
