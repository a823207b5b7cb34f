"""Compares the domains of a rack's circuits with its wiring, and orders the changes.

A *circuit* is a phase or PDU bank, and the *wiring* lists the loads on each. Every circuit with a
node needs a *domain*: a power budget of its own. A domain has one *slot* for each load, whose
*floor* is the power that is always reserved for that load. A node that a circuit counts but has not
admitted is *parked*: held at its lowest limits. The steps are:

1. Circuits without a domain get one. That only adds a bound.
2. The wiring is signed. A node that has moved is parked from then on, until step 4 admits it.
3. Loads leave their former circuits, which frees their floors. Two nodes can therefore swap
   circuits that have no room for both.
4. Loads get their slots, and nodes join.

Every step follows from the operator log, so a new plan resumes an interrupted one.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import IntEnum, auto

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.rack.domain_ids import rack_domain_id
from cluster.rack.ledger.commands import Slot
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.ledger.layout import Layout
from cluster.rack.units import PowerDomainId
from esnode.inputs.errors import shortened_list
from esnode.power._wiring.domains import (
    Configs,
    circuit_configs,
    current_domain_id,
    slot_name_of,
    unused_domain_id,
)
from esnode.power._wiring.model import NODE_CIRCUITS_MAX, Circuit, Wiring
from esnode.power._wiring.ratings import resolve_budget
from esnode.power.admin.errors import PowerCommandError
from esnode.power.admin.genesis_file import MARGIN_PPM_DEFAULT
from esnode.power.admin.inventory import InventoryNode
from esnode.power.admin.layout_changes import floor_for
from esnode.power.admin.quantities import watts_text


class StepKind(IntEnum):
    """In the order in which the steps of one rack are applied."""

    CREATE = auto()
    """Create the domain of a circuit."""
    RECORD = auto()
    """Sign the wiring."""
    RELEASE = auto()
    """Take loads off a circuit."""
    REMOVE = auto()
    """Remove the budget of a circuit."""
    RECREATE = auto()
    """Create the successor of a removed domain."""
    SLOTS = auto()
    """Add slots, or change their floors."""
    JOIN = auto()
    """Admit a node to its slot."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WiringStep:
    """One change to a circuit's domain, or the signing of the wiring."""

    kind: StepKind
    rack: str
    domain_id: PowerDomainId
    line: str
    """The step's description in the printed plan."""
    slots: tuple[Slot, ...] = ()
    """The slots that the step creates, changes, fills or removes."""
    budget: tuple[int, int | None] | None = None
    """The budget and peak of a new domain."""
    layout: Layout | None = None
    """The domain's slots after all steps."""
    wiring: Wiring | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedRack:
    """A rack as it will be, and the cluster as it is."""

    rack: str
    wiring: Wiring
    layout: Layout
    """The rack's slots with their nodes."""
    is_strict: bool
    """The rack has no peak, and so its circuits have none by default."""
    configs: Configs
    """Including those whose budget was removed."""
    machines: Sequence[InventoryNode]
    names: Mapping[NodeId, str]
    """Also of the nodes that `machines` no longer lists."""
    is_in_shadow_mode: Callable[[DomainConfig], bool]


@dataclass(frozen=True, slots=True, kw_only=True)
class CircuitPlan:
    """What one circuit should be, and the steps that lead there."""

    circuit: Circuit
    domain_id: PowerDomainId
    budget: tuple[int, int | None]
    layout: Layout
    existing: DomainConfig | None
    """The present domain, unless it is missing or must be replaced."""
    steps: tuple[WiringStep, ...]

    @property
    def has_nodes(self) -> bool:
        """Whether the circuit will have a domain."""
        return self.existing is not None or any(map(_has_node, self.layout.slots))


def plan_circuits(rack: PlannedRack) -> list[CircuitPlan]:
    """Plan each circuit of the wiring. Raises `PowerCommandError`."""
    for slot, names in _loads(rack):
        count = len(rack.wiring.circuits_counting(names))
        if _has_node(slot) and count > NODE_CIRCUITS_MAX:
            raise PowerCommandError(
                f"{count} phases and banks of {rack.rack} would count {names[0]}, and the limit "
                f"is {NODE_CIRCUITS_MAX}. List the node under just those that it is plugged into "
                "in the site file, and run `esnode power site apply`"
            )
    return [_plan_circuit(rack, circuit) for circuit in rack.wiring.circuits]


def ordered_steps(
    rack: PlannedRack, plans: Sequence[CircuitPlan], signed: Wiring
) -> list[WiringStep]:
    """Return every step from the `signed` wiring to the planned one."""
    steps = [step for plan in plans for step in plan.steps]
    if rack.wiring != signed:
        steps.append(record_step(rack.rack, rack.wiring))
    if rack.wiring != Wiring() or signed != Wiring():  # otherwise any such domain was made by hand
        listed = {current_domain_id(rack.rack, plan.circuit, rack.configs) for plan in plans}
        steps += (
            removal_step(rack.rack, config.domain_id, "which the wiring no longer lists")
            for config in circuit_configs(rack.rack, rack.configs)
            if config.domain_id not in listed
        )
    return sorted(steps, key=lambda step: step.kind)


def record_step(rack: str, wiring: Wiring) -> WiringStep:
    """Return the step that signs a wiring."""
    return WiringStep(
        kind=StepKind.RECORD,
        rack=rack,
        domain_id=rack_domain_id(rack),
        line=f"record the wiring of {rack}: {wiring.summary()}",
        wiring=wiring,
    )


def removal_step(rack: str, domain_id: PowerDomainId, reason: str) -> WiringStep:
    """Return the step that removes a circuit's budget."""
    line = f"remove the budget of {domain_id}, {reason}"
    return WiringStep(kind=StepKind.REMOVE, rack=rack, domain_id=domain_id, line=line)


def check_fits(rack: PlannedRack, plan: CircuitPlan, budget_watts: int) -> None:
    """Refuse a circuit whose budget does not cover its loads at their lowest limits."""
    needed_watts = plan.layout.lowest_budget_watts
    if needed_watts <= budget_watts:
        return
    circuit = plan.circuit
    loads = shortened_list([slot.name for slot in plan.layout.slots], 8)
    unlisted = [
        names[0] for _, names in _loads(rack) if circuit.group in rack.wiring.unlisted_groups(names)
    ]
    remedy = f"Move a load to another {circuit.kind}, or run `esnode power calibrate`"
    if unlisted:
        remedy = (
            f"No {circuit.kind} lists {shortened_list(unlisted)}, and an unlisted load counts on "
            f"every {circuit.kind}. Add it to its {circuit.kind} in the site file, and run "
            "`esnode power site apply`"
        )
    if absent := _absent_loads(rack):
        remedy += f". The wiring also lists {shortened_list(absent)}, which the rack does not have"
    raise PowerCommandError(
        f"{circuit.label} of {rack.rack} has {watts_text(budget_watts)}, but {loads} would need "
        f"{watts_text(needed_watts)} at the lowest limits. {remedy}"
    )


def plan_warnings(rack: PlannedRack) -> Iterator[str]:
    """Yield the static loads that the wiring omits, and its names that match no load."""
    wiring = rack.wiring
    static = (names for slot, names in _loads(rack) if slot.is_static)
    if unlisted := [names[0] for names in static if wiring.unlisted_groups(names)]:
        yield (
            f"{shortened_list(unlisted)}: on no listed phase or bank, so each of them counts the "
            "static load in full. List it like a node"
        )
    if absent := _absent_loads(rack):
        yield (
            f"the wiring lists {shortened_list(absent)}, but the rack's budget has no such node or "
            "static load. A floor stays reserved for each; check the name, or run "
            "`esnode power join`"
        )


def _has_node(slot: Slot) -> bool:
    return slot.node_id is not None and not slot.is_static


def _loads(rack: PlannedRack) -> Iterator[tuple[Slot, list[str]]]:
    """Yield each load of the rack with the names under which a circuit may list it."""
    for slot in rack.layout.slots:
        names = [slot.name] if slot.is_static else []
        if slot.node_id is not None:
            names.append(rack.names.get(slot.node_id, slot.node_id.short))
        if names:
            yield slot, names


def _without_slot(rack: PlannedRack, listed: Sequence[str]) -> list[str]:
    """Return those of the listed names that no load of the rack has."""
    present = {name.casefold() for _, names in _loads(rack) for name in names}
    return [name for name in listed if name not in present]


def _absent_loads(rack: PlannedRack) -> list[str]:
    """Return the listed names without a slot in the rack: future nodes, or typos."""
    listed = {load for circuit in rack.wiring.circuits for load in circuit.loads}
    return _without_slot(rack, sorted(listed))


def _wanted_layout(rack: PlannedRack, circuit: Circuit) -> Layout:
    """Return the slots that a circuit should have: one for each load that it counts."""
    slots = [
        replace(slot, name=slot_name_of(names[0]))
        for slot, names in _loads(rack)
        if circuit in rack.wiring.circuits_counting(names)
    ]
    # A node draws power as soon as it is plugged in, long before it can join a budget.
    slots += (
        Slot(name=slot_name_of(name), floor_watts=_reserved_floor_watts(rack, name))
        for name in _without_slot(rack, circuit.loads)
    )
    names = [slot.name for slot in slots]
    if duplicates := sorted({name for name in names if names.count(name) > 1}):
        raise PowerCommandError(
            f"two loads on {circuit.label} of {rack.rack} are named {duplicates[0]}. Rename the "
            "static "
            f"load or, if the node was reimaged, run `esnode cluster recover {duplicates[0]} "
            "--powered-off`"
        )
    # A circuit may have a peak although its rack has none, and a peak needs the default margin.
    return Layout(margin_ppm=max(rack.layout.margin_ppm, MARGIN_PPM_DEFAULT), slots=tuple(slots))


def _reserved_floor_watts(rack: PlannedRack, name: str) -> int:
    """Return the floor of a listed node that has no slot in the rack; by default, the largest."""
    namesakes = [node for node in rack.machines if node.name == name and node.is_reporting]
    for node in namesakes:
        if node.rack != rack.rack:
            raise PowerCommandError(
                f"the wiring of {rack.rack} lists {name}, which is in rack {node.rack}; remove it"
            )
        if node.lowest_watts is not None:
            return floor_for(node, None)
    return max((slot.floor_watts for slot in rack.layout.slots if not slot.is_static), default=0)


def _plan_circuit(rack: PlannedRack, circuit: Circuit) -> CircuitPlan:
    """Plan a circuit's domain: change the present one if possible, or else create a new one."""
    budget = resolve_budget(
        circuit.allowance, rack.wiring.rating(circuit), is_strict=rack.is_strict
    )
    layout = _wanted_layout(rack, circuit)
    domain_id = current_domain_id(rack.rack, circuit, rack.configs)
    config = rack.configs.get(domain_id)
    steps: list[WiringStep] = []
    kind = StepKind.CREATE

    if config is not None:
        reason = _why_replaced(rack, config, layout)
        if not reason:
            layout = replace(layout, margin_ppm=config.layout.margin_ppm)
            return CircuitPlan(
                circuit=circuit,
                domain_id=domain_id,
                budget=budget,
                layout=layout,
                existing=config,
                steps=tuple(_membership_steps(rack, config, layout)),
            )
        steps.append(removal_step(rack.rack, domain_id, reason))
        domain_id = unused_domain_id(rack.rack, circuit, rack.configs)
        kind = StepKind.RECREATE

    if any(map(_has_node, layout.slots)):
        budget_watts, peak_watts = budget
        watts = watts_text(budget_watts)
        if peak_watts is not None:
            watts += f" with a peak of {watts_text(peak_watts)}"
        loads = shortened_list([slot.name for slot in layout.slots], 8)
        steps.append(
            WiringStep(
                kind=kind,
                rack=rack.rack,
                domain_id=domain_id,
                line=f"create a budget of {watts} for {domain_id}: {loads}",
                slots=layout.slots,
                budget=budget,
                layout=layout,
            )
        )
    return CircuitPlan(
        circuit=circuit,
        domain_id=domain_id,
        budget=budget,
        layout=layout,
        existing=None,
        steps=tuple(steps),
    )


def _members(config: DomainConfig) -> dict[str, NodeId]:
    """Return the nodes that hold shares, by the names of their slots."""
    holders = set(config.holders)
    return {slot.name: slot.node_id for slot in config.slots if slot.node_id in holders}


def _why_replaced(rack: PlannedRack, config: DomainConfig, wanted: Layout) -> str:
    """Return why a domain cannot reach the wanted slots by ordinary changes; empty if it can."""
    members = _members(config)
    staying = [name for name in members if wanted.slot(name) is not None]
    if not staying:
        return "which keeps none of its nodes"
    has_newcomer = any(_has_node(slot) and slot.name not in members for slot in wanted.slots)
    if (has_newcomer or len(staying) < len(members)) and rack.is_in_shadow_mode(config):
        return "whose nodes cannot change in shadow mode"
    for slot in wanted.slots:
        present = config.layout.slot(slot.name)
        if present is not None and present.is_static != slot.is_static and slot.name in members:
            return f"in which {slot.name} becomes a static load"
    return ""


def _membership_steps(
    rack: PlannedRack, config: DomainConfig, wanted: Layout
) -> Iterator[WiringStep]:
    """Yield the steps that give an existing domain the wanted slots and members."""
    domain_id = config.domain_id

    def step(kind: StepKind, line: str, slots: Sequence[Slot]) -> WiringStep:
        return WiringStep(
            kind=kind,
            rack=rack.rack,
            domain_id=domain_id,
            line=line,
            slots=tuple(slots),
            layout=wanted,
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
        names = shortened_list([slot.name for slot in leaving], 8)
        yield step(StepKind.RELEASE, f"take {names} off {domain_id}", leaving)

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
            yield step(StepKind.JOIN, f"add {slot.name} to {domain_id}", [slot])
