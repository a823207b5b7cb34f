"""Reads typed rows from a CSV file, plain or gzip."""

import csv
import gzip
import io
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from esnode.base.inputs.documents import decode_text
from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.limits import check_size

TABLE_BYTES_MAX = 64 << 20
_UNKNOWN = ("", "nan", "na", "n/a", "[n/a]", "[not supported]")
"""How spreadsheets, pandas, R and nvidia-smi write a missing number."""


def read_table[Row: msgspec.Struct](path: Path, kind: type[Row]) -> list[Row]:
    """Return at least one row, ignoring columns that `kind` lacks. Raises `BadDocument`."""
    return parse_table(path, lambda lines: _convert(lines, kind))


def parse_table[Parsed](path: Path, parse: Callable[[Iterator[list[str]]], Parsed]) -> Parsed:
    """Pass the cells of each non-empty line to `parse`, and add the line number to its errors."""
    text = _read_text(path)
    # The delimiter is the candidate that occurs most often in the first line.
    delimiter = max(",;\t", key=text.lstrip().partition("\n")[0].count)
    reader = csv.reader(io.StringIO(text), delimiter=delimiter, skipinitialspace=True)
    lines = ([cell.strip() for cell in line] for line in reader)
    try:
        return parse(filter(any, lines))
    except (csv.Error, msgspec.ValidationError, BadDocument) as error:
        cause = str(error).replace(" - at `$.", " in column `")
        raise BadDocument(f"line {reader.line_num or 1}: {cause}") from None


def _convert[Row: msgspec.Struct](lines: Iterator[list[str]], kind: type[Row]) -> list[Row]:
    """Convert a header and its rows to `kind`. Raises `BadDocument` if the columns do not match."""
    header = [name.lower().replace(" ", "_") for name in next(lines, [])]
    for field in msgspec.structs.fields(kind):
        count = header.count(field.encode_name)
        if count > 1 or (field.required and not count):
            raise BadDocument(f"the header needs one column named {field.encode_name}")

    # A word in `_UNKNOWN` means no value, except in a column of text.
    text_columns = {
        field.encode_name for field in msgspec.structs.fields(kind) if field.type is str
    }
    rows = []
    for cells in lines:
        if len(cells) < len(header) or any(cells[len(header) :]):
            raise BadDocument(f"has {len(cells)} columns; the header has {len(header)}")
        row = {
            name: cell if name in text_columns or cell.lower() not in _UNKNOWN else None
            for name, cell in zip(header, cells, strict=False)
        }
        rows.append(msgspec.convert(row, kind, strict=False))
    if not rows:
        raise BadDocument("no rows follow the header")
    return rows


def _read_text(path: Path) -> str:
    try:
        with open(path, "rb") as file:
            is_compressed = file.peek(2).startswith(b"\x1f\x8b")
            stream = gzip.GzipFile(fileobj=file) if is_compressed else file
            data = stream.read(TABLE_BYTES_MAX + 1)
    except (OSError, EOFError, zlib.error) as error:
        raise BadDocument(getattr(error, "strerror", None) or f"is damaged: {error}") from None
    check_size(len(data), TABLE_BYTES_MAX)
    return decode_text(data)
