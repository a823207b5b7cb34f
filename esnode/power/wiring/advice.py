"""The refusals and warnings of a plan for circuits."""

from collections.abc import Iterator, Sequence
from difflib import get_close_matches

from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.fallback import tolerance
from esnode.power.wiring.electrical import bank_limited_watts, cords_of, rack_rating
from esnode.power.wiring.hazards import probable_busway_mistakes
from esnode.power.wiring.loads import Load
from esnode.power.wiring.model import Circuit, CircuitKind, Wiring
from esnode.power.wiring.ratings import raised_rating
from esnode.power.wiring.steps import CircuitPlan
from esnode.power.wiring.wanted import PlannedSite


def check_fits(site: PlannedSite, owner: str, plan: CircuitPlan, budget_watts: int) -> None:
    """Refuse a circuit whose budget does not cover its loads at their lowest limits."""
    needed_watts = plan.layout.lowest_budget_watts
    if (fallback := plan.wanted.fallback) is not None:
        budget_watts = min(budget_watts, fallback.watts)  # the floors must fit after a lost feed
    if needed_watts <= budget_watts:
        return
    circuit = plan.wanted.circuit
    loads = list(plan.wanted.portions)
    remedy = (
        f"Move a load to another {circuit.kind}, or run `esnode power calibrate -- LOAD_COMMAND`"
    )
    cause = ""
    if circuit.kind is CircuitKind.LINE:
        remedy += ". If the racks' PDUs hang on separate busways, state `pdus` for the busway"
    else:
        remedy = _rack_remedy(site.rack_of(owner).wiring, circuit, loads) or remedy
        cause = absent_names(site.loads(owner))
    worst = max(plan.wanted.portions.values()).ratio
    raise PowerCommandError(
        f"{cause}{circuit.label} of {owner} has {watts_text(budget_watts)}, but "
        f"{shortened_list([load.name for load in loads], 8)} would need "
        f"{watts_text(needed_watts)} at the lowest limits. It counts up to {worst:.0%} of a load, "
        f"after the allowed failures of supplies. {remedy}"
    )


def absent_names(loads: Sequence[Load]) -> str:
    """Name the listed loads that the rack lacks, which are often typing errors."""
    present = [name for load in loads if not load.is_absent for name in load.names]
    absent = [
        load.name + "".join(f" (did you mean {near}?)" for near in _nearest(load.name, present))
        for load in loads
        if load.is_absent
    ]
    if not absent:
        return ""
    return f"the wiring lists {shortened_list(absent)}, which the rack does not have. With that, "


def _nearest(name: str, names: Sequence[str]) -> list[str]:
    return get_close_matches(name, names, n=1, cutoff=0.8)


def _rack_remedy(wiring: Wiring, circuit: Circuit, loads: Sequence[Load]) -> str | None:
    apply = "and run `esnode power site apply`"
    if circuit in wiring.circuits:
        unlisted = [
            load.name for load in loads if circuit.group in wiring.unlisted_groups(load.names)
        ]
        if empty := [load.name for load in loads if not load.names]:
            return (
                f"The node of {shortened_list(empty)} could be plugged into any {circuit.kind}. "
                f"List its name under its {circuit.kind} in the site file, {apply}"
            )
        if unlisted:
            return (
                f"No {circuit.kind} lists {shortened_list(unlisted)}, and an unlisted load counts "
                f"on every {circuit.kind}. Add it to its {circuit.kind} in the site file, {apply}"
            )
        return (
            f"A listed node counts in full. Move a load to another {circuit.kind}, run `esnode "
            "power calibrate` or, if a node has several cords, state `cords` instead of the lists"
        )
    if unplaced := [load.name for load in loads if wiring.plugged_cords(load.names) is None]:
        return (
            f"The outlets of {shortened_list(unplaced)} are not stated, so every {circuit.kind} "
            f"counts them. List each node's outlets under `plugs` in the site file, {apply}"
        )
    return None


def rack_warnings(site: PlannedSite, rack: str) -> Iterator[str]:
    """Yield where a rack's wiring costs power. Its hazards are in `wiring_conditions`."""
    wiring = site.rack_of(rack).wiring
    if not wiring.may_need_domains:
        return
    loads = site.loads(rack)
    static = [load for load in loads if load.is_static]
    if unlisted := [load.name for load in static if wiring.unlisted_groups(load.names)]:
        yield (
            f"{shortened_list(unlisted)}: on no listed phase or bank, so each of them counts the "
            "static load in full. List it like a node"
        )
    if absent := [load.name for load in loads if load.is_absent]:
        yield (
            f"the wiring lists {shortened_list(absent)}, but the rack's budget has no such node or "
            "static load. A floor stays reserved for each; check the name, or run "
            "`esnode power join`"
        )
    if wiring.has_cords:
        yield from _cord_warnings(wiring, loads)
        yield from _bank_warnings(wiring)
    yield from _merge_warnings([one.covers for one in site.rack_domains(rack) if one.is_merged])


def _cord_warnings(wiring: Wiring, loads: Sequence[Load]) -> Iterator[str]:
    if unplaced := [load.name for load in loads if load.is_static and not cords_of(wiring, load)]:
        yield (
            f"{shortened_list(unplaced)}: every phase and bank counts the static load in full, "
            "unless the site file lists it under `plugs`"
        )


def _bank_warnings(wiring: Wiring) -> Iterator[str]:
    if not (watts := bank_limited_watts(wiring)) or not (total := rack_rating(wiring)):
        return
    text = (
        f"after the allowed failures, the banks carry only {watts_text(watts)} of the rack's "
        f"{watts_text(total.continuous_watts)}, and their own budgets hold it there"
    )
    if len(wiring.pdus) > 1:
        text += (
            ". With `feeds`, they rise only under a budget above the second figure, and most at "
            f"{watts_text(raised_rating(total).continuous_watts)}"
        )
    yield text


def _merge_warnings(merged: Sequence[Sequence[Circuit]]) -> Iterator[str]:
    if labels := [circuit.label for circuits in merged for circuit in circuits]:
        yield (
            f"the nodes are on too many different circuits, so {shortened_list(labels)} share "
            "budgets. That is safe, but allows less power. Plug each node into the same banks of "
            "every PDU, and groups of nodes into the same banks"
        )


def busway_warnings(
    site: PlannedSite, domain_id: PowerDomainId, plans: Sequence[CircuitPlan]
) -> Iterator[str]:
    """Yield what a busway's breaker may have wrong, and where its lines cost power."""
    if (busway := site.busway(domain_id)) is None:
        return
    yield from probable_busway_mistakes(busway)
    yield from _merge_warnings([plan.wanted.covers for plan in plans if plan.wanted.is_merged])


def absent_agent_warnings(site: PlannedSite, plans: Sequence[CircuitPlan]) -> Iterator[str]:
    """Name the circuits that tolerate the fewest absent agents after a feed is lost.

    Only the nodes of the same circuit can make up for an absent one, so a circuit usually
    tolerates fewer than its rack or busway does.
    """
    if not any(plan.steps or plan.changes_bounds for plan in plans):
        return
    for is_mean, bound in ((False, "its full rating"), (True, "its continuous rating")):
        limited = []
        for plan in plans:
            if fallback := plan.wanted.fallback:
                budget_watts, peak_watts = plan.wanted.budget
                watts = fallback.watts if is_mean else fallback.peak_watts
                tolerated = tolerance(watts, peak_watts or budget_watts, plan.layout, site.maxima)
                if tolerated.absent_count < tolerated.node_count:
                    limited.append((tolerated, plan.wanted.circuit.label))
        if limited:
            tolerated, label = min(limited)
            yield (
                f"at equal shares and after a feed is lost, the weakest circuit, {label}, returns "
                f"within {bound} {tolerated}"
            )
