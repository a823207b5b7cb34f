"""The wiring's entries in a rack's list of unmet conditions, for its status and for previews.

A rack can be within its budget and still overload one *circuit*: a phase of its feed, or a bank of
a PDU. An operator can therefore sign the rack's *wiring*, which lists the loads on each circuit,
and each circuit then gets a budget of its own. This module reports the gaps in that protection.

A *slot* is a load's entry in a budget, and its *floor* is the power that is always reserved for it.
With a *peak*, the caps may total that higher figure, and the budget bounds only the mean draw.
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import field
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack._unmet import UnmetKind
from cluster.rack.ledger.layout import Layout
from esnode.power._unmet.kinds import TRAITS, Effect
from esnode.power._unmet.rack import UnmetCondition
from esnode.power._wiring.domains import SignedWiring
from esnode.power._wiring.ratings import Rating, phase_rating, rating_of
from esnode.power.admin.quantities import watts_text


class WiredNode(NamedTuple):
    """A node with a capped slot."""

    name: str
    highest_watts: float | None
    is_enforcing: bool = False
    """The node reports, and is not in shadow mode."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WiringFacts:
    """A rack under its present or a planned budget and wiring."""

    rack: str
    signed: SignedWiring
    layout: Layout
    """With the node in each slot."""
    budget_watts: int
    peak_watts: int | None
    nodes: Mapping[NodeId, WiredNode] = field(default_factory=dict)


def wiring_conditions(facts: WiringFacts) -> list[UnmetCondition]:
    """Return the conditions that the wiring leaves unmet."""
    sources = (_unstated_phases, _budgets_above_rating, _nodes_outside, _unlisted_nodes)
    return [condition for source in sources for condition in source(facts)]


def _condition(
    facts: WiringFacts, kind: UnmetKind, nodes: list[str], details: list[str]
) -> UnmetCondition:
    return UnmetCondition(
        kind=kind,
        nodes=tuple(sorted(set(nodes))),
        problem=TRAITS[kind].problem,
        remedy=TRAITS[kind].remedy.format(rack=facts.rack),
        details=tuple(details),
        is_fault=TRAITS[kind].effect is not Effect.RISK,
    )


def _unstated_phases(facts: WiringFacts) -> Iterator[UnmetCondition]:
    """Warn if a three-phase rack without stated phases could overload one of them.

    This assumes an even wiring, and that the rack's watts move to the largest third of its nodes.
    """
    wiring = facts.signed.wiring
    if wiring.breaker is None or wiring.breaker.phases != 3 or wiring.states_phases:
        return
    layout = facts.layout
    slots = [slot for slot in layout.slots if slot.node_id is not None and not slot.is_static]
    nodes = [facts.nodes.get(slot.node_id) for slot in slots if slot.node_id is not None]
    nodes_per_phase = math.ceil(len(slots) / 3)

    # A node whose maximum draw is unknown counts as unlimited.
    highest = sorted((node and node.highest_watts) or math.inf for node in nodes)
    floors = sorted(slot.floor_watts for slot in slots)
    # The other nodes keep their floors. Under a peak, the budget still bounds the mean.
    shared_watts = layout.shared_watts(facts.peak_watts or facts.budget_watts)
    phase_watts = min(
        sum(highest[-nodes_per_phase:]),
        sum(floors[-nodes_per_phase:]) + shared_watts,
        facts.budget_watts,
    )
    rating_watts = phase_rating(wiring.breaker).continuous_watts
    if slots and phase_watts > rating_watts:
        detail = (
            f"one phase carries {watts_text(rating_watts)} continuously, but a third of the nodes "
            f"({nodes_per_phase} of {len(slots)}) could draw {watts_text(round(phase_watts))}"
        )
        names = [node.name for node in nodes if node is not None]
        yield _condition(facts, UnmetKind.PHASES_UNSTATED, names, [detail])


def _budgets_above_rating(facts: WiringFacts) -> Iterator[UnmetCondition]:
    """Report budgets above their breakers: `esnode power budget set` need not name the breaker."""
    wiring = facts.signed.wiring
    details = list[str]()
    if wiring.breaker is not None:
        rating = rating_of(wiring.breaker)
        details += describe_excess(facts.rack, facts.budget_watts, facts.peak_watts, rating)
    for circuit, config in facts.signed.configs.items():
        if (own_rating := wiring.rating(circuit)) is not None:
            details += describe_excess(
                config.domain_id, config.budget_watts, config.peak_watts, own_rating
            )
    if details:
        yield _condition(facts, UnmetKind.ABOVE_RATING, [], details)


def describe_excess(
    name: str, budget_watts: int, peak_watts: int | None, rating: Rating
) -> Iterator[str]:
    """Say how a budget or peak exceeds a rating, if it does."""
    # A rack can draw its budget for hours, so the full rating is no bound for the budget.
    if budget_watts > rating.continuous_watts:
        yield (
            f"{name} has {watts_text(budget_watts)}, and its breaker carries "
            f"{watts_text(rating.continuous_watts)} continuously"
        )
    elif peak_watts is not None and peak_watts > rating.full_watts:
        yield (
            f"{name} has a peak of {watts_text(peak_watts)}, and its breaker is rated for "
            f"{watts_text(rating.full_watts)}"
        )


def _nodes_outside(facts: WiringFacts) -> Iterator[UnmetCondition]:
    """Report enforcing nodes that are not members of a circuit that counts them."""
    signed = facts.signed
    names = list[str]()
    details = list[str]()
    members = {circuit: set(config.holders) for circuit, config in signed.configs.items()}
    for node_id, node in facts.nodes.items():
        if not node.is_enforcing:
            continue
        for circuit in signed.wiring.circuits_counting([node.name]):
            if node_id not in members.get(circuit, ()):
                names.append(node.name)
                details.append(f"{node.name} on {circuit.label}")
    if names:
        yield _condition(facts, UnmetKind.OUTSIDE_CIRCUIT, names, sorted(details))


def _unlisted_nodes(facts: WiringFacts) -> Iterator[UnmetCondition]:
    wiring = facts.signed.wiring
    if names := [node.name for node in facts.nodes.values() if wiring.unlisted_groups([node.name])]:
        yield _condition(facts, UnmetKind.UNLISTED_NODE, names, [])
