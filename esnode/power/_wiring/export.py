"""Writes a rack's wiring as keys of its table in the site file.

The *wiring* is the rack's breaker, and the loads on each of its phases and PDU banks. The *site
file* is the TOML file in which an operator declares all power budgets.
"""

import json
from collections.abc import Iterator

from esnode.power._wiring.model import Circuit, CircuitKind, Wiring
from esnode.power._wiring.ratings import NO_PEAK
from esnode.power.admin.breakers import Breaker


def wiring_keys(wiring: Wiring) -> Iterator[tuple[str, str]]:
    """Yield TOML keys and values that `table.read_stated_wiring` reads as this wiring."""
    if wiring.breaker is not None:
        yield "breaker", _breaker_toml(wiring.breaker)
    if wiring.is_spread:
        yield "phases", '"spread"'
    for circuit in wiring.circuits_of(CircuitKind.PHASE):
        feed = f"{circuit.feed}." if circuit.feed else ""
        yield f"phases.{feed}{circuit.name.upper()}", _circuit_toml(circuit)
    for circuit in wiring.circuits_of(CircuitKind.BANK):
        yield f"banks.{circuit.name}", _circuit_toml(circuit)


def _breaker_toml(breaker: Breaker) -> str:
    # LN is a line-to-neutral voltage, and LL a line-to-line voltage.
    reference = "LN" if breaker.is_line_to_neutral else "LL"
    # The suffix is omitted only where a bare voltage is unambiguous.
    is_plain = breaker.phases == 1 and not breaker.is_line_to_neutral and breaker.volts <= 350
    values = {
        "amps": f"{breaker.amps:f}",
        "volts": f"{breaker.volts:f}" if is_plain else f'"{breaker.volts:f}{reference}"',
        "phases": str(breaker.phases),
    }
    if breaker.power_factor is not None:
        values["power_factor"] = f"{breaker.power_factor:f}"
    if breaker.continuous_factor is not None:
        values["breaker_factor"] = f"{breaker.continuous_factor:f}"
    return _inline_table(values)


def _circuit_toml(circuit: Circuit) -> str:
    values = {"nodes": json.dumps(circuit.loads, ensure_ascii=False)}
    budget_watts, peak_watts = circuit.allowance
    if circuit.breaker is not None:
        values["breaker"] = _breaker_toml(circuit.breaker)
    if budget_watts is not None:
        values["budget"] = f'"{budget_watts} W"'
    if peak_watts is not None:
        values["peak"] = '"none"' if peak_watts == NO_PEAK else f'"{peak_watts} W"'
    return _inline_table(values) if len(values) > 1 else values["nodes"]


def _inline_table(values: dict[str, str]) -> str:
    pairs = ", ".join(f"{key} = {value}" for key, value in values.items())
    return "{ " + pairs + " }"
