"""Tables, wrapping and escaping for a terminal.

Text may come from other users or nodes, so control characters are replaced before printing.
"""

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import cast

import click

COLUMN_GAP = 2


def table(
    header: Sequence[str],
    rows: Sequence[Sequence[str]],
    right: Sequence[int] = (),
    widest: Mapping[int, int] | None = None,
    paint: Mapping[int, Callable[[str], str]] | None = None,
) -> str:
    """Render aligned columns; those in `right` are right-aligned.

    A cell longer than its column's entry in `widest` overflows instead of widening the column.
    `paint` colours the cells of some columns.
    """
    rows = [[one_line(cell) for cell in row] for row in rows]

    widths = []
    for index, name in enumerate(header):
        width_max = (widest or {}).get(index, sys.maxsize)
        widths.append(
            max(len(name), *(len(row[index]) for row in rows if len(row[index]) <= width_max), 0)
        )

    # Paint after measuring, because colour codes take no width.
    rows = [[(paint or {}).get(index, str)(cell) for index, cell in enumerate(row)] for row in rows]
    return "\n".join(table_row(row, widths, right) for row in (header, *rows))


def table_row(cells: Sequence[str], widths: Sequence[int], right: Sequence[int] = ()) -> str:
    """Pad and join the cells of one table row. Colour codes take no width."""
    padded = []
    for i, (cell, width) in enumerate(zip(cells, widths, strict=True)):
        padding = " " * (width - len(click.unstyle(cell)))
        padded.append(padding + cell if i in right else cell + padding)
    return (" " * COLUMN_GAP).join(padded).rstrip()


def labelled(rows: Sequence[tuple[str, str]]) -> str:
    """Render pairs of label and value with the values aligned."""
    width = max(len(label) for label, _ in rows)
    return "\n".join(table_row(row, (width, 0)) for row in rows)


def wrapped(text: str, width: int, indent: int = 4) -> str:
    """Word-wrap text to `width`, not counting colour codes."""
    return "\n".join(part for line in text.split("\n") for part in _wrap_line(line, width, indent))


def _wrap_line(line: str, width: int, indent: int) -> Iterator[str]:
    if len(click.unstyle(line)) <= width:
        yield line
        return
    words = line.lstrip(" ").split(" ")
    part = " " * (len(line) - len(line.lstrip(" "))) + words[0]
    for word in words[1:]:
        if len(click.unstyle(f"{part} {word}")) <= width:
            part = f"{part} {word}"
        else:
            yield part.rstrip()
            part = " " * indent + word
    yield part


def at_width(text: str, width: int | None, indent: int = 4) -> str:
    """Wrap text to `width` (at least 40); None disables wrapping."""
    return text if width is None else wrapped(text, max(40, width), indent)


def printable(text: str) -> str:
    """Replace control characters, except newlines, with ``?``."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() or char == "\n" else "?" for char in text)


def one_line(text: str) -> str:
    """Replace control characters, including newlines, with ``?``."""
    return printable(text).replace("\n", "?")


def sanitize_document[Document](document: Document) -> Document:
    """Apply `one_line` to every string of a JSON document."""
    return cast("Document", _sanitized(document))


def _sanitized(value: object) -> object:
    if isinstance(value, str):
        return one_line(value)
    if isinstance(value, Mapping):
        return {_sanitized(name): _sanitized(child) for name, child in value.items()}
    if isinstance(value, list | tuple):
        return [_sanitized(item) for item in value]
    return value
