"""The currents of Eaton's PDUs (EATON-EPDU-MIB, and the nLogic-based line as NUT documents it)."""

from collections import Counter
from collections.abc import Iterator

from esnode.drivers.meters.currents.base import rating_of
from esnode.drivers.meters.currents.snmp_tables import (
    Family,
    Source,
    Walk,
    enumerated_connection,
    integer_of,
    rows,
)
from esnode.model.readings.currents import CircuitCurrent, bank_name

INPUT_CURRENTS = "534.6.6.7.3.3.1"
LINE_OF_TYPE = {1: "l1", 3: "l1", 4: "l2", 5: "l3"}
"""`inputCurrentMeasType`: singlePhase, then phase1 to phase3. The neutral is 2."""
GROUPS = "534.6.6.7.5.1.1"
BREAKER_TYPES = (1, 2, 3)
"""`groupType`. The other groups are sections of outlets, or defined by a user."""
GROUP_CONNECTION = "534.6.6.7.5.3.1.2"
GROUP_CURRENTS = "534.6.6.7.5.4.1"
NLOGIC_PHASES = "534.7.1.2.2.1"


def _epdu(walk: Walk) -> Iterator[Source]:
    """Read an ePDU, whose daisy chain counts from 0."""
    for cell in rows(walk, f"{INPUT_CURRENTS}.4", 3):
        unit, inlet, _ = cell.row
        if line := LINE_OF_TYPE.get(integer_of(walk(f"{INPUT_CURRENTS}.2").get(cell.row))):
            rating = rating_of(walk(f"{INPUT_CURRENTS}.3").get(cell.row), 1000)
            circuit = CircuitCurrent(circuit=line, pdu=unit + 1, inlet=inlet, rating_amperes=rating)
            yield Source(circuit, cell, 1000)

    bank_counts: Counter[int] = Counter()
    for cell in rows(walk, f"{GROUP_CURRENTS}.3", 2):
        if walk(f"{GROUPS}.4").get(cell.row) not in BREAKER_TYPES:
            continue
        unit = cell.row[0]
        bank_counts[unit] += 1
        only_inlet = None if (unit, 2, 1) in walk(f"{INPUT_CURRENTS}.4") else 1
        circuit = CircuitCurrent(
            circuit=bank_name(bank_counts[unit]),
            pdu=unit + 1,
            inlet=integer_of(walk(f"{GROUPS}.9").get(cell.row)) or only_inlet,
            rating_amperes=rating_of(walk(f"{GROUP_CURRENTS}.2").get(cell.row), 1000),
            lines=enumerated_connection(walk(GROUP_CONNECTION).get(cell.row), first=2),
        )
        yield Source(circuit, cell, 1000)


def _nlogic(walk: Walk) -> Iterator[Source]:
    """Read the lines. Rows of absent phases have the type 0, and show 0 A."""
    for cell in rows(walk, f"{NLOGIC_PHASES}.11", 2):
        if line := LINE_OF_TYPE.get(integer_of(walk(f"{NLOGIC_PHASES}.9").get(cell.row))):
            rating = rating_of(walk(f"{NLOGIC_PHASES}.10").get(cell.row), 100)
            circuit = CircuitCurrent(circuit=line, pdu=cell.row[0], rating_amperes=rating)
            yield Source(circuit, cell, 100)


FAMILIES: tuple[Family, ...] = (_epdu, _nlogic)
