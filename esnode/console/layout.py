"""Divides the screen among a page's panels and draws their frames."""

from collections.abc import Sequence
from typing import NamedTuple

from rich.cells import cell_len

from esnode.console import theme
from esnode.console.panels import Chart, Page, Panel
from esnode.console.table import Table
from esnode.console.theme import Line, fit, span
from esnode.display.cluster_text import cut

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
    if tables := [at for at, row in enumerate(rows) if isinstance(row[0], Table)]:
        heights[tables[-1]] += max(0, height - sum(heights))  # fill the screen
    placements = []
    y = 0
    for row, lines in zip(rows, heights, strict=True):
        for at, panel in enumerate(row if lines else ()):
            left = at * width // len(row)
            right = (at + 1) * width // len(row)
            placements.append(Placement(panel, left, y, right - left, lines))
        y += lines
    return placements


def _wrapped(row: Sequence[Panel], width: int) -> list[Sequence[Panel]]:
    count = max(1, width // (_CHART_CELLS_MIN if isinstance(row[0], Chart) else _PANEL_CELLS_MIN))
    return [row[at : at + count] for at in range(0, len(row), count)]


def _bounds(row: Sequence[Panel], width: int) -> tuple[int, int]:
    least, most = map(max, zip(*(panel.heights(width) for panel in row), strict=True))
    return least and least + _BORDER_LINES, most + _BORDER_LINES


def _share(bounds: list[tuple[int, int]], height: int) -> list[int]:
    """Grow the required rows evenly, then give the remaining lines to optional rows."""
    heights = [least for least, _ in bounds]

    def grow() -> None:
        for _ in range(height - sum(heights)):
            if short := [at for at, (_, most) in enumerate(bounds) if 0 < heights[at] < most]:
                heights[min(short, key=heights.__getitem__)] += 1

    grow()
    for at, lines in enumerate(heights):
        if not lines and sum(heights) + _OPTIONAL_LINES_MIN <= height:
            heights[at] = _OPTIONAL_LINES_MIN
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
    style, glyphs = (theme.ACCENT, "┏┓┗┛━┃") if is_focused else (theme.FAINT, "╭╮╰╯─│")

    def edge(corners: str, title: str, note: str) -> Line:
        title = title and f" {cut(title, width - 2)} "
        free_width = width - cell_len(title) - 2
        note = cut(note, free_width) if free_width >= min(len(note), 12) else ""
        note = note and f" {note} "
        rule = span(glyphs[4] * (width - cell_len(title + note)), style)
        middle = fit([span(title, theme.TITLE), rule, span(note, theme.MUTED)], width)
        return [span(corners[0] + glyphs[4], style), *middle, span(glyphs[4] + corners[1], style)]

    content = [*panel.draw(width, height, is_focused=is_focused), *[[]] * height][:height]
    left = span(f"{glyphs[5]} ", style)
    right = span(f" {glyphs[5]}", style)
    return [
        edge(glyphs[:2], panel.title, panel.caption),
        *([left, *fit(line, width), right] for line in content),
        edge(glyphs[2:4], "", panel.position(height) if isinstance(panel, Table) else ""),
    ]
