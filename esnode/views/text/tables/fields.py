"""Builds table columns from the fields of JSON documents.

Each function takes a column's heading and the field to show. Further options go to `Column`, such
as `keeps`, the column's priority on a narrow screen.
"""

from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Any

from cluster.base.structs import replace
from esnode.base.clock import unix_seconds
from esnode.base.text import UNKNOWN, number, short_duration, size
from esnode.views.text.cluster_text import cell_text, figure, find
from esnode.views.text.power.draw import draw_mark
from esnode.views.text.tables import measures
from esnode.views.text.tables.columns import Column, Row
from esnode.views.text.tables.rows import AnyRow

type Field[RowT: AnyRow] = str | Callable[[RowT], Any]
"""A dotted path into a row, or a function of the row."""


def _reader[RowT: AnyRow = AnyRow](field: Field[RowT]) -> Callable[[RowT], Any]:
    if not isinstance(field, str):
        return field
    path = field.split(".")
    return lambda row: find(row, *path)


def text[RowT: AnyRow = AnyRow](name: str, field: Field[RowT], **options: Any) -> Column[RowT]:
    """A text column."""
    read = _reader(field)
    return Column(
        name=name,
        write=lambda row, _: cell_text(read(row)),
        read=lambda row: None if (value := read(row)) in (None, "") else str(value),
        **options,
    )


def numeric[RowT: AnyRow = AnyRow](
    name: str,
    field: Field[RowT],
    write: Callable[[float], str] = number,
    *,
    scale: float = 1.0,
    measure: measures.Measure = measures.NUMBER,
    **options: Any,
) -> Column[RowT]:
    """A right-aligned column that sorts and filters by the field's value times `scale`."""
    raw = _reader(field)

    def read(row: RowT) -> float | None:
        value = figure(raw(row))
        return None if value is None else value * scale

    return Column(
        name=name,
        write=lambda row, _: UNKNOWN if (value := read(row)) is None else write(value),
        read=read,
        is_right=True,
        measure=measure,
        **options,
    )


def seconds_since(moment: object) -> float | None:
    """Return the age of a Unix time or an ISO 8601 timestamp."""
    if isinstance(moment, str):
        moment = datetime.fromisoformat(moment).timestamp()
    timestamp = figure(moment)
    return None if timestamp is None else max(0.0, unix_seconds() - timestamp)


def age[RowT: AnyRow = AnyRow](name: str, field: Field[RowT], **options: Any) -> Column[RowT]:
    """A column of the time since a timestamp."""
    read = _reader(field)
    return seconds(name, lambda row: seconds_since(read(row)), **options)


def byte_rate(value: float | None) -> str:
    """Format bytes per second."""
    return UNKNOWN if value is None else f"{size(value)}/s"


def gpu_model(row: Row) -> str:
    """Return a GPU's product name without the vendor."""
    return str(row.get("name") or "").removeprefix("NVIDIA ")


def gpu_memory(**options: Any) -> Column:
    """The column of a GPU's used and total memory, in GiB."""
    used = numeric("MEMORY", "memory_used_bytes", scale=2**-30)
    total = numeric("MEMORY", "memory_total_bytes", scale=2**-30)
    return Column(
        name="MEMORY",
        write=lambda row, _: f"{number(used.read(row), '', 1)}/{number(total.read(row), 'GiB')}",
        read=used.read,
        is_right=True,
        measure=measures.NUMBER,
        **options,
    )


# Variants of `text` and `numeric`. A `prose` column is text that may be truncated.
prose = partial(text, is_flexible=True, characters_min=14)
watts = partial(numeric, write=partial(number, unit=" W"), measure=measures.WATTS)
percent = partial(numeric, write=partial(number, unit="%"), measure=measures.PERCENT)
ratio = partial(percent, scale=100)
celsius = partial(numeric, write=partial(number, unit="°C"), measure=measures.CELSIUS)
seconds = partial(numeric, write=short_duration, measure=measures.SECONDS)
milliseconds = partial(numeric, write=partial(number, unit=" ms", digits=1), scale=1000)
byte_size = partial(numeric, write=size)


def draw_column() -> Column[Any]:
    """The column of a node's or domain's `draw_watts`, with the mark of an estimate."""
    plain: Column[Any] = watts("DRAW", "draw_watts")
    return replace(plain, write=lambda row, units: draw_mark(row) + plain.write(row, units))
