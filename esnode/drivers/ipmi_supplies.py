"""Parses power supply states from `ipmitool sdr type 0x08`.

Source: IPMI 2.0 specification, table 42-3 (sensor type 08h); ipmitool, lib/ipmi_sdr.c.

Each line has five cells: name, sensor number, status, entity and a list of states. For example:
``PS1 Status | C8h | ok | 10.1 | Presence detected, Failure detected``. A *bay* is a slot for one
supply.
"""

import re
from collections.abc import Iterator

from esnode.readings.host import Absence
from esnode.readings.power import SupplyReading

SUPPLIES_COMMAND = ("sdr", "type", "0x08")

_PRESENT = "presence detected"
_FAULTS = (
    "failure", "ac lost", "input lost", "out-of-range", "config error", "mismatch",
    "redundancy lost", "redundancy degraded", "non-redundant", "critical", "non-recoverable",
    "configuration error", "ac loss", "power off", "to degraded", "to off line",
)  # fmt: skip
"""Substrings that indicate a fault, including "predictive failure"."""
_NO_HEALTH = frozenset({
    "no reading", "disabled", "device absent", "absent", "device present", "present",
    "fully redundant", "transition to ok",
})  # fmt: skip
"""Known states that are not exported: empty bays, and sensors that accompany a status sensor."""
_FAULT_STATUSES = frozenset({"cr", "lcr", "ucr", "nr", "lnr", "unr"})
"""Critical and non-recoverable, in the third column."""
_FAULT_SENSOR = re.compile(r"fail|fault|los[st]", re.IGNORECASE)
"""Such a sensor reports its fault as "State Asserted"."""
_EMPTY = frozenset({"no reading", "device absent", "absent"})
_FILLED = frozenset({_PRESENT, "device present", "present"})


def parse_supply_states(text: str) -> Iterator[SupplyReading | Absence]:
    """Yield each supply's health, or an absence that quotes a state of unknown meaning."""
    names: set[str] = set()
    for sensor, number, status, entity, shown in _rows(text):
        state = f"{shown}, critical".lstrip(", ") if status in _FAULT_STATUSES else shown
        states = _asserted_states(state)
        # Sensors can share a name, so add the entity and the number until the name is unique.
        spellings = (sensor, f"{sensor} {entity}", f"{sensor} {entity} {number}")
        name = next((spelling for spelling in spellings if spelling not in names), None)
        if name is None or states <= _NO_HEALTH:
            continue
        names.add(name)
        # A sensor whose name denotes a fault reports it as a bare "state asserted".
        has_fault = any(fault in state for state in states for fault in _FAULTS)
        has_fault |= "state asserted" in states and bool(_FAULT_SENSOR.search(sensor))
        if has_fault or _PRESENT in states:
            yield SupplyReading(sensor=name, is_ok=not has_fault, state=state[:120])
        else:
            yield Absence(what=f"ipmi:{name}", reason=f"unknown power supply state {state[:120]!a}")


def _missing_supplies(text: str, seen: set[str]) -> tuple[str, ...]:
    """Name the empty bays that were filled earlier, or that leave a supply without its pair.

    Many chassis have spare bays, and three supplies can be redundant. `seen` collects the filled
    bays.
    """
    filled = list[str]()
    empty = dict[str, str]()
    for sensor, _, _, entity, state in _rows(text):
        # Sensors of one kind differ only in their digits, as "PS1 Status" and "PS2 Status" do.
        family = re.sub(r"\d+", "", sensor)
        states = _asserted_states(state)
        name = sensor if family != sensor else f"{sensor} {entity}"
        if states & _FILLED:
            filled.append(family)
            seen.add(name)
        elif states <= _EMPTY and not state[:1].isdigit():
            empty[name] = family
    is_redundant = "fully redundant" in text.lower()

    def is_unpaired(family: str) -> bool:
        count = filled.count(family)
        return count == 1 or (count % 2 == 1 and not is_redundant)

    return tuple(name for name, family in empty.items() if name in seen or is_unpaired(family))


def _rows(text: str) -> Iterator[list[str]]:
    for line in text.splitlines():
        cells = [" ".join(cell.split()) for cell in line.split("|")]
        if len(cells) == 5 and cells[0]:
            yield cells


def _asserted_states(cell: str) -> set[str]:
    """Return a cell's states, without its numeric reading."""
    parts = (part.strip() for part in cell.lower().split(","))
    return {part for part in parts if part[:1].isalpha() and not part.endswith("deasserted")}
