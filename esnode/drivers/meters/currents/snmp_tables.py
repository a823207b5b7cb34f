"""What the vendors' tables of currents have in common.

A table is walked once, to find each circuit's `Source`. Later polls request only those OIDs.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from esnode.drivers.meters.base import number_of
from esnode.drivers.meters.currents.base import amperes_of
from esnode.model.readings.currents import LINES, NEUTRAL, CircuitCurrent

Index = tuple[int, ...]
Walk = Callable[[str], Mapping[Index, object]]
"""Returns a column below `enterprises`, by row index. Octet strings are decoded."""

CONNECTIONS = (
    ("l1", NEUTRAL), ("l2", NEUTRAL), ("l3", NEUTRAL), ("l1", "l2"), ("l2", "l3"), ("l3", "l1"),
)  # fmt: skip
"""In the order in which APC and Eaton enumerate them."""


class Cell(NamedTuple):
    """One row of one column."""

    column: str
    row: Index


class Source(NamedTuple):
    """Where a PDU reports the current of one circuit."""

    circuit: CircuitCurrent
    cell: Cell
    per_ampere: float
    """The raw value of 1 A."""
    status_cells: tuple[Cell, ...] = ()
    invalid_statuses: tuple[int, ...] = ()
    """The current is unknown while one of `status_cells` has such a value."""

    def amperes(self, value_of: Callable[[Cell], object]) -> float | None:
        """Return the current, given the PDU's raw values."""
        if any(value_of(cell) in self.invalid_statuses for cell in self.status_cells):
            return None
        return amperes_of(value_of(self.cell), self.per_ampere)


Family = Callable[[Walk], Iterable[Source]]
"""Lists the circuits in the tables of one product line."""


def rows(walk: Walk, column: str, index_length: int) -> list[Cell]:
    """Return the cells of a column whose index has the length that the MIB defines."""
    return [Cell(column, row) for row in walk(column) if len(row) == index_length]


def integer_of(raw: object) -> int:
    """Return a positive number, such as an ID or enumeration; 0 for anything else."""
    return max(0, int(number_of(raw) or 0))


def line_name(raw: object) -> str | None:
    """Return the name of line 1, 2 or 3. Other numbers, such as the neutral's, give None."""
    return dict(enumerate(LINES, start=1)).get(integer_of(raw))


def enumerated_connection(raw: object, *, first: int) -> tuple[str, ...]:
    """Decode an enumeration that lists `CONNECTIONS` from `first` on."""
    return dict(enumerate(CONNECTIONS, start=first)).get(integer_of(raw), ())


def connection_of(conductors: Iterable[str]) -> tuple[str, ...]:
    """Return the entry of `CONNECTIONS` with exactly these conductors, or an empty tuple."""
    wanted = set(conductors)
    return next((pair for pair in CONNECTIONS if set(pair) == wanted), ())
