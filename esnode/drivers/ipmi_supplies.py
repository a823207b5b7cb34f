"""Parses power supply states from `ipmitool sdr type 0x08`.

Source: IPMI 2.0 specification, table 42-3 (sensor type 08h); ipmitool, lib/ipmi_sdr.c.
"""

from esnode.readings.power import SupplyReading

SUPPLIES_COMMAND = ("sdr", "type", "0x08")

_PRESENT = "presence detected"
_FAULTS = ("failure", "ac lost", "out-of-range", "config error", "vendor mismatch")
"""Substrings that indicate a fault, including "predictive failure"."""


def parse_supplies(text: str) -> tuple[SupplyReading, ...]:
    """Parse lines like ``PS1 Status | C8h | ok | 10.1 | Presence detected``.

    Supplies without a state, such as empty bays, are omitted.
    """
    readings: dict[str, SupplyReading] = {}
    for line in text.splitlines():
        cells = [" ".join(cell.split()) for cell in line.split("|")]
        if len(cells) != 5 or not cells[0]:
            continue
        told = cells[4].lower()
        has_fault = any(fault in told for fault in _FAULTS)
        if not has_fault and _PRESENT not in told:
            continue
        name = f"{cells[0]} {cells[3]}" if cells[0] in readings else cells[0]
        readings[name] = SupplyReading(sensor=name, is_ok=not has_fault, state=cells[4][:120])
    return tuple(readings.values())
