"""The wiring's entries in a rack's list of unmet conditions, for its status and for previews.

A rack can be within its budget and still overload one circuit. This module reports what the site
has not stated, and checks that the signed budgets keep every stated circuit within its rating.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import field
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.portions import Portion
from cluster.status.unmet import UnmetKind
from esnode.base.text import watts_text
from esnode.power.unmet.kinds import TRAITS, Effect
from esnode.power.unmet.rack import UnmetCondition
from esnode.power.wiring.domains import current_domain_id
from esnode.power.wiring.electrical import (
    UNBANKED_AMPS_MAX,
    circuit_rating,
    derived_circuits,
    is_within,
    is_within_its_banks,
    portion_on,
    rack_rating,
)
from esnode.power.wiring.hazards import (
    is_exposed_to_lost_pdu,
    probable_busway_mistakes,
    probable_rack_mistakes,
)
from esnode.power.wiring.loads import Load, rack_loads
from esnode.power.wiring.model import Circuit, Wiring
from esnode.power.wiring.ratings import RaisedRating, Rating, phase_rating
from esnode.power.wiring.second_feed import cords_problem, permitted_rating, redundancy_problem
from esnode.power.wiring.signed import SignedWiring


class WiredNode(NamedTuple):
    """A node with a slot."""

    name: str
    highest_watts: float | None
    is_enforcing: bool = False
    """The node is capped, reports, and is not in shadow mode."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WiringFacts:
    """A rack under its present or a planned budget and wiring."""

    rack: str
    signed: SignedWiring
    layout: Layout
    """With the node in each slot."""
    budget_watts: int
    peak_watts: int | None
    fallback: Fallback | None = None
    nodes: Mapping[NodeId, WiredNode] = field(default_factory=dict)
    is_planned: bool = False
    """The plan gives the circuits their budgets, so those are not checked."""
    mismatch: str | None = None
    """Set while a measured current contradicts the wiring: to its figures, if they are known."""


def wiring_conditions(facts: WiringFacts) -> list[UnmetCondition]:
    """Return the conditions that the wiring leaves unmet."""
    sources = [
        _unstated_phases,
        _unstated_banks,
        _unstated_lines,
        _budgets_above_rating,
        _unlisted_nodes,
        _contradicted_wiring,
        _uncovered_pdu_loss,
        _unusual_wiring,
    ]
    if not facts.is_planned:
        sources += (_nodes_outside, _unbounded_circuits)
    conditions = [condition for source in sources for condition in source(facts)]
    return [*conditions, *incomplete_change(facts.rack, facts.signed)]


def _condition(
    rack: str, kind: UnmetKind, nodes: Sequence[str] = (), details: Sequence[str] = ()
) -> UnmetCondition:
    return UnmetCondition(
        kind=kind,
        nodes=tuple(sorted(set(nodes))),
        problem=TRAITS[kind].problem,
        remedy=TRAITS[kind].remedy.format(rack=rack),
        details=tuple(dict.fromkeys(details)),
        is_fault=TRAITS[kind].effect is not Effect.RISK,
    )


def incomplete_change(rack: str, signed: SignedWiring) -> list[UnmetCondition]:
    """Report a change that has begun and not ended. The rack need not have a budget yet."""
    return [_condition(rack, UnmetKind.CHANGE_INCOMPLETE)] if signed.is_changing else []


def _capped_nodes(facts: WiringFacts) -> list[WiredNode | None]:
    """Return None for a node that has not reported."""
    slots = (slot for slot in facts.layout.slots if not slot.is_static)
    return [facts.nodes.get(slot.node_id) for slot in slots if slot.node_id is not None]


def _unstated_phases(facts: WiringFacts) -> Iterator[UnmetCondition]:
    """Report a three-phase rack without stated phases, unless one phase carries all of it."""
    wiring = facts.signed.wiring
    if wiring.breaker is None or wiring.breaker.phases != 3 or wiring.states_phases:
        return
    nodes = _capped_nodes(facts)
    fixed_watts = sum(
        slot.floor_watts for slot in facts.layout.slots if slot.is_static or slot.node_id is None
    )
    # A node whose maximum draw is unknown counts as unlimited.
    highest_watts = fixed_watts + sum((node and node.highest_watts) or math.inf for node in nodes)
    mean_watts = min(highest_watts, facts.budget_watts)
    peak_watts = min(highest_watts, facts.peak_watts or facts.budget_watts)
    rating = phase_rating(wiring.breaker)
    if nodes and (mean_watts > rating.continuous_watts or peak_watts > rating.full_watts):
        detail = (
            f"one phase carries {watts_text(rating.continuous_watts)} continuously, but the rack "
            f"can draw {watts_text(round(peak_watts))}"
        )
        names = [node.name for node in nodes if node is not None]
        yield _condition(facts.rack, UnmetKind.PHASES_UNSTATED, names, [detail])


def _unstated_banks(facts: WiringFacts) -> Iterator[UnmetCondition]:
    wiring = facts.signed.wiring
    if wiring.breaker and wiring.breaker.amps > UNBANKED_AMPS_MAX and not wiring.states_banks:
        detail = f"the feed has {wiring.breaker.amps:f} A"
        yield _condition(facts.rack, UnmetKind.BANKS_UNSTATED, details=[detail])


def _unstated_lines(facts: WiringFacts) -> Iterator[UnmetCondition]:
    busways = (signed.busway for signed in facts.signed.busways)
    if names := [busway.domain_id for busway in busways if not busway.is_stated(facts.rack)]:
        yield _condition(facts.rack, UnmetKind.LINES_UNSTATED, details=names)


def _budgets_above_rating(facts: WiringFacts) -> Iterator[UnmetCondition]:
    """Report budgets above their breakers: `esnode power budget set` need not name the breaker."""
    wiring = facts.signed.wiring
    details = list[str]()
    static = [slot.name for slot in facts.layout.slots if slot.is_static]

    def permitted(rating: Rating, fallback: Fallback | None, owner: Wiring) -> Rating:
        """A fallback permits more only while the wiring is still redundant."""
        if fallback is None or redundancy_problem(owner, len(fallback.feeds), static):
            return rating
        return rating if cords_problem(wiring, static) else permitted_rating(rating, fallback)

    if (total := rack_rating(wiring)) is not None:
        total = permitted(total, facts.fallback, wiring)
        details += describe_excess(facts.rack, facts.budget_watts, facts.peak_watts, total)
    for circuit, config in facts.signed.configs.items():
        rating = circuit_rating(wiring, circuit)
        if rating is not None and is_own_domain(facts.rack, circuit, config):
            rating = permitted(rating, config.fallback, wiring)
            details += describe_excess(
                config.domain_id, config.budget_watts, config.peak_watts, rating
            )
    for busway, budget_watts, peak_watts, configs, fallback in facts.signed.busways:
        feeds = Wiring(pdus=busway.pdus)
        rating = permitted(busway.rating, fallback, feeds)
        details += describe_excess(busway.domain_id, budget_watts, peak_watts, rating)
        for config in configs.values():
            rating = permitted(busway.line_rating, config.fallback, feeds)
            details += describe_excess(
                config.domain_id, config.budget_watts, config.peak_watts, rating
            )
    if details:
        yield _condition(facts.rack, UnmetKind.ABOVE_RATING, details=details)


def is_own_domain(owner: str, circuit: Circuit, config: DomainConfig) -> bool:
    """Whether a domain is named after a circuit, and so has that circuit's rating."""
    first_id = current_domain_id(owner, circuit, {})
    return config.domain_id == first_id or config.domain_id.rpartition(".")[0] == first_id


def describe_excess(
    name: str, budget_watts: int, peak_watts: int | None, rating: Rating
) -> Iterator[str]:
    """Say how a budget or peak exceeds a rating, if it does."""
    continuous, full = watts_text(rating.continuous_watts), watts_text(rating.full_watts)
    if isinstance(rating, RaisedRating):
        budget_bound = f"its feeds together allow {continuous}"
        peak_bound = f"its feeds together allow {full}"
    else:
        budget_bound = f"its breaker carries {continuous} continuously"
        peak_bound = f"its breaker is rated for {full}"
    # A rack can draw its budget for hours, so the full rating is no bound for the budget.
    if budget_watts > rating.continuous_watts:
        yield f"{name} has {watts_text(budget_watts)}, and {budget_bound}"
    elif peak_watts is not None and peak_watts > rating.full_watts:
        yield f"{name} has a peak of {watts_text(peak_watts)}, and {peak_bound}"


def _nodes_outside(facts: WiringFacts) -> Iterator[UnmetCondition]:
    """Report enforcing nodes that are not members of a circuit that counts them."""
    signed = facts.signed
    configs = dict(signed.configs)
    for busway in signed.busways:
        configs |= busway.configs
    members = {config.domain_id: set(config.holders) for config in configs.values()}
    names = list[str]()
    details = list[str]()
    for node_id, node in facts.nodes.items():
        circuits = signed.wiring.circuits_counting([node.name])
        circuits += (one for one, config in configs.items() if node_id in config.portions.by_node)
        for circuit in circuits if node.is_enforcing else ():
            if circuit not in configs or node_id not in members[configs[circuit].domain_id]:
                names.append(node.name)
                details.append(f"{node.name} on {circuit.label}")
    if names:
        yield _condition(facts.rack, UnmetKind.OUTSIDE_CIRCUIT, names, sorted(details))


def _unlisted_nodes(facts: WiringFacts) -> Iterator[UnmetCondition]:
    wiring = facts.signed.wiring
    nodes = filter(None, _capped_nodes(facts))
    if names := [node.name for node in nodes if wiring.is_unlisted([node.name])]:
        yield _condition(facts.rack, UnmetKind.UNLISTED_NODE, names)


def _contradicted_wiring(facts: WiringFacts) -> Iterator[UnmetCondition]:
    if facts.mismatch is not None:
        details = [facts.mismatch[0].lower() + facts.mismatch[1:]] if facts.mismatch else []
        yield _condition(facts.rack, UnmetKind.WIRING_MISMATCH, details=details)


def _uncovered_pdu_loss(facts: WiringFacts) -> Iterator[UnmetCondition]:
    wiring = facts.signed.wiring
    names = [name for name, cords in wiring.plugs if is_exposed_to_lost_pdu(wiring, cords)]
    if is_exposed_to_lost_pdu(wiring, wiring.cords):
        names += (one.name for one in facts.nodes.values() if not wiring.plugged_cords([one.name]))
    if names:
        yield _condition(facts.rack, UnmetKind.PDU_LOSS_UNCOVERED, names)


def _unusual_wiring(facts: WiringFacts) -> Iterator[UnmetCondition]:
    equipment = [one.name for one in facts.layout.slots if one.is_static and one.node_id is None]
    details = list(probable_rack_mistakes(facts.signed.wiring, equipment))
    if not facts.is_planned:  # a plan names a busway's mistakes once, and not for each rack
        for busway, *_ in facts.signed.busways:
            details += (f"{busway.domain_id}: {text}" for text in probable_busway_mistakes(busway))
    if details:
        yield _condition(facts.rack, UnmetKind.WIRING_UNUSUAL, details=details)


def _unbounded_circuits(facts: WiringFacts) -> Iterator[UnmetCondition]:
    """Report the circuits that neither their own domain, another's, nor a total bounds."""
    signed = facts.signed
    wiring = signed.wiring
    if not (wiring.may_need_domains or any(one.busway.lines for one in signed.busways)):
        return
    names = {node_id: node.name for node_id, node in facts.nodes.items()}
    loads = rack_loads(facts.rack, wiring, facts.layout, lambda node_id: names.get(node_id, ""))
    # A node that has not reported has no name here, so its circuits are unknown. Its name in the
    # wiring then looks like that of an absent node.
    if any(load.node_id not in names for load in loads if load.node_id):
        loads = [load for load in loads if load.node_id in names or load.is_equipment]

    labels = []
    total = rack_rating(wiring)
    for circuit in (*wiring.circuits, *derived_circuits(wiring)):
        portions = {load: portion_on(wiring, circuit, load) for load in loads}
        rating = circuit_rating(wiring, circuit)
        config = signed.configs.get(circuit)
        if circuit in wiring.circuits:
            # `_nodes_outside` reports the nodes, and `_budgets_above_rating` the budget.
            is_bounded = config is None or _reserves(config, portions, 1.0)
        else:
            assert rating is not None
            assert total is not None
            is_own = config is not None and is_own_domain(facts.rack, circuit, config)
            is_bounded = (
                all(is_within(portion, total, rating) for portion in portions.values())
                or is_within_its_banks(wiring, circuit)
                or _covers(config, portions, rating, is_own=is_own)
            )
        if not is_bounded:
            labels.append(circuit.label)
    for busway, _, _, configs, _ in signed.busways:
        for line in busway.lines:
            portions = {load: busway.portion_on(line, load) for load in loads}
            config = configs.get(line)
            if not busway.is_implied(portions.values()) and not _covers(
                config, portions, busway.line_rating, is_own=True
            ):
                labels.append(f"{line.label} of {busway.domain_id}")
    if labels:
        yield _condition(facts.rack, UnmetKind.CIRCUIT_UNBOUNDED, details=labels)


def _covers(
    config: DomainConfig | None, portions: Mapping[Load, Portion], rating: Rating, *, is_own: bool
) -> bool:
    """Whether a domain counts each of a circuit's loads strictly enough for the circuit's rating.

    If `is_own`, the domain has the same rating, and `_budgets_above_rating` checks its budget.
    """
    nodes = {
        load.node_id: one for load, one in portions.items() if load.is_capped_node and one.parts
    }
    if config is None:
        fixed_watts = sum(one.on_circuit(load.floor_watts) for load, one in portions.items())
        return not nodes and fixed_watts <= rating.continuous_watts
    scale = 1.0
    if not is_own:
        budget_watts, limit_watts = config.budget_watts, config.limit_watts
        if config.fallback is not None and config.fallback.restores_rating:
            # `_budgets_above_rating` checks how far the domain exceeds its fallback.
            budget_watts = min(budget_watts, config.fallback.watts)
            limit_watts = min(limit_watts, config.fallback.peak_watts)
        scale = max(budget_watts / rating.continuous_watts, limit_watts / rating.full_watts)
    return _reserves(config, portions, scale) and all(
        node_id in config.portions.by_node
        and config.portions.of(node_id).parts + 1 >= scale * portion.parts
        for node_id, portion in nodes.items()
    )


def _reserves(config: DomainConfig, portions: Mapping[Load, Portion], scale: float) -> bool:
    """Whether a domain's floors cover the static loads and the nodes that are not there yet."""
    holders = set(config.holders)
    reserved_watts = sum(slot.floor_watts for slot in config.slots if slot.node_id not in holders)
    # An absent node's floor can be its own, which is known only to the command that reserved it.
    needed_watts = sum(
        load.floor_watts * portion.ratio
        for load, portion in portions.items()
        if not (load.is_capped_node or load.is_absent)
    )
    return reserved_watts + 1 >= scale * needed_watts
