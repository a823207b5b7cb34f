"""Parses power supply states from `ipmitool sdr type 0x08`.

Source: IPMI 2.0 specification, table 42-3 (sensor type 08h); ipmitool, lib/ipmi_sdr.c.
"""

from collections.abc import Iterator

from esnode.readings.host import Absence
from esnode.readings.power import SupplyReading

SUPPLIES_COMMAND = ("sdr", "type", "0x08")

_PRESENT = "presence detected"
_FAULTS = (
    "failure", "ac lost", "input lost", "out-of-range", "config error", "mismatch",
    "redundancy lost", "redundancy degraded", "non-redundant", "critical", "non-recoverable",
)  # fmt: skip
"""Substrings that indicate a fault, including "predictive failure"."""
_NO_HEALTH = frozenset({
    "no reading", "disabled", "device absent", "absent", "device present", "present",
    "fully redundant", "transition to ok",
})  # fmt: skip
"""Known states that are not exported: empty bays, and sensors that accompany a status sensor."""


def parse_supplies(text: str) -> tuple[SupplyReading, ...]:
    """Parse lines like ``PS1 Status | C8h | ok | 10.1 | Presence detected``.

    Supplies without a state, such as empty bays, are omitted.
    """
    return tuple(state for state in parse_supply_states(text) if isinstance(state, SupplyReading))


def parse_supply_states(text: str) -> Iterator[SupplyReading | Absence]:
    """Yield each supply's health, or an absence that quotes a state of unknown meaning."""
    names: set[str] = set()
    for line in text.splitlines():
        cells = [" ".join(cell.split()) for cell in line.split("|")]
        if len(cells) != 5 or not cells[0]:
            continue
        sensor, number, _, entity, state = cells
        states = _asserted_states(state)
        spellings = (sensor, f"{sensor} {entity}", f"{sensor} {entity} {number}")
        name = next((spelling for spelling in spellings if spelling not in names), None)
        if name is None or states <= _NO_HEALTH:
            continue
        names.add(name)
        has_fault = any(fault in state for state in states for fault in _FAULTS)
        if has_fault or _PRESENT in states:
            yield SupplyReading(sensor=name, is_ok=not has_fault, state=state[:120])
        else:
            yield Absence(what=f"ipmi:{name}", reason=f"unknown power supply state {state[:120]!a}")


def _asserted_states(cell: str) -> set[str]:
    """Return a cell's states, without its numeric reading."""
    parts = (part.strip() for part in cell.lower().split(","))
    return {part for part in parts if part[:1].isalpha() and not part.endswith("deasserted")}
