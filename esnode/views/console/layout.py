"""Divides the screen among a page's panels and draws their frames.

A page is a list of rows, and the panels of a row stand side by side. Widths are in terminal
*cells*, and heights in lines. A row of charts is *optional*: it is shown only if lines are left.
"""

from collections.abc import Sequence
from typing import NamedTuple

from rich.cells import cell_len

from esnode.views.console import theme
from esnode.views.console.panels import Chart, Page, Panel
from esnode.views.console.table import Table
from esnode.views.console.theme import Line, fit, span
from esnode.views.text.cluster_text import cut

_BORDER_LINES = 2
_BORDER_CELLS = 4
_PANEL_CELLS_MIN = 56
_CHART_CELLS_MIN = 22
_OPTIONAL_LINES_MIN = 6


class Placement(NamedTuple):
    """A panel's rectangle on the page, including its frame."""

    panel: Panel
    x: int
    y: int
    width: int
    height: int


def arrange(page: Page, width: int, height: int) -> list[Placement]:
    """Place the panels. The page is taller than `height` only if their minimum heights are."""
    rows = [part for row in page if row for part in _wrapped(row, width)]
    bounds = [_bounds(row, width // len(row) - _BORDER_CELLS) for row in rows]
    heights = _share(bounds, height)
    if tables := [index for index, row in enumerate(rows) if isinstance(row[0], Table)]:
        heights[tables[-1]] += max(0, height - sum(heights))  # fill the screen
    placements = []
    y = 0
    for row, lines in zip(rows, heights, strict=True):
        for index, panel in enumerate(row if lines else ()):
            left = index * width // len(row)
            right = (index + 1) * width // len(row)
            placements.append(Placement(panel, left, y, right - left, lines))
        y += lines
    return placements


def _wrapped(row: Sequence[Panel], width: int) -> list[Sequence[Panel]]:
    """Split a row into as many rows as its panels need at this width."""
    cells_min = _CHART_CELLS_MIN if isinstance(row[0], Chart) else _PANEL_CELLS_MIN
    count = max(1, width // cells_min)
    return [row[start : start + count] for start in range(0, len(row), count)]


def _bounds(row: Sequence[Panel], width: int) -> tuple[int, int]:
    """Return a row's minimum and preferred height. The minimum of an optional row is 0."""
    heights = [panel.heights(width) for panel in row]
    minimum = max(minimum for minimum, _ in heights)
    preferred = max(preferred for _, preferred in heights)
    return (minimum + _BORDER_LINES if minimum else 0), preferred + _BORDER_LINES


def _share(bounds: list[tuple[int, int]], height: int) -> list[int]:
    """Grow the required rows evenly, then give the remaining lines to optional rows."""
    heights = [minimum for minimum, _ in bounds]

    def grow() -> None:
        for _ in range(height - sum(heights)):
            if short := [
                index
                for index, (_, preferred) in enumerate(bounds)
                if 0 < heights[index] < preferred
            ]:
                heights[min(short, key=heights.__getitem__)] += 1

    grow()
    for index, lines in enumerate(heights):
        if not lines and sum(heights) + _OPTIONAL_LINES_MIN <= height:
            heights[index] = _OPTIONAL_LINES_MIN
    grow()
    return heights


def draw_page(placements: Sequence[Placement], focus: Panel | None) -> list[Line]:
    """Draw all panels."""
    lines: list[Line] = [[] for _ in range(max(place.y + place.height for place in placements))]
    for place in placements:
        for y, line in enumerate(_framed(place, is_focused=place.panel is focus), place.y):
            lines[y] += line
    return lines


def _framed(place: Placement, *, is_focused: bool) -> list[Line]:
    panel = place.panel
    width = place.width - _BORDER_CELLS
    height = place.height - _BORDER_LINES
    style = theme.ACCENT if is_focused else theme.FAINT
    glyphs = "┏┓┗┛━┃" if is_focused else "╭╮╰╯─│"
    top_corners = glyphs[:2]
    bottom_corners = glyphs[2:4]
    horizontal = glyphs[4]
    vertical = glyphs[5]

    def edge(corners: str, title: str, note: str) -> Line:
        title = title and f" {cut(title, width - 2)} "
        free_width = width - cell_len(title) - 2
        note = cut(note, free_width) if free_width >= min(len(note), 12) else ""
        note = note and f" {note} "
        rule = span(horizontal * (width - cell_len(title + note)), style)
        middle = fit([span(title, theme.TITLE), rule, span(note, theme.MUTED)], width)
        return [span(corners[0] + horizontal, style), *middle, span(horizontal + corners[1], style)]

    blank_lines: list[Line] = [[]] * height
    content = [*panel.draw(width, height, is_focused=is_focused), *blank_lines][:height]
    left = span(f"{vertical} ", style)
    right = span(f" {vertical}", style)
    return [
        edge(top_corners, panel.title, panel.caption),
        *([left, *fit(line, width), right] for line in content),
        edge(bottom_corners, "", panel.position(height) if isinstance(panel, Table) else ""),
    ]
