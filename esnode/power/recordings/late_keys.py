"""Finds the GPUs of a wide JSON-lines log that the first line does not name.

JSON lines have no header, so the first line's keys serve as one. A GPU that starts to log later,
or that has lines of its own, adds keys.
"""

import json
from collections.abc import Iterable, Iterator, Sequence

from esnode.power.recordings import log_columns as columns
from esnode.power.recordings.metrics import Quantity
from esnode.power.recordings.wide_columns import legend_columns, named_columns

_Series = tuple[Quantity, frozenset[tuple[str, str]]]


def late_keys(
    header: Sequence[str], lines: Iterable[str], renames: Sequence[tuple[str, str]]
) -> list[str]:
    """Return the keys that add a GPU's draw or limit to those of `header`.

    Other late keys, such as those of a closing summary, must not change how the log is read.
    """
    known = {series for key in header for series in _series_of(key, renames)}
    names = columns.column_names(header, renames)
    if "power" in names and not _series_of(header[names.index("power")], renames):
        is_long = not known or columns.GPU_ROLES & {*names}
        if is_long:  # its GPUs are values, so the extra pass would find nothing
            return []
    found = []
    for key in _new_keys(header, lines):
        if series := _series_of(key, renames) - known:
            known |= series
            found.append(key)
    return found


def _new_keys(header: Sequence[str], lines: Iterable[str]) -> Iterator[str]:
    seen = set(header)
    for line in lines:
        try:
            row = json.loads(line)
        except RecursionError, ValueError:  # counted as a torn line when the rows are read
            continue
        if isinstance(row, dict) and not seen.issuperset(row):
            yield from (key for key in row if key not in seen)
            seen.update(row)


def _series_of(key: str, renames: Sequence[tuple[str, str]]) -> set[_Series]:
    """Return the series that a key names; empty if it names none."""
    found = named_columns([key], [], renames) or legend_columns({0: key})[0]
    return {(column.quantity, frozenset(column.labels.items())) for column in found}
