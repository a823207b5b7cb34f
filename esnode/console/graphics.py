"""Bars, gauges and charts. An unknown value is left blank, never drawn as zero."""

from collections.abc import Callable, Sequence

from rich.style import Style

from esnode.console.theme import ACCENT, FAINT, GREEN, LEVELS, MUTED, STRONG, Line, marked, span
from esnode.display.text import UNKNOWN

Graphic = Callable[[int], Line]
"""Draws itself at a given width."""
_BLOCKS = " ▁▂▃▄▅▆▇█"
_CAPTION_CELLS = 21


def bar(
    value: float | None, cap: float | None, scale: float | None, style: Style = GREEN
) -> Graphic:
    """A bar that is solid up to `value`, hollow up to `cap` and dotted up to `scale`."""

    def draw(width: int) -> Line:
        if value is None or not scale:
            return [span(UNKNOWN, MUTED)]
        solid, limit = (max(0, min(width, round(width * x / scale))) for x in (value, cap or 0))
        return [
            span("■" * solid, style),
            span("□" * (limit - solid), style),
            span("·" * (width - max(solid, limit)), FAINT),
        ]

    return draw


def gauge(value: float | None, scale: float | None, text: str, *, warns: bool = True) -> Graphic:
    """A bar with a caption. If it `warns`, it is amber above 70% and red above 80%."""
    ratio = value / scale if warns and value and scale else 0.0
    level = "critical" if ratio > 0.8 else "warning" if ratio > 0.7 else "ok"
    caption = span(text, STRONG) if level == "ok" else marked(text, level)
    if value is None or not scale:
        return lambda _: [span(UNKNOWN if value is None else text)]
    draw = bar(value, None, scale, LEVELS[level] if warns else ACCENT)
    return lambda width: [*draw(max(4, width - _CAPTION_CELLS)), span(" "), caption]


def area(values: Sequence[float | None], top: float, width: int, height: int) -> list[str]:
    """Chart the latest values on a scale from 0 to `top`. Zero is a thin line."""
    eighths = [
        0 if value is None else max(1, round(8 * height * value / (top or 1)))
        for value in values[-width:]
    ]
    return [
        "".join(_BLOCKS[max(0, min(8, level - 8 * row))] for level in eighths).rjust(width)
        for row in reversed(range(height))
    ]


def sparkline(values: Sequence[float | None], top: float | None) -> Graphic:
    """A chart of one line."""
    scale = top or max(filter(None, values), default=1)
    return lambda width: [span(area(values, scale, width, 1)[0], ACCENT)]


def resampled(values: Sequence[float | None], width: int) -> list[float | None]:
    """Stretch or shrink a series to `width` points, keeping peaks and gaps."""
    bounds = ((i * len(values) // width, (i + 1) * len(values) // width) for i in range(width))
    buckets = (values[start : max(end, start + 1)] for start, end in bounds)
    return [max((x for x in bucket if x is not None), default=None) for bucket in buckets]
