"""Fits a table to the terminal width.

Empty columns are hidden first, then those of lowest priority. Flexible columns are truncated before
the name is. Hidden columns are listed, so that they are not mistaken for missing values.
"""

from collections.abc import Sequence

from cluster.base.structs import dataclass
from esnode.base.text import UNKNOWN
from esnode.views.text.cluster_text import Painter, Units, cut, plain
from esnode.views.text.tables.columns import ALWAYS, Column
from esnode.views.text.tables.rows import AnyRow
from esnode.views.text.text import COLUMN_GAP, table

_NAME_CHARACTERS_MIN = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class TableStyle:
    """Table display settings."""

    width: int | None = None
    """Terminal width; None means unlimited."""
    units: Units = Units.AUTO
    has_header: bool = True
    paint: Painter = plain


@dataclass(frozen=True, slots=True, kw_only=True)
class Table:
    """A rendered table and the names of its hidden columns."""

    text: str
    hidden_columns: tuple[str, ...] = ()


def with_left_out(table: Table, style: TableStyle) -> str:
    """Return the table with a footer that lists the hidden columns."""
    if not table.hidden_columns or not style.has_header:
        return table.text
    names = ", ".join(name.lower() for name in table.hidden_columns)
    return f"{table.text}\n{cut(f'(no room for {names})', style.width or len(names) + 20)}"


def choose_columns[RowT: AnyRow = AnyRow](
    columns: Sequence[Column[RowT]], names: Sequence[Column[RowT]] | None, *, is_wide: bool
) -> list[Column[RowT]]:
    """Return the requested columns, or the defaults (all of them if `is_wide`)."""
    if names is not None:
        return list(names)
    return [column for column in columns if is_wide or not column.is_wide]


def lay_out[RowT: AnyRow = AnyRow](
    rows: Sequence[RowT],
    columns: Sequence[Column[RowT]],
    style: TableStyle,
    *,
    is_fixed: bool = False,
) -> Table:
    """Render a table. If `is_fixed`, no column is hidden."""
    columns = [
        column
        for column in columns
        if is_fixed
        or not column.is_hidden_if_empty
        or any(column.read(row) is not None for row in rows)
    ]
    cells = {column.name: [column.write(row, style.units) for row in rows] for column in columns}
    widths = fit_columns(columns, cells, style.width, is_fixed=is_fixed)
    visible = [column for column in columns if column.name in widths]
    texts = [
        [cut(cells[column.name][index], widths[column.name]) for column in visible]
        for index in range(len(rows))
    ]
    right = [index for index, column in enumerate(visible) if column.is_right]
    states = [index for index, column in enumerate(visible) if column.name.lower() == "state"]
    paint = dict.fromkeys(states, lambda state: style.paint(state, state))
    text = table([column.name for column in visible], texts, right, paint=paint)
    left_out = tuple(column.name for column in columns if column not in visible)
    return Table(
        text=text if style.has_header else text.partition("\n")[2], hidden_columns=left_out
    )


def fit_columns[RowT: AnyRow = AnyRow](
    columns: Sequence[Column[RowT]],
    cells: dict[str, list[str]],
    width: int | None,
    *,
    is_fixed: bool = False,
) -> dict[str, int]:
    """Return the width of each column that fits, given the cell texts by column name."""
    full_widths = {name: max(map(len, (name, *texts))) for name, texts in cells.items()}
    visible = list(columns)
    if width is not None and not is_fixed:
        visible = _fitting(visible, cells, full_widths, width)
    return _widths(visible, full_widths, width)


def _fitting[RowT: AnyRow = AnyRow](
    columns: list[Column[RowT]],
    cells: dict[str, list[str]],
    full_widths: dict[str, int],
    width: int,
) -> list[Column[RowT]]:
    """Hide columns until the others fit at their minimum widths."""
    visible = list(columns)
    empty = {name for name, texts in cells.items() if all(text == UNKNOWN for text in texts)}
    while _total_width_min(visible, full_widths) > width:
        optional = [column for column in visible if column.keeps < ALWAYS]
        if not optional:
            break  # the name is truncated instead
        visible.remove(min(optional, key=lambda column: (column.name not in empty, column.keeps)))
    return visible


def _total_width_min[RowT: AnyRow = AnyRow](
    columns: Sequence[Column[RowT]], full_widths: dict[str, int]
) -> int:
    return sum(_width_min(column, full_widths) for column in columns) + COLUMN_GAP * (
        len(columns) - 1
    )


def _width_min[RowT: AnyRow = AnyRow](column: Column[RowT], full_widths: dict[str, int]) -> int:
    width = full_widths[column.name]
    return min(width, column.characters_min) if column.is_flexible else width


def _widths[RowT: AnyRow = AnyRow](
    columns: Sequence[Column[RowT]], full_widths: dict[str, int], width: int | None
) -> dict[str, int]:
    """Shrink the flexible columns, and then the first, until the table fits."""
    widths = {column.name: full_widths[column.name] for column in columns}
    if width is None:
        return widths
    for column, width_min in (
        *((column, column.characters_min) for column in columns if column.is_flexible),
        *((column, _NAME_CHARACTERS_MIN) for column in columns[:1]),
    ):
        excess = sum(widths.values()) + COLUMN_GAP * (len(columns) - 1) - width
        if excess > 0:
            current = widths[column.name]
            widths[column.name] = max(min(current, width_min), current - excess)
    return widths
