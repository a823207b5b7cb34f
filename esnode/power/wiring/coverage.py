"""Says which breakers a rack's budgets protect, and on which assumptions."""

from collections.abc import Iterator
from math import ceil

from cluster.base.structs import replace
from cluster.power.feeds import BREAKER_RATIO
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.portions import Portions
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import counted, watts_text
from esnode.power.budgets.fallback import percent_above
from esnode.power.wiring.electrical import (
    bank_breaker,
    bank_limited_watts,
    cords_portion,
    derived_circuits,
    pdu_names,
    rack_rating,
    spare_count,
    survives_lost_pdu,
)
from esnode.power.wiring.hazards import is_exposed_to_lost_pdu
from esnode.power.wiring.model import CircuitKind, Wiring, circuit_label
from esnode.power.wiring.ratings import Rating
from esnode.power.wiring.signed import SignedWiring


def coverage_text(signed: SignedWiring) -> str:
    """Return `coverage_parts` as one text."""
    return "; ".join(coverage_parts(signed))


def coverage_parts(signed: SignedWiring) -> list[str]:
    """Name the stated breakers, and then each assumption under which they are protected."""
    breakers = list(_breakers(signed))
    if not breakers:
        return ["covers the rack's total only, because no breaker is stated"]
    return [f"covers {', '.join(breakers)}", *_assumptions(signed.wiring)]


def _assumptions(wiring: Wiring) -> list[str]:
    parts = []
    all_cords = [cords for _, cords in wiring.plugs] + ([wiring.cords] if wiring.cords else [])
    if all_cords or wiring.is_spread:
        count = max((spare_count(wiring, cords) for cords in all_cords), default=0)
        supplies = {0: "no failed supply", 1: "1 failed supply"}.get(
            count, f"{count} failed supplies"
        )
        parts.append(f"allows {'up to ' if count else ''}{supplies} in a node")
    if any(is_exposed_to_lost_pdu(wiring, cords) for cords in all_cords):
        parts.append("does not cover a lost feed")
    if watts := bank_limited_watts(wiring):
        parts.append(f"the banks then carry {watts:,} watts continuously")
    if (breaker := wiring.breaker) is not None:
        voltage = "nominal voltage"
        if breaker.low_voltage_ratio:
            voltage = f"voltage up to {(breaker.low_voltage_ratio * 100).normalize():f}% low"
        parts.append(f"assumes power factor {breaker.power_factor or 1} and {voltage}")
    return parts


def reliance_text(signed: SignedWiring, config: DomainConfig) -> str | None:
    """Say what a rack relies on if it, one of its circuits or its busway uses the second feed."""
    configs = [config, *signed.configs.values()]
    configs += (line for busway in signed.busways for line in busway.configs.values())
    budgets = [
        *((one.budget_watts, one.peak_watts, one.fallback) for one in configs),
        *((one.budget_watts, one.peak_watts, one.fallback) for one in signed.busways),
    ]
    ratios = [
        (peak_watts or budget_watts) / fallback.peak_watts
        for budget_watts, peak_watts, fallback in budgets
        if fallback and fallback.restores_rating
        if not Rating(fallback.watts, fallback.peak_watts).allows(budget_watts, peak_watts)
    ]
    stated_ratios = [
        (peak_watts or budget_watts) / fallback.watts
        for budget_watts, peak_watts, fallback in budgets
        if fallback and fallback.watts and not fallback.restores_rating
    ]
    if max(ratios, default=0) <= 1 and max(stated_ratios, default=0) > BREAKER_RATIO:
        return (
            "relies on the agents' reaction: until then, a lost feed loads the others with up to "
            f"{percent_above(max(stated_ratios))}% of the fallback"
        )
    if not ratios:
        return None
    if max(ratios) <= 1:
        return (
            "uses every feed: if one is lost, the caps still fit the full ratings, and running "
            "agents lower the mean"
        )
    return (
        "relies on the agents' reaction: until then, a lost feed loads the other breakers with up "
        f"to {percent_above(max(ratios))}%. An absent agent can leave its circuits at 100%"
    )


def _breakers(signed: SignedWiring) -> Iterator[str]:
    wiring = signed.wiring
    if wiring.breaker is not None:
        feeds = f"{len(wiring.pdus)} feeds" if len(wiring.pdus) > 1 else "the feed"
        yield f"{feeds} of {wiring.breaker.amps:f} A"
    elif wiring.circuits_of(CircuitKind.PHASE):
        yield "the listed phases"
    if wiring.banks is not None and wiring.banks.count:
        count = wiring.banks.count * max(1, len(wiring.pdus))
        yield f"{counted(count, 'bank')} of {wiring.banks.amps:f} A"
    elif banks := wiring.circuits_of(CircuitKind.BANK):
        yield f"bank{'s' if len(banks) > 1 else ''} {shortened_list([bank.name for bank in banks])}"
    for busway, *_ in signed.busways:
        yield f"{busway.domain_id} at {busway.breaker.amps:f} A"


def circuit_coverage_text(portions: Portions) -> str | None:
    """Say what a circuit's budget counts; None if it counts whole nodes, and only for itself."""
    parts = []
    if len(portions.covers) > 1:
        keys = (key.split(":", 2) for key in portions.covers)
        labels = [circuit_label(*key) for key in keys if len(key) == 3]
        parts.append(f"this budget covers {shortened_list(labels, 6)}")
    if portions.is_partial:
        lowest = min(portions.by_node.values())
        highest = max(portions.by_node.values())
        span = (
            f"{highest.ratio:.0%}"
            if lowest == highest
            else f"{lowest.ratio:.0%} to {highest.ratio:.0%}"
        )
        parts.append(f"the figures count {span} of each node, its worst case")
    return "; ".join(parts) or None


def rating_summary(wiring: Wiring, rating: Rating | None) -> str:
    """Give the result of `rack_arithmetic`, and what it assumes."""
    breaker = wiring.breaker
    assert breaker is not None
    assert rating is not None
    reference = "line to neutral" if breaker.is_line_to_neutral else "line to line"
    system = f"{reference}, three-phase" if breaker.phases == 3 else "single-phase"
    ratio = breaker.continuous_watts / breaker.rating_watts
    summary = (
        f"BREAKER {breaker.amps:f} A, {breaker.volts:f} V {system}: "
        f"{watts_text(breaker.continuous_watts)} continuously ({ratio:.0%})"
    )
    if rating.continuous_watts != breaker.continuous_watts:
        summary += f"\nAs wired: {watts_text(rating.continuous_watts)} continuously."
    return f"{summary}\n{'; '.join(_assumptions(wiring)).capitalize()}."


def rack_arithmetic(wiring: Wiring) -> str:
    """Show each step from a rack's breaker, banks and cords to its budget."""
    assert wiring.breaker is not None
    lines = [wiring.breaker.arithmetic()]
    if bank := bank_breaker(wiring):
        lines.append(
            f"each bank   {bank.amps:f} A x {bank.volts:.0f} V: "
            f"{watts_text(bank.continuous_watts)} continuously"
        )
    if wiring.cords is not None and not wiring.plugs:
        cords = wiring.cords
        pdus = f" on {len(wiring.pdus)} PDUs" if len(wiring.pdus) > 1 else ""
        lost_pdu = ", or one PDU" if pdus and survives_lost_pdu(wiring, cords) else ""
        portions = {
            circuit.kind: f"{cords_portion(wiring, circuit, cords).ratio:.0%} on a {circuit.kind}"
            for circuit in derived_circuits(wiring)
        }
        lines += (
            f"cords       {cords.count}{pdus}; {spare_count(wiring, cords)} may fail{lost_pdu}",
            f"each node   at worst {', '.join(portions.values())}",
        )
    total = rack_rating(wiring)
    if total is not None and (wiring.has_cords or bank):
        lines.append(
            f"rack        {watts_text(total.continuous_watts)} continuously, "
            f"{watts_text(total.full_watts)} at the full rating"
        )
    return "\n".join(lines)


def unused_banks_note(wiring: Wiring) -> str | None:
    """Say so if stating each node's outlets would allow more power."""
    bank = bank_breaker(wiring)
    if bank is None or wiring.plugs:
        return None
    cord_count = 3 if wiring.cords is None else ceil(wiring.cords.count / len(pdu_names(wiring)))
    total = rack_rating(wiring)
    without_banks = rack_rating(replace(wiring, banks=None))
    assert total is not None
    assert without_banks is not None
    possible_watts = min(without_banks.continuous_watts, bank.continuous_watts * wiring.bank_count)
    if cord_count >= wiring.bank_count or possible_watts <= total.continuous_watts:
        return None
    return (
        "a node has fewer cords on a PDU than the PDU has banks, so any nodes could share a bank. "
        "With each node's outlets under `plugs` in the site file, the rack can have up to "
        f"{watts_text(possible_watts)}"
    )
