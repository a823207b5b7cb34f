"""The currents of Server Technology's PDUs (Sentry4-MIB and Sentry3-MIB).

Server Technology calls a bank a *branch*. An inlet is a *cord* in Sentry4, and a PDU is a *tower*
in Sentry3.
"""

import re
from collections import Counter
from collections.abc import Iterator

from esnode.drivers.meters.currents.base import rating_of
from esnode.drivers.meters.currents.snmp_tables import (
    Cell,
    Family,
    Source,
    Walk,
    connection_of,
    line_name,
    rows,
)
from esnode.model.readings.currents import LINES, CircuitCurrent, bank_name

LINE_TABLES = "1718.4.1.4"
BRANCH_TABLES = "1718.4.1.7"
NOT_MEASURED = (1, 2, 5, 6, 7, 8, 9, 10)
"""`DeviceStatus`: disabled, purged, reading, settle, notFound, lost, readError, noComm."""

INFEEDS = "1718.3.2.2.1"
SENTRY3_BRANCHES = "1718.3.2.7.1"


def _sentry4(walk: Walk) -> Iterator[Source]:
    for cell in rows(walk, f"{LINE_TABLES}.3.1.3", 3):
        pdu, inlet, number = cell.row
        is_neutral = str(walk(f"{LINE_TABLES}.2.1.4").get(cell.row)).endswith(":N")
        if (line := line_name(number)) and not is_neutral:
            rating = rating_of(walk(f"{LINE_TABLES}.2.1.6").get(cell.row))
            circuit = CircuitCurrent(circuit=line, pdu=pdu, inlet=inlet, rating_amperes=rating)
            yield _sentry4_source(circuit, cell, LINE_TABLES)

    bank_counts: Counter[int] = Counter()
    for cell in rows(walk, f"{BRANCH_TABLES}.3.1.3", 3):
        pdu, inlet, _ = cell.row
        bank_counts[pdu] += 1
        label = str(walk(f"{BRANCH_TABLES}.2.1.4").get(cell.row))  # such as AA:L1-L2-BR1
        circuit = CircuitCurrent(
            circuit=bank_name(bank_counts[pdu]),
            pdu=pdu,
            inlet=inlet,
            rating_amperes=rating_of(walk(f"{BRANCH_TABLES}.2.1.6").get(cell.row)),
            lines=connection_of(re.findall(r"\b(?:l[123]|n)\b", label.lower())),
        )
        yield _sentry4_source(circuit, cell, BRANCH_TABLES)


def _sentry4_source(circuit: CircuitCurrent, cell: Cell, tables: str) -> Source:
    return Source(circuit, cell, 100, (Cell(f"{tables}.3.1.2", cell.row),), NOT_MEASURED)


def _sentry3(walk: Walk) -> Iterator[Source]:
    """Read the towers that have one infeed, or three.

    Other towers' infeeds may be inlets, lines or groups of outlets, which the MIB does not state.
    """
    infeeds = rows(walk, f"{INFEEDS}.7", 2)
    infeed_counts = Counter(cell.row[0] for cell in infeeds)
    known_towers = {pdu for pdu, count in infeed_counts.items() if count in (1, len(LINES))}
    for cell in infeeds:
        pdu, number = cell.row
        if pdu in known_towers and (line := line_name(number)):
            rating = rating_of(walk(f"{INFEEDS}.10").get(cell.row))
            yield Source(CircuitCurrent(circuit=line, pdu=pdu, rating_amperes=rating), cell, 100)

    bank_counts: Counter[int] = Counter()
    for cell in rows(walk, f"{SENTRY3_BRANCHES}.7", 3):
        pdu = cell.row[0]
        bank_counts[pdu] += 1
        circuit = CircuitCurrent(
            circuit=bank_name(bank_counts[pdu]),
            pdu=pdu,
            inlet=1 if pdu in known_towers else None,
            rating_amperes=rating_of(walk(f"{SENTRY3_BRANCHES}.9").get(cell.row)),
        )
        yield Source(circuit, cell, 100)


FAMILIES: tuple[Family, ...] = (_sentry4, _sentry3)
