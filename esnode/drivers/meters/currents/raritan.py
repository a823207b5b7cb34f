"""The currents of Raritan's PDUs (PDU2-MIB, and PDU-MIB for the first PX).

Raritan calls a line a *pole*, and a bank's breaker an *overcurrent protector*.
"""

import re
from collections.abc import Iterator

from esnode.drivers.meters.currents.base import rating_of
from esnode.drivers.meters.currents.snmp_tables import (
    Cell,
    Family,
    Index,
    Source,
    Walk,
    connection_of,
    integer_of,
    line_name,
    rows,
)
from esnode.drivers.meters.presets import ENTERPRISES, RARITAN_DIGITS, TRUTH_VALUE_FALSE
from esnode.model.readings.currents import LINES, NEUTRAL, CircuitCurrent, bank_name

RMS_CURRENT = 1
SINGLE_PHASE_POLES = 2
CONDUCTORS = dict(enumerate((*LINES, NEUTRAL), start=1))

INLETS = "13742.6.3.3.3.1"
INLET_DIGITS = "13742.6.3.3.4.1.7"
INLET_MEASUREMENTS = "13742.6.5.2.3.1"
POLE_LINE = "13742.6.3.3.5.1.1"
POLE_DIGITS = "13742.6.3.3.6.1.7"
POLE_MEASUREMENTS = "13742.6.5.2.4.1"
PROTECTORS = "13742.6.3.4.3.1"
PROTECTOR_DIGITS = "13742.6.3.4.4.1.7"
PROTECTOR_POLE_LINE = "13742.6.3.4.5.1.2"
PROTECTOR_MEASUREMENTS = "13742.6.5.3.3.1"

PX_POLE_CURRENT = "13742.4.1.21.2.1.3"
PX_BREAKERS = "13742.4.1.5.2.1"


def _pdu2(walk: Walk) -> Iterator[Source]:
    inlets_with_poles = set()
    for cell in _current_cells(walk, POLE_MEASUREMENTS, 4):
        pdu, inlet, pole, _ = cell.row
        inlets_with_poles.add((pdu, inlet))
        if line := line_name(walk(POLE_LINE).get((pdu, inlet, pole), pole)):
            yield from _sensor(walk, _line(walk, line, pdu, inlet), cell, POLE_DIGITS)

    # A single-phase inlet has no pole sensors. A three-phase inlet's own current names no line.
    for cell in _current_cells(walk, INLET_MEASUREMENTS, 3):
        pdu, inlet, _ = cell.row
        is_single_phase = walk(f"{INLETS}.5").get((pdu, inlet)) == SINGLE_PHASE_POLES
        if is_single_phase and (pdu, inlet) not in inlets_with_poles:
            yield from _sensor(walk, _line(walk, LINES[0], pdu, inlet), cell, INLET_DIGITS)

    for cell in _current_cells(walk, PROTECTOR_MEASUREMENTS, 3):
        pdu, number, _ = cell.row
        yield from _sensor(walk, _bank(walk, pdu, number), cell, PROTECTOR_DIGITS)


def _current_cells(walk: Walk, measurements: str, index_length: int) -> list[Cell]:
    """Return the currents in a table of measurements, whose index ends with the sensor type."""
    cells = rows(walk, f"{measurements}.4", index_length)
    return [cell for cell in cells if cell.row[-1] == RMS_CURRENT]


def _sensor(walk: Walk, circuit: CircuitCurrent, cell: Cell, digits: str) -> Iterator[Source]:
    """Yield a sensor, unless its decimal digits are unknown. Column 2 says if it is available."""
    places = walk(digits).get(cell.row)
    if places in RARITAN_DIGITS:
        available = Cell(f"{cell.column.rpartition('.')[0]}.2", cell.row)
        yield Source(circuit, cell, 10 ** integer_of(places), (available,), (TRUTH_VALUE_FALSE,))


def _line(walk: Walk, name: str, pdu: int, inlet: int) -> CircuitCurrent:
    rating = _rating(walk(f"{INLETS}.7").get((pdu, inlet)))
    return CircuitCurrent(circuit=name, pdu=pdu, inlet=inlet, rating_amperes=rating)


def _bank(walk: Walk, pdu: int, number: int) -> CircuitCurrent:
    inlet = _inlet_of_bank(walk, pdu, number)
    conductors = _conductors(walk, PROTECTOR_POLE_LINE, (pdu, number))
    if len(conductors) == 1 and NEUTRAL in _conductors(walk, POLE_LINE, (pdu, inlet or 0)):
        conductors.add(NEUTRAL)  # a breaker with one pole does not switch the neutral
    return CircuitCurrent(
        circuit=bank_name(number),
        pdu=pdu,
        inlet=inlet,
        rating_amperes=_rating(walk(f"{PROTECTORS}.5").get((pdu, number))),
        lines=connection_of(conductors),
    )


def _inlet_of_bank(walk: Walk, pdu: int, number: int) -> int | None:
    """Follow a protector's power source, which is the OID of a cell in its inlet's row."""
    source = str(walk(f"{PROTECTORS}.10").get((pdu, number)))
    if source.startswith(f"{ENTERPRISES}.{INLETS}."):
        return integer_of(source.rpartition(".")[2]) or None
    return None if (pdu, 2) in walk(f"{INLETS}.5") else 1


def _conductors(walk: Walk, column: str, owner: Index) -> set[str]:
    numbers = (integer_of(line) for row, line in walk(column).items() if row[:-1] == owner)
    return {CONDUCTORS[number] for number in numbers if number in CONDUCTORS}


def _rating(text: object) -> float | None:
    """Parse a rating such as ``32A``."""
    return rating_of(re.sub(r"A$", "", str(text).strip()))


def _first_px(walk: Walk) -> Iterator[Source]:
    for cell in rows(walk, PX_POLE_CURRENT, 2):
        inlet, pole = cell.row
        if line := line_name(pole):
            yield Source(CircuitCurrent(circuit=line, inlet=inlet), cell, 1000)
    has_one_inlet = all(row[0] == 1 for row in walk(PX_POLE_CURRENT))
    for cell in rows(walk, f"{PX_BREAKERS}.5", 1):
        circuit = CircuitCurrent(
            circuit=bank_name(cell.row[0]),
            inlet=1 if has_one_inlet else None,
            rating_amperes=rating_of(walk(f"{PX_BREAKERS}.4").get(cell.row), 1000),
        )
        yield Source(circuit, cell, 1000)


FAMILIES: tuple[Family, ...] = (_pdu2, _first_px)
