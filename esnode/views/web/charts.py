"""Line charts over time. pygal draws them, and the style sheet colours them for both themes."""

import math
import re
from collections.abc import Callable, Sequence
from typing import NamedTuple

import pygal
from markupsafe import Markup

from esnode.views.text.html_page import stepped, time_labels
from esnode.views.web.local_time import LocalClock
from esnode.views.web.trends import Point, Stored, split_estimates

_WIDTH = 640
_HEIGHT = 250
_Y_LABELS_MAX = 5
_X_LABELS_COUNT = 4.5
_SECONDS_MIN = 2.0
_TRAILING_ZEROS = re.compile(r"(?:(\.\d*[1-9])|\.)0+(?!\d)")
"""Matches the zeros to drop from an axis label: 2.50 becomes 2.5, and 3.0 becomes 3."""


class Line(NamedTuple):
    """One series of a chart."""

    label: str
    style: str
    """A class of the style sheet, which sets a colour and a dash pattern."""
    points: Sequence[Point]
    is_bound: bool = False
    """A budget or cap holds its value until it changes."""


class Chart(NamedTuple):
    """A chart with its legend."""

    title: str
    svg: Markup
    """Empty until there are two readings."""
    legend: list[tuple[str, str, str]]
    """The label, the style and the latest value of each line."""
    note: str


def draw_lines(points: Sequence[Point], estimated: Stored, *, is_estimated_now: bool) -> list[Line]:
    """Return the lines of a draw, with its estimated parts in a style of their own."""
    measured, estimates = split_estimates(points, estimated, is_estimated_now=is_estimated_now)
    if not is_estimated_now:  # the legend shows the last point, which is no estimate
        estimates.append((points[-1][0], None))
    return [Line("Draw", "draw", measured), Line("Estimated draw", "estimate", estimates)]


def time_chart(
    title: str,
    lines: Sequence[Line],
    format_value: Callable[[float | None], str],
    note: str,
    clock: LocalClock,
    *,
    top: float = 0.0,
    unit: int = 1,
) -> Chart:
    """Chart the lines that have a value, from zero up to at least `top`.

    The vertical axis has round multiples of `unit`.
    """
    note = f"{note} Times in {clock.name}."
    lines = [line for line in lines if any(value is not None for _, value in line.points)]
    # The legend shows each line's latest value.
    legend = [(line.label, line.style, format_value(line.points[-1][1])) for line in lines]
    times = [at for line in lines for at, _ in line.points]
    if not times or max(times) - min(times) < _SECONDS_MIN:
        return Chart(title, Markup(), legend, note)
    values = [value for line in lines for _, value in line.points if value is not None]
    ticks = [unit * tick for tick in _ticks(max(top, *values) / unit)]
    chart = pygal.XY(
        width=_WIDTH,
        height=_HEIGHT,
        css=[],
        js=[],
        style=pygal.style.Style(label_font_size=14, major_label_font_size=14),
        margin=8,
        margin_right=16,
        show_legend=False,
        show_dots=False,
        allow_interruptions=True,
        truncate_label=-1,
        range=(0, ticks[-1]),
        xrange=(min(times), max(times)),
        x_labels=time_labels(min(times), max(times) - min(times), _X_LABELS_COUNT, clock.zone),
        y_labels=[
            {"value": tick, "label": _TRAILING_ZEROS.sub(r"\1", format_value(tick))}
            for tick in ticks
        ],
    )
    for points in drawn_points(lines):
        chart.add("", list(points))  # no label reaches pygal: the page has its own legend
    return Chart(title, _inline_svg(chart, lines), legend, note)


def drawn_points(lines: Sequence[Line]) -> list[Sequence[Point]]:
    """Give all lines one shape. A sloped draw would cross a bound just before that steps up."""
    has_bound = any(line.is_bound for line in lines)
    return [stepped(line.points) if has_bound else line.points for line in lines]


def _ticks(highest: float) -> list[float]:
    """Return round values from zero to at least `highest`."""
    rough_step = (highest or 1.0) / _Y_LABELS_MAX
    power = 10.0 ** math.floor(math.log10(rough_step))
    step = next(power * factor for factor in (1, 2, 2.5, 5, 10) if power * factor >= rough_step)
    return [step * count for count in range(math.ceil((highest or 1.0) / step) + 1)]


def _inline_svg(chart: pygal.XY, lines: Sequence[Line]) -> Markup:
    """Keep only the drawing: pygal's style and script elements would violate the policy."""
    root = chart.render_tree()
    root.attrib = {"viewBox": f"0 0 {_WIDTH} {_HEIGHT}", "class": "plot", "aria-hidden": "true"}
    for parent in root.iter():
        for child in list(parent):
            is_drawing = child.tag in ("g", "path", "text") and "style" not in child.attrib
            if not is_drawing:
                parent.remove(child)
        for name in parent.get("class", "").split():
            if name.startswith("serie-"):
                parent.set("class", f"series {lines[int(name.removeprefix('serie-'))].style}")
    return Markup(pygal.etree.etree.tostring(root, encoding="unicode"))
