"""The currents of APC's PDUs (PowerNet-MIB)."""

from collections.abc import Iterator

from esnode.drivers.meters.currents.base import rating_of
from esnode.drivers.meters.currents.snmp_tables import (
    Cell,
    Family,
    Source,
    Walk,
    enumerated_connection,
    integer_of,
    line_name,
    rows,
)
from esnode.model.readings.currents import CircuitCurrent, bank_name

DEVICE_PROPERTIES = "318.1.1.26.4.2.1"
PHASE_STATUS = "318.1.1.26.6.3.1"
BANK_PROPERTIES = "318.1.1.26.8.2.1"
BANK_STATUS = "318.1.1.26.8.3.1"
LOAD_STATUS = "318.1.1.12.2.3.1.1"
EASY_PHASE_STATUS = "318.1.1.30.4.2.1"
ADVANCED_PHASE_STATUS = "318.1.1.32.3.4.1"
ADVANCED_BANK_STATUS = "318.1.1.32.4.4.1"


def _numbered(walk: Walk, table: str, column: int) -> dict[tuple[int, int], Cell]:
    """Return a column by PDU and by phase or bank, which columns 2 and 3 hold.

    The row index itself runs on through a whole daisy chain.
    """
    return {
        (
            integer_of(walk(f"{table}.2").get(cell.row)) or 1,
            integer_of(walk(f"{table}.3").get(cell.row)),
        ): cell
        for cell in rows(walk, f"{table}.{column}", 1)
    }


def _rpdu2(walk: Walk) -> Iterator[Source]:
    for (pdu, number), cell in _numbered(walk, PHASE_STATUS, 5).items():
        if line := line_name(number):
            circuit = CircuitCurrent(circuit=line, pdu=pdu, rating_amperes=_input_rating(walk, pdu))
            yield Source(circuit, cell, 10)
    for (pdu, number), cell in _numbered(walk, BANK_STATUS, 5).items():
        if not number:
            continue
        properties = _numbered(walk, BANK_PROPERTIES, 3).get((pdu, number))
        row = properties.row if properties else ()
        circuit = CircuitCurrent(
            circuit=bank_name(number),
            pdu=pdu,
            rating_amperes=rating_of(walk(f"{BANK_PROPERTIES}.5").get(row)),
            lines=enumerated_connection(walk(f"{BANK_PROPERTIES}.4").get(row), first=1),
        )
        yield Source(circuit, cell, 10)


def _input_rating(walk: Walk, pdu: int) -> float | None:
    row_of_pdu = {module: row for row, module in walk(f"{DEVICE_PROPERTIES}.2").items()}
    return rating_of(walk(f"{DEVICE_PROPERTIES}.9").get(row_of_pdu.get(pdu, ())))


def _rpdu(walk: Walk) -> Iterator[Source]:
    """Read the older table, which lists phases and banks together."""
    for cell in rows(walk, f"{LOAD_STATUS}.2", 1):
        bank = integer_of(walk(f"{LOAD_STATUS}.5").get(cell.row))
        name = bank_name(bank) if bank else line_name(walk(f"{LOAD_STATUS}.4").get(cell.row))
        if name:
            yield Source(CircuitCurrent(circuit=name), cell, 10)


def _easy_pdu(walk: Walk) -> Iterator[Source]:
    for (pdu, number), cell in _numbered(walk, EASY_PHASE_STATUS, 5).items():
        if line := line_name(number):
            yield Source(CircuitCurrent(circuit=line, pdu=pdu), cell, 100)


def _netshelter_advanced(walk: Walk) -> Iterator[Source]:
    """Read the columns that Checkmk's plug-in documents. Unused bank rows are named ``NA``."""
    for cell in rows(walk, f"{ADVANCED_PHASE_STATUS}.5", 2):
        pdu, number = cell.row
        if line := line_name(number):
            yield Source(CircuitCurrent(circuit=line, pdu=pdu), cell, 100)
    for cell in rows(walk, f"{ADVANCED_BANK_STATUS}.5", 2):
        pdu, number = cell.row
        if walk(f"{ADVANCED_BANK_STATUS}.3").get(cell.row) != "NA":
            yield Source(CircuitCurrent(circuit=bank_name(number), pdu=pdu), cell, 100)


FAMILIES: tuple[Family, ...] = (_rpdu2, _rpdu, _easy_pdu, _netshelter_advanced)
