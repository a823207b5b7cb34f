"""Refuses a wiring that contradicts itself, whether it comes from a file, options or a record."""

from collections import Counter

from esnode.base.inputs.errors import BadValue
from esnode.power.wiring.electrical import (
    bank_phase,
    circuit_rating,
    pdu_names,
    phase_names,
    stated_phases,
)
from esnode.power.wiring.model import CIRCUITS_MAX, LINES, PAIRS, CircuitKind, Wiring
from esnode.power.wiring.ratings import resolve_budget, within_rating
from esnode.power.wiring.spelling import errors_prefixed


def check_rack_wiring(wiring: Wiring) -> None:
    """Raise `BadValue` unless the electrical model can use a rack's wiring."""
    has_listed_phases = wiring.is_spread or wiring.circuits_of(CircuitKind.PHASE)
    if has_listed_phases and wiring.breaker is not None and wiring.breaker.phases != 3:
        raise BadValue("has phases, but a single-phase breaker; correct one of them")
    if len(wiring.circuits) > CIRCUITS_MAX:
        raise BadValue(f"has {len(wiring.circuits)} phases and banks; the limit is {CIRCUITS_MAX}")
    for circuit in wiring.circuits:
        rating = circuit_rating(wiring, circuit)
        with errors_prefixed(circuit.label):
            resolve_budget(within_rating(circuit.allowance, rating), rating)
    _check_cords(wiring)
    _check_banks(wiring)
    _check_outlets(wiring)
    _check_lines(wiring)


def _check_cords(wiring: Wiring) -> None:
    if wiring.has_cords and (wiring.circuits or wiring.is_spread):
        raise BadValue(
            "states cords, and also `phases` or the nodes of each bank. Remove `phases`, and give "
            'the banks like "6x20A", or as "none"'
        )
    if wiring.pdus and not wiring.has_cords:
        raise BadValue('`pdus` needs `cords`, such as "3+3", or `plugs`')
    if (wiring.has_cords or wiring.bank_count) and wiring.breaker is None:
        raise BadValue("cords and equal banks need the rack's breaker; state it too")


def _check_banks(wiring: Wiring) -> None:
    if wiring.banks is None or not wiring.banks.count:
        return
    if wiring.circuits or not (wiring.has_cords or wiring.is_spread):
        raise BadValue(
            'has equal banks, so state the cords of a node, such as 6 or "4+2", and list no nodes '
            "under `phases`"
        )
    names = phase_names(wiring)
    if len(names) == 1 and wiring.banks.phases:
        raise BadValue("the banks of a single-phase PDU have no phases; remove banks.phases")
    counts = Counter(bank_phase(wiring, number + 1) for number in range(wiring.banks.count))
    if len({counts[name] for name in names}) > 1 or not counts.keys() <= set(names):
        raise BadValue(
            "each of the three phases must have the same number of banks; correct their number or "
            "their phases"
        )
    if wiring.plugs and wiring.banks.count > len(names) > 1 and not wiring.banks.phases:
        order = ", ".join(names).upper()
        raise BadValue(
            "plugs needs the phase of each bank, from the PDU's label. If they repeat in order, "
            f"write banks = {{ count = {wiring.banks.count}, amps = {wiring.banks.amps:f}, "
            f'phases = "{order}" }}'
        )


def _check_outlets(wiring: Wiring) -> None:
    if not wiring.plugs:
        return
    if len({name in PAIRS for name in stated_phases(wiring)}) > 1:
        raise BadValue("mixes line-to-neutral names (L1) and line-to-line names (L1-L2); use one")
    needs_phase = len(phase_names(wiring)) == 3 and not wiring.bank_count
    for name, cords in wiring.plugs:
        for outlet in cords.outlets:
            has_bank = 1 <= outlet.bank <= wiring.bank_count or outlet.bank == wiring.bank_count
            if (
                outlet.pdu not in pdu_names(wiring)
                or not has_bank
                or needs_phase != bool(outlet.phase)
            ):
                raise BadValue(
                    f"the plugs of {name} do not match the rack's PDUs and banks; state `breaker`, "
                    "`banks` and `plugs` together"
                )


def _check_lines(wiring: Wiring) -> None:
    if not wiring.lines:
        return
    if len(phase_names(wiring)) == 1:
        if len(wiring.lines) != 1:
            raise BadValue('a single-phase rack is on one phase, such as lines = "L2" or "L1-L2"')
    elif sorted(wiring.lines) != list(LINES):
        raise BadValue(
            "lines must name the busway's lines for the rack's L1, L2 and L3, such as \"L2, L3, "
            'L1". For a single-phase rack, state its breaker'
        )
