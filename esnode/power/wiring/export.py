"""Writes the wiring of a rack or a busway as keys of its table in the site file."""

import json
from collections.abc import Iterator

from esnode.power.budgets.breakers import Breaker
from esnode.power.wiring.cords_table import outlet_text
from esnode.power.wiring.model import Banks, Circuit, CircuitKind, Cords, Wiring
from esnode.power.wiring.ratings import NO_PEAK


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
    if wiring.pdus:
        yield "pdus", json.dumps(wiring.pdus)
    if wiring.banks is not None:
        yield "banks", _banks_toml(wiring.banks)
    if wiring.cords is not None:
        yield "cords", _cords_toml(wiring.cords)
    for name, cords in wiring.plugs:
        yield f"plugs.{json.dumps(name, ensure_ascii=False)}", _plug_toml(cords, wiring.cords)
    if wiring.lines:
        yield "lines", _phases_toml(wiring.lines)


def _phases_toml(phases: tuple[str, ...]) -> str:
    return f'"{", ".join(phases).upper()}"'


def _banks_toml(banks: Banks) -> str:
    if not banks.count:
        return '"none"'
    values = {"count": str(banks.count), "amps": f"{banks.amps:f}"}
    if banks.phases:
        values["phases"] = _phases_toml(banks.phases)
    return _inline_table(values)


def _cords_toml(cords: Cords) -> str:
    if cords.spare_count is None:
        return str(cords.count)
    return f'"{cords.count - cords.spare_count}+{cords.spare_count}"'


def _plug_toml(cords: Cords, default: Cords | None) -> str:
    outlets = f'"{", ".join(map(outlet_text, cords.outlets))}"'
    if cords.spare_count == (None if default is None else default.spare_count):
        return outlets
    return _inline_table({"outlets": outlets, "may_fail": str(cords.spare_count)})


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
    if breaker.low_voltage_ratio is not None:
        values["low_voltage"] = f"{breaker.low_voltage_ratio:f}"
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
