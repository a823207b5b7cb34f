"""Compares the domains of circuits with the wanted ones, and orders the changes.

A node that a circuit counts but has not admitted is *parked*: held at its lowest limits. The steps
of one rack or busway are:

1. Circuits without a domain get one. That only adds a bound.
2. The wiring is signed. A node that has moved is parked from then on, until step 4 admits it.
3. Loads leave their former circuits, which frees their floors. Two nodes can therefore swap
   circuits that have no room for both.
4. Loads get their slots, and nodes join.
5. Domains that others now cover are removed.

A slot's floor must always cover its portion of the node's floor. So a portion falls before the
floor does, and rises after it.

Every step follows from the operator log, so a new plan resumes an interrupted one.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import IntEnum, auto

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.identity.operator_records import OpaqueCommand
from cluster.power.domain_ids import domain_id_of
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.portions import NO_PORTIONS, Portions, encode_portions
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.wiring.domains import (
    Configs,
    circuit_configs,
    current_domain_id,
    slot_name_of,
    unused_domain_id,
)
from esnode.power.wiring.loads import Load
from esnode.power.wiring.model import Wiring
from esnode.power.wiring.record import encode_wiring
from esnode.power.wiring.wanted import WantedDomain


class StepKind(IntEnum):
    """In the order in which the steps of one rack or busway are applied."""

    CREATE = auto()
    """Create the domain of a circuit."""
    RECORD = auto()
    """Sign the wiring, or the portions that fall."""
    RELEASE = auto()
    """Take loads off a circuit."""
    REMOVE = auto()
    """Remove the budget of a circuit, to replace it."""
    RECREATE = auto()
    """Create the successor of a removed domain."""
    SLOTS = auto()
    """Add slots, or change their floors."""
    PORTIONS = auto()
    """Sign the final portions."""
    JOIN = auto()
    """Admit a node to its slot."""
    DISCARD = auto()
    """Remove the budget of a circuit that no longer needs one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WiringStep:
    """One change to a circuit's domain, or the signing of one record."""

    kind: StepKind
    domain_id: PowerDomainId
    line: str
    """The step's description in the printed plan."""
    slots: tuple[Slot, ...] = ()
    """The slots that the step creates, changes, fills or removes."""
    budget: tuple[int, int | None] | None = None
    """The budget and peak of a new domain."""
    fallback: Fallback | None = None
    """Its fallback, if those are above the circuit's rating."""
    layout: Layout | None = None
    """The domain's slots and portions after all steps."""
    statement: OpaqueCommand | None = None
    """Set if the step only signs this."""

    @property
    def is_removal(self) -> bool:
        """Whether the step removes a budget."""
        return self.kind in (StepKind.REMOVE, StepKind.DISCARD)


@dataclass(frozen=True, slots=True, kw_only=True)
class Present:
    """The cluster as it is."""

    configs: Configs
    """Including those whose budget was removed."""
    is_in_shadow_mode: Callable[[DomainConfig], bool]


@dataclass(frozen=True, slots=True, kw_only=True)
class CircuitPlan:
    """What one circuit's domain should be, and the steps that lead there."""

    wanted: WantedDomain
    domain_id: PowerDomainId
    layout: Layout
    existing: DomainConfig | None
    """The present domain, unless it is missing or must be replaced."""
    steps: tuple[WiringStep, ...]

    @property
    def has_nodes(self) -> bool:
        """Whether the circuit will have a domain."""
        return self.existing is not None or any(map(_has_node, self.layout.slots))

    @property
    def changes_bounds(self) -> bool:
        """Whether the present domain's budget, peak or fallback differs from the wanted one."""
        if (config := self.existing) is None:
            return False
        budget = (config.budget_watts, config.peak_watts)
        return budget != self.wanted.budget or config.fallback != self.wanted.fallback


def ordered_steps(
    owner: str,
    plans: Sequence[CircuitPlan],
    configs: Configs,
    wiring: Wiring,
    signed: Wiring,
    *,
    is_resumed: bool = False,
) -> list[WiringStep]:
    """Return every step from the `signed` wiring of a rack or busway to the planned one.

    With `is_resumed`, an interrupted change may have removed the wiring, and not yet its circuits.
    """
    steps = [step for plan in plans for step in plan.steps]
    if wiring != signed:
        steps.append(record_step(owner, wiring))
    present = circuit_configs(owner, configs)
    # Without any wiring, such a domain was made by hand, unless it has portions.
    if wiring == signed == Wiring() and not is_resumed:
        present = [config for config in present if config.portions.covers]
    needed = {current_domain_id(owner, plan.wanted.circuit, configs) for plan in plans}
    steps += (
        removal_step(config.domain_id, "which the wiring no longer needs", StepKind.DISCARD)
        for config in present
        if config.domain_id not in needed
    )
    return sorted(steps, key=lambda step: step.kind)


def record_step(owner: str, wiring: Wiring) -> WiringStep:
    """Return the step that signs a wiring."""
    return WiringStep(
        kind=StepKind.RECORD,
        domain_id=domain_id_of(owner),
        line=f"record the wiring of {owner}: {wiring.summary()}",
        statement=encode_wiring(owner, wiring),
    )


def removal_step(
    domain_id: PowerDomainId, reason: str, kind: StepKind = StepKind.REMOVE
) -> WiringStep:
    """Return the step that removes a circuit's budget."""
    return WiringStep(
        kind=kind, domain_id=domain_id, line=f"remove the budget of {domain_id}, {reason}"
    )


def _has_node(slot: Slot) -> bool:
    return slot.node_id is not None and not slot.is_static


def _slot_names(wanted: WantedDomain, config: DomainConfig | None) -> dict[Load, str]:
    """Name each load's slot: after the load, unless it takes over a slot that reserves a floor.

    Releasing that reservation first would let the other nodes use its watts for a moment.
    """
    names = {load: slot_name_of(load.name) for load in wanted.portions}
    if config is None:
        return names
    members = {node_id: name for name, node_id in _members(config).items()}
    for load in names:
        if load.is_capped_node and load.node_id in members:
            names[load] = members[load.node_id]
    # A node's slot can have the name of another load, which then needs a different one.
    for load, name in names.items():
        if name in members.values() and load.node_id not in members and not load.is_static:
            holder = next(node_id for node_id, held in members.items() if held == name)
            if any(other.node_id == holder for other in names):
                names[load] = slot_name_of(f"{load.name} (2)")

    taken = {*names.values(), *members.values()}
    reserved = [slot.name for slot in config.slots if not slot.is_static and slot.name not in taken]
    for load, name in names.items():
        if reserved and not load.is_static and config.layout.slot(name) is None:
            names[load] = reserved.pop(0)
    return names


def _wanted_layout(owner: str, wanted: WantedDomain, config: DomainConfig | None) -> Layout:
    """Return the slots that a circuit should have: one for each load that it counts."""
    names = _slot_names(wanted, config)
    slots = tuple(
        Slot(
            name=names[load],
            floor_watts=portion.on_circuit(load.floor_watts),
            node_id=load.node_id,
            is_static=load.is_static,
        )
        for load, portion in wanted.portions.items()
    )
    all_names = list(names.values())
    if duplicates := sorted({name for name in all_names if all_names.count(name) > 1}):
        raise PowerCommandError(
            f"two loads on {wanted.circuit.label} of {owner} are named {duplicates[0]}. Rename the "
            f"static load or, if the node was reimaged, run `esnode cluster recover "
            f"{duplicates[0]} --powered-off`"
        )
    portions = NO_PORTIONS
    if wanted.covers:
        portions = Portions(
            by_node={
                load.node_id: portion
                for load, portion in wanted.portions.items()
                if load.node_id is not None
            },
            covers=tuple(sorted(circuit.key for circuit in wanted.covers)),
        )
    margin_ppm = wanted.margin_ppm if config is None else config.layout.margin_ppm
    return Layout(margin_ppm=margin_ppm, slots=slots, portions=portions)


def plan_circuit(owner: str, wanted: WantedDomain, present: Present) -> CircuitPlan:
    """Plan a circuit's domain: change the present one if possible, or else create a new one."""
    domain_id = current_domain_id(owner, wanted.circuit, present.configs)
    config = present.configs.get(domain_id)
    steps: list[WiringStep] = []
    kind = StepKind.CREATE

    if config is not None:
        layout = _wanted_layout(owner, wanted, config)
        reason = _why_replaced(present, config, layout)
        if not reason:
            names = {load.node_id: load.name for load in wanted.portions}
            steps += _membership_steps(config, layout, names)
            steps += _portion_steps(config, layout)
            return CircuitPlan(
                wanted=wanted,
                domain_id=domain_id,
                layout=layout,
                existing=config,
                steps=tuple(steps),
            )
        steps.append(removal_step(domain_id, reason))
        domain_id = unused_domain_id(owner, wanted.circuit, present.configs)
        kind = StepKind.RECREATE

    layout = _wanted_layout(owner, wanted, None)
    if any(map(_has_node, layout.slots)):
        budget_watts, peak_watts = wanted.budget
        watts = watts_text(budget_watts)
        if peak_watts is not None:
            watts += f" with a peak of {watts_text(peak_watts)}"
        if wanted.fallback is not None:
            watts += f" and a fallback of {watts_text(wanted.fallback.watts)}"
        loads = shortened_list([slot.name for slot in layout.slots], 8)
        steps.append(
            WiringStep(
                kind=kind,
                domain_id=domain_id,
                line=f"create a budget of {watts} for {domain_id}: {loads}",
                slots=layout.slots,
                budget=wanted.budget,
                fallback=wanted.fallback,
                layout=layout,
            )
        )
    return CircuitPlan(
        wanted=wanted, domain_id=domain_id, layout=layout, existing=None, steps=tuple(steps)
    )


def _members(config: DomainConfig) -> dict[str, NodeId]:
    """Return the nodes that hold shares, by the names of their slots."""
    holders = set(config.holders)
    return {slot.name: slot.node_id for slot in config.slots if slot.node_id in holders}


def _why_replaced(present: Present, config: DomainConfig, wanted: Layout) -> str:
    """Return why a domain cannot reach the wanted slots by ordinary changes; empty if it can."""
    members = _members(config)
    staying = [name for name in members if wanted.slot(name) is not None]
    if not staying:
        return "which keeps none of its nodes"
    has_newcomer = any(_has_node(slot) and slot.name not in members for slot in wanted.slots)
    if (has_newcomer or len(staying) < len(members)) and present.is_in_shadow_mode(config):
        return "whose nodes cannot change in shadow mode"
    for slot in wanted.slots:
        existing = config.layout.slot(slot.name)
        if existing is not None and existing.is_static != slot.is_static and slot.name in members:
            return f"in which {slot.name} becomes a static load"
    return ""


def _membership_steps(
    config: DomainConfig, wanted: Layout, names: Mapping[NodeId | None, str]
) -> Iterator[WiringStep]:
    """Yield the steps that give an existing domain the wanted slots and members."""
    domain_id = config.domain_id

    def step(kind: StepKind, line: str, slots: Sequence[Slot]) -> WiringStep:
        return WiringStep(
            kind=kind, domain_id=domain_id, line=line, slots=tuple(slots), layout=wanted
        )

    # A slot keeps its kind, so a reserved slot whose name turns out to be a static load's must go.
    wanted_kinds = {(slot.name, slot.is_static) for slot in wanted.slots}
    staying: dict[str, Slot] = {}
    leaving: list[Slot] = []
    for slot in config.layout.slots:
        if (slot.name, slot.is_static) in wanted_kinds:
            staying[slot.name] = slot
        else:
            leaving.append(slot)
    if leaving:
        text = shortened_list([slot.name for slot in leaving], 8)
        yield step(StepKind.RELEASE, f"take {text} off {domain_id}", leaving)

    changed = [
        slot if slot.is_static else replace(slot, node_id=None)  # only a join assigns a node
        for slot in wanted.slots
        if slot.name not in staying or staying[slot.name].floor_watts != slot.floor_watts
    ]
    if changed:
        floors = [f"{watts_text(slot.floor_watts)} for {slot.name}" for slot in changed]
        yield step(StepKind.SLOTS, f"reserve {shortened_list(floors)} on {domain_id}", changed)

    for slot in filter(_has_node, wanted.slots):
        if slot.node_id not in config.holders:
            yield step(StepKind.JOIN, f"add {names[slot.node_id]} to {domain_id}", [slot])


def _portion_steps(config: DomainConfig, wanted: Layout) -> Iterator[WiringStep]:
    """Yield the records that give an existing domain the wanted portions."""
    domain_id = config.domain_id
    present = config.portions
    final = wanted.portions

    def step(kind: StepKind, verb: str, portions: Portions) -> WiringStep:
        line = f"{verb} the portions of the nodes' draw on {domain_id}"
        statement = encode_portions(domain_id, portions)
        return WiringStep(kind=kind, domain_id=domain_id, line=line, statement=statement)

    falling = {
        node_id: portion
        for node_id, portion in final.by_node.items()
        if node_id in config.holders and portion < present.of(node_id)
    }
    if falling:
        present = replace(present, by_node={**present.by_node, **falling})
        yield step(StepKind.RECORD, "lower", present)
    if present != final:
        yield step(StepKind.PORTIONS, "record", final)
