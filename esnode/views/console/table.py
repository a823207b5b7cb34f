"""The table panel. Only visible rows are formatted, so drawing costs the same at any length."""

import re
import textwrap
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field

from rich.segment import Segment

from esnode.base.text import UNKNOWN
from esnode.views.console import theme
from esnode.views.console.graphics import Graphic
from esnode.views.console.intents import RowKey
from esnode.views.console.panels import Panel, PanelState, paragraph
from esnode.views.console.theme import Line, fit, span
from esnode.views.text.cluster_text import Units
from esnode.views.text.tables.columns import Column
from esnode.views.text.tables.filter import (
    BadExpression,
    Condition,
    SortOrder,
    parse_filter,
    sort_rows,
)
from esnode.views.text.tables.rows import AnyRow
from esnode.views.text.tables.table import fit_columns
from esnode.views.text.text import COLUMN_GAP

_GUTTER = 3
"""The cells to the left of the first column, for the selection arrow and the severity mark."""
_GRAPHIC_CELLS_MIN = 14
"""The narrowest width at which a graphic, such as a bar, is drawn."""
_ROWS_MIN = 4
_WRAPPED_LINES_MAX = 6
_TALL_LINES = 24
"""A table of this height wraps long cells even if it then has to scroll."""
_COMPARISON = re.compile(r"\s*(?:not\s+)?([A-Za-z%]+)\s*(?:!=|[=<>~])")
"""The start of a filter expression such as `not state=ok`. The group is the column's name."""


@dataclass(eq=False)
class Table[RowT: AnyRow = AnyRow](Panel):
    """Rows that can be selected, filtered and sorted.

    A screen creates its tables anew on every refresh. `attach` then applies the user's filter,
    order and selection, which last in the `PanelState`. `draw` takes the rows around the cursor,
    fits the columns to the width (`_fit`), wraps long cells (`_wrap`), and gives the remaining
    width to the graphics.
    """

    columns: Sequence[Column[RowT]]
    rows: Sequence[RowT]
    _: KW_ONLY
    empty: str = "None."
    """The message of a table without rows."""
    notes: Sequence[tuple[str, str]] = ()
    """(text, level) of messages below the rows."""
    identity: str | Callable[[RowT], Hashable] = "id"
    """The field, or a function of the row, that keeps a row selected when the order changes."""
    level: Callable[[RowT], str] = lambda row: theme.level_of(row.get("state"))
    """Returns a row's severity, which sets its colour and its mark."""
    graphics: Mapping[str, Callable[[RowT], Graphic]] = field(default_factory=dict)
    """Columns that share the remaining width, by heading."""
    needs_graphics: bool = False
    """Hide columns to make room for a graphic."""
    keys: Sequence[RowKey[RowT]] = ()
    follows: bool = False
    """Keep the last row selected as rows are added, until the user moves up."""
    footnote: Callable[[RowT], str | None] | None = None
    """Text below a row's last cell. Rows of such a table are always wrapped."""
    _line_rows: list[int] = field(init=False, default_factory=list)
    """The index of the row on each line that was drawn."""
    _widths: dict[str, int] = field(init=False, default_factory=dict)
    """The widths of the columns that fit, by name."""

    def attach(self, state: PanelState) -> None:
        """Apply the filter and the order, and find the selected row again."""
        self.state = state
        # The cached cells belong to one list of rows.
        if state.source is not self.rows:
            state.source = self.rows
            state.cache = {}
        if state.filter:
            try:
                self.rows = list(filter(self._condition(state.filter), self.rows))
                self.empty = "No row matches the filter. Esc clears it."
            except BadExpression as error:
                self.notes = [(str(error).replace("--filter", "Invalid filter"), "warning")]
        if column := next((column for column in self.columns if column.name == state.sort), None):
            order = SortOrder(column=column, is_descending=state.is_descending)
            self.rows = sort_rows(self.rows, order)

        # The cursor stays on the selected row. Without one, a table that follows shows its end.
        if state.selected_id is not None:
            ids = [self._identity_of(row) for row in self.rows]
            if state.selected_id in ids:
                state.cursor = ids.index(state.selected_id)
        elif self.follows:
            state.cursor = len(self.rows)
        state.cursor = max(0, min(state.cursor, len(self.rows) - 1))

    def _identity_of(self, row: RowT) -> object:
        return row.get(self.identity) if isinstance(self.identity, str) else self.identity(row)

    def _cached[T](self, key: Hashable, derive: Callable[[RowT], T]) -> Callable[[RowT], T]:
        """Return `derive` with a cache per row, which lasts until a refresh replaces the rows."""
        cache: dict[int, T] = self.state.cache.setdefault(key, {})
        return lambda row: cache.get(id(row)) or cache.setdefault(id(row), derive(row))

    def _condition(self, text: str) -> Condition[RowT]:
        """Compile an expression that begins with a column's name, or else a search for text."""
        match = _COMPARISON.match(text)
        if match and any(column.name == match[1].upper() for column in self.columns):
            return parse_filter(text, self.columns)
        pattern = text.removeprefix("!").lower()
        is_inverted = text.startswith("!")
        first, *others = self.columns
        reads = [column.read for column in others if column.measure is None and not column.is_wide]

        name = self._cached("name", lambda row: first.write(row, Units.AUTO).lower())
        rest = self._cached(
            "text", lambda row: "\n".join([str(read(row) or "") for read in reads]).lower()
        )
        return lambda row: (pattern in name(row) or pattern in rest(row)) != is_inverted

    @property
    def selected(self) -> RowT | None:
        """The row under the cursor."""
        return self.rows[self.state.cursor] if self.rows else None

    def move(self, lines: int) -> bool:
        """Move the selection by `lines` rows, and return whether it changed."""
        before = self.state.cursor
        last = len(self.rows) - 1
        self.state.cursor = max(0, min(before + lines, last))
        row = None if self.follows and self.state.cursor == last else self.selected
        self.state.selected_id = None if row is None else self._identity_of(row)
        return self.state.cursor != before

    def sort_by(self, name: str) -> None:
        """Sort by a column, numbers highest first; the same column again reverses the order."""
        state = self.state
        is_number = any(column.name == name and column.is_right for column in self.columns)
        state.is_descending = not state.is_descending if name == state.sort else is_number
        state.sort = name
        state.cursor = 0
        state.selected_id = None

    def sort_next(self) -> None:
        """Sort by the next visible column; after the last, restore the original order."""
        names = ["", *self._widths]
        index = names.index(self.state.sort) if self.state.sort in names else 0
        self.sort_by(names[(index + 1) % len(names)])

    def click(self, x: int, y: int) -> None:
        """Select the row, or sort by the heading, at a position in the content."""
        if y > 0 and self._line_rows:
            self.move(self._line_rows[min(y, len(self._line_rows)) - 1] - self.state.cursor)
        elif y == 0:
            for name, width in self._widths.items():
                x -= width + COLUMN_GAP
                if x < _GUTTER:
                    self.sort_by(name)
                    break

    def _note_lines(self, width: int) -> list[Line]:
        notes = self.notes if self.rows or self.notes else [(self.empty, "info")]
        return [line for text, level in notes for line in paragraph(text, width, level)]

    def heights(self, width: int) -> tuple[int, int]:
        """At least a few rows, and preferably all."""
        fixed = len(self._note_lines(width)) + bool(self.rows)
        lines = len(self.rows)
        if 0 < lines <= _TALL_LINES:
            cells = self._fit(self.rows, self._text_width(width))
            lines = sum(len(self._wrap(row, _WRAPPED_LINES_MAX)) for row in cells)
            lines += sum(len(self._footnote_lines(row, width)) for row in self.rows)
        return max(1, fixed + min(_ROWS_MIN, len(self.rows))), max(1, fixed + lines)

    def _text_width(self, width: int) -> int:
        graphic_cells = _GRAPHIC_CELLS_MIN if self.needs_graphics else 0
        return width - _GUTTER - graphic_cells

    def _wrap(self, cells: dict[str, str], lines_max: int) -> list[dict[str, str]]:
        """Split a row into lines by wrapping its last flexible cell."""
        names = [
            column.name
            for column in self.columns
            if column.is_flexible and column.name in self._widths
        ]
        if not names or lines_max == 1 or len(cells[names[-1]]) <= self._widths[names[-1]]:
            return [cells]
        name = names[-1]
        parts = textwrap.wrap(cells[name], self._widths[name], break_on_hyphens=False) or [""]
        if len(parts) > lines_max:
            parts[lines_max - 1 :] = [" ".join(parts[lines_max - 1 :])]
        blank = dict.fromkeys(cells, "")
        return [cells | {name: parts[0]}, *(blank | {name: part} for part in parts[1:])]

    def _lines_per_row(self, cells: list[dict[str, str]], height: int) -> int:
        """Return the most lines that a row may wrap to, such that all rows still fit if
        possible.
        """
        if self.footnote:
            return _WRAPPED_LINES_MAX
        least = 3 if height >= _TALL_LINES else 1
        if len(self.rows) >= height:
            return least
        counts = [len(self._wrap(row, _WRAPPED_LINES_MAX)) for row in cells]
        for lines_max in range(_WRAPPED_LINES_MAX, least, -1):
            if sum(min(lines_max, count) for count in counts) <= height:
                return lines_max
        return least

    def draw(self, width: int, height: int, *, is_focused: bool) -> list[Line]:
        """Draw the heading, the rows around the cursor, and the notes."""
        notes = self._note_lines(width)
        state = self.state
        if not self.rows:
            return notes
        free_rows = max(1, height - 1 - len(notes))
        # Scroll only as far as needed to keep the cursor visible.
        state.offset = max(0, state.cursor - free_rows + 1, min(state.offset, state.cursor))
        if not state.is_wrapped:
            state.offset = min(state.offset, max(0, len(self.rows) - free_rows))
        rows = self.rows[state.offset : state.offset + free_rows]
        cells = self._fit(rows, self._text_width(width))
        spare = width - _GUTTER - sum(self._widths.values()) - COLUMN_GAP * (len(self._widths) - 1)
        graphics = list(self.graphics)[: max(0, spare // _GRAPHIC_CELLS_MIN)]
        size = max(1, spare // max(1, len(graphics)) - COLUMN_GAP)
        positions = {id(row): index for index, row in enumerate(rows)}
        lines_max = self._lines_per_row(cells, free_rows)

        def draw_row(row: RowT, is_selected: bool = False) -> list[Line]:
            first, *rest = self._wrap(cells[positions[id(row)]], lines_max)
            line = self._row(row, first, is_selected)
            for name in graphics:
                line += [span(" " * COLUMN_GAP), *fit(self.graphics[name](row)(size), size)]
            more = [[span(" " * _GUTTER), *self._row(row, part, False)[1:]] for part in rest]
            lines = (line, *more, *self._footnote_lines(row, width))
            return [list(Segment.simplify(fit(line, width))) for line in lines]

        # A block is the lines of one row.
        layout_key = (width, lines_max, *self._widths.items())
        blocks = list(map(self._cached(layout_key, draw_row), rows))
        selected = state.cursor - state.offset
        if is_focused:
            blocks[selected] = list(map(theme.highlighted, draw_row(rows[selected], True)))
        state.is_wrapped = any(len(block) > 1 for block in blocks)
        # Wrapped rows above the cursor may push it out of view.
        while selected and sum(map(len, blocks[: selected + 1])) > free_rows:
            blocks = blocks[1:]
            selected -= 1
            state.offset += 1
        self._line_rows = [index for index, block in enumerate(blocks, state.offset) for _ in block]
        lines = [line for block in blocks for line in block]
        return [self._heading(graphics, size), *lines[:free_rows], *notes]

    def _footnote_lines(self, row: RowT, width: int) -> list[Line]:
        indent = _GUTTER + sum(cells + COLUMN_GAP for cells in list(self._widths.values())[:-1])
        text = self.footnote(row) if self.footnote else None
        parts = textwrap.wrap(text or "", max(8, width - indent), break_on_hyphens=False)
        return [[span(" " * indent + part)] for part in parts]

    def _fit(self, rows: Sequence[RowT], width: int) -> list[dict[str, str]]:
        """Choose the column widths, and return each row's cells of the columns that fit."""
        columns = [column for column in self.columns if not column.is_wide]
        write = self._cached(
            "cells", lambda row: [column.write(row, Units.AUTO) for column in columns]
        )
        written = list(map(write, rows))
        cells = {
            column.name: [row[index] for row in written] for index, column in enumerate(columns)
        }
        # Widths follow the widest text seen so far, so that columns do not jump while scrolling.
        widest = self.state.widest
        for name, texts in cells.items():
            known = (text for text in (widest.get(name, UNKNOWN), *texts) if text != UNKNOWN)
            widest[name] = max(known, key=len, default=UNKNOWN)
        self._widths = fit_columns(columns, {name: [widest[name]] for name in cells}, width)
        return [{name: cells[name][index] for name in self._widths} for index in range(len(rows))]

    def _heading(self, graphics: Sequence[str], size: int) -> Line:
        names = [
            (column.name.rjust if column.is_right else column.name.ljust)(self._widths[column.name])
            for column in self.columns
            if column.name in self._widths
        ]
        names += [name[:size].ljust(size) for name in graphics]
        return [span(" ")] + [
            span(f"  {name}", theme.TITLE if name.strip() == self.state.sort else theme.MUTED)
            for name in names
        ]

    def _row(self, row: RowT, cells: dict[str, str], is_selected: bool) -> Line:
        level = self.level(row)
        color = theme.LEVELS.get(level, theme.TEXT)
        line = [span(("▶" if is_selected else " ") + theme.MARKS.get(level, "").ljust(2), color)]
        gap = ""
        for column in self.columns:
            if column.name in cells:
                width = self._widths[column.name]
                text = cells[column.name].rjust(width) if column.is_right else cells[column.name]
                style = color if level in theme.MARKS or column.name == "STATE" else theme.TEXT
                line += fit([span((gap + text).ljust(len(gap) + width), style)], len(gap) + width)
                gap = " " * COLUMN_GAP
        return line

    def position(self, height: int) -> str:
        """Describe the filter, the order and, if rows are hidden, the cursor's position."""
        state = self.state
        parts = []
        if state.filter:
            parts.append(f"/{state.filter}")
        if state.sort:
            parts.append(f"{state.sort} {'▼' if state.is_descending else '▲'}")
        if max(len(self.rows), len(self._line_rows)) >= height or state.offset:
            parts.append(f"{state.cursor + 1}/{len(self.rows)}")
        return "  ".join(parts)
