"""The currents of Vertiv's and Geist's PDUs (VERTIV-V5-MIB and GEIST-MIB-V3)."""

import re
from collections.abc import Iterator

from esnode.drivers.meters.currents.snmp_tables import Cell, Family, Source, Walk, rows
from esnode.model.readings.currents import LINES, CircuitCurrent, bank_name

AVAILABILITY = "21239.5.2.3.1.1.5"
UNAVAILABLE = (0, 2)
"""`pduMainAvail`: unavailable, partially unavailable. A lost PDU leaves its rows at 0."""
PHASES = "21239.5.2.3.2.1"
BREAKERS = "21239.5.2.3.3.1"
LINE_TABLE = "21239.5.2.3.4.1"
LINE_OF_LETTER = dict(zip("ABC", LINES, strict=True))

GEIST = "21239.2.25.1"
GEIST_COLUMNS = dict(zip(LINES, (8, 16, 24), strict=True))


def _v5(walk: Walk) -> Iterator[Source]:
    """Read the lines and breakers by their factory-assigned names. Labels are the user's text.

    A delta PDU has a table of lines, and phases such as ``Phase AB``. A wye PDU's phases are lines.
    """
    lines = _named(walk, LINE_TABLE, 4, "Line ([ABC])") or _named(walk, PHASES, 8, "Phase ([ABC])")
    for letter, pdu, cell in lines:
        yield _source(walk, CircuitCurrent(circuit=LINE_OF_LETTER[letter], pdu=pdu), cell)
    for number, pdu, cell in _named(walk, BREAKERS, 4, r"(?:Circuit|Breaker) ([1-9][0-9]?)"):
        yield _source(walk, CircuitCurrent(circuit=bank_name(int(number)), pdu=pdu), cell)


def _named(walk: Walk, table: str, column: int, pattern: str) -> list[tuple[str, int, Cell]]:
    """Return the matching part of each row's name, the row's PDU, and the cell.

    Rows do not name their PDU, so a repeated name starts the next one. If some PDUs of a chain have
    no rows, the others' rows cannot be attributed.
    """
    found = []
    pdu = 1
    seen: set[str] = set()
    for cell in rows(walk, f"{table}.{column}", 1):
        if match := re.fullmatch(pattern, str(walk(f"{table}.2").get(cell.row))):
            if match[1] in seen:
                pdu += 1
                seen.clear()
            seen.add(match[1])
            found.append((match[1], pdu, cell))
    return found if found and len(walk(AVAILABILITY)) in (0, pdu) else []


def _source(walk: Walk, circuit: CircuitCurrent, cell: Cell) -> Source:
    own_availability = rows(walk, AVAILABILITY, 1)[circuit.pdu - 1 : circuit.pdu]
    return Source(circuit, cell, 100, tuple(own_availability), UNAVAILABLE)


def _geist_v3(walk: Walk) -> Iterator[Source]:
    for line, column in GEIST_COLUMNS.items():
        for cell in rows(walk, f"{GEIST}.{column}", 1):
            circuit = CircuitCurrent(circuit=line, pdu=cell.row[0])
            yield Source(circuit, cell, 10, (Cell(f"{GEIST}.4", cell.row),), (0,))


FAMILIES: tuple[Family, ...] = (_v5, _geist_v3)
