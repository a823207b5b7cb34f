"""Chooses the next record that moves a rack's slots towards a `DeclaredRack`.

`esnode power reconcile` calls this repeatedly to admit new nodes without an operator. A *record* is
a signed entry of the replicated operator log. The claim below is a lock, which keeps two signers
from giving one slot to two nodes.

A *reserved* slot has a floor but no node. A node takes one in three records: a *claim* of the slot,
which the other nodes acknowledge, then its join, and then the commit of the claim.

Each step follows from the log and one member's report, so any signer can resume after a crash. No
step retires a node or lowers a static load: only a person can know that equipment is off.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import count, islice

from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.claims import claim_slot, claimant_of
from cluster.power.ledger.commands import (
    ChangeFinished,
    ChangePrepared,
    GenesisCommand,
    JoinCommand,
    Slot,
)
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.layout import change_text
from esnode.power.budgets.blocked_udp import udp_advice
from esnode.power.budgets.declared import DeclaredRack
from esnode.power.budgets.errors import PowerCommandError, raise_if_any
from esnode.power.budgets.genesis import plan_genesis
from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT, RackSpec, SlotSpec
from esnode.power.budgets.inventory import InventoryDomain, InventoryNode
from esnode.power.budgets.layout_changes import (
    check_no_pending_change,
    check_room,
    floor_for,
    plan_change,
    reporting_problems,
    slot_name,
)
from esnode.power.budgets.memberships import SlotAssignment, plan_join


def plan_first_budget(declared: DeclaredRack, machines: Sequence[InventoryNode]) -> GenesisCommand:
    """Give the nodes that are present a slot, and reserve the rest at the largest floor.

    Raises:
        PowerCommandError: no node is ready, or the floors do not fit the budget.
    """
    rack_nodes = [node for node in machines if node.rack == declared.rack]
    if failed := [node.name for node in rack_nodes if node.state == MemberState.FAILED]:
        raise PowerCommandError(
            f"waiting for {', '.join(failed)}: an unreachable node may know an earlier budget"
        )
    nodes = _nodes_with_floor(rack_nodes)[: declared.nodes]
    if not nodes:
        raise PowerCommandError("waiting for a node of this rack to join and report its limits")
    largest = max(floor_for(node, None) for node in nodes)
    names = _unused_names(list(declared.static_watts))
    slots = [
        SlotSpec(name=next(names), node=node.node_id.hex(), floor_watts=floor_for(node, None))
        for node in nodes
    ]
    slots += [
        SlotSpec(name=name, floor_watts=largest)
        for name in islice(names, declared.nodes - len(nodes))
    ]
    slots += [
        SlotSpec(name=name, floor_watts=watts, is_static=True)
        for name, watts in declared.static_watts.items()
    ]
    spec = RackSpec(
        domain_id=declared.domain_id,
        budget_watts=declared.budget_watts,
        margin_ppm=MARGIN_PPM_DEFAULT,
        slots=tuple(slots),
    )
    return plan_genesis(spec, machines, {}).genesis


def next_slot_command(
    declared: DeclaredRack,
    config: DomainConfig,
    *,
    domain: InventoryDomain,
    waiting_for: Mapping[str, Sequence[str]],
    machines: Sequence[InventoryNode],
) -> ChangePrepared | ChangeFinished | JoinCommand | None:
    """Return the next record; None if the rack is as declared and no node waits.

    `domain` and `waiting_for`, the missing acknowledgements by change ID, must come from one
    report of a node that holds a slot.

    Raises:
        PowerCommandError: what the rack is waiting for.
    """
    reported_slots = {slot.slot: slot.node_id for slot in domain.slots}
    signed_slots = {slot.name: slot.node_id for slot in config.slots}
    if waiting_for.keys() != config.layout.pending.keys() or reported_slots != signed_slots:
        raise PowerCommandError("waiting for the operator log to reach every node")
    outside = _without_slot(config, declared.rack, machines)
    # A node with the name of a member is a reimaged machine, whose predecessor must go first.
    predecessors = {node.name for node in machines if node.node_id in config.holders}
    newcomers = [node for node in _nodes_with_floor(outside) if node.name not in predecessors]
    if config.layout.pending:
        wanted = _layout_change(declared, config, newcomers)
        return _continue_pending(config, wanted, domain, waiting_for, machines)

    if len(config.holders) < declared.nodes:
        for node in newcomers:
            slots = [
                slot for slot in _free_slots(config) if slot.floor_watts >= floor_for(node, None)
            ]
            if slots and not reporting_problems(node, domain):
                assignment = SlotAssignment(machine=node, slot=slots[0].name)
                plan_join(config, assignment, domain=domain, machines=machines)  # only validates
                claim = claim_slot(config.domain_id, slots[0], node.node_id)
                return plan_change(config, claim, domain=domain, machines=machines).change
    if change := _layout_change(declared, config, newcomers):
        return plan_change(config, change, domain=domain, machines=machines).change

    # No record can help, so say what each waiting node needs.
    problems = [
        udp_advice((machine for machine in machines if machine.name == node.name), config.holders)
        or _why_waiting(declared, node, domain, predecessors)
        for node in outside
    ]
    if len(config.holders) > declared.nodes:
        advice = udp_advice(machines, config.holders) or (
            "Power the others off and run `esnode cluster recover NODE --powered-off`"
        )
        problems.append(
            f"{len(config.holders)} nodes hold a slot, but nodes is {declared.nodes}. {advice}"
        )
    raise_if_any(problems)
    return None


def _continue_pending(
    config: DomainConfig,
    wanted: ChangePrepared | None,
    domain: InventoryDomain,
    waiting_for: Mapping[str, Sequence[str]],
    machines: Sequence[InventoryNode],
) -> ChangeFinished | JoinCommand:
    """Continue the pending change. A claim is never cancelled: its join may be in transit."""
    change_id, change = next(iter(config.layout.pending.items()))
    if len(set(config.layout.pending.values())) > 1:
        texts = "; ".join(map(change_text, config.layout.pending.values()))
        raise PowerCommandError(
            f"concurrent changes are pending ({texts}). When every node is reachable, run `esnode "
            f"power slot cancel {domain_argument(config.domain_id)}` for each"
        )
    claimant = claimant_of(change)
    commit = ChangeFinished(domain_id=config.domain_id, change_id=change_id, is_committed=True)
    if claimant is None and change != wanted:
        check_no_pending_change(config)
    if claimant is not None and config.has_slot(claimant):
        return commit
    if names := waiting_for[change_id]:
        raise PowerCommandError(
            f"waiting for {', '.join(names)} to acknowledge: {change_text(change)}"
        )
    if claimant is None:
        check_room(config, change)
        return commit
    return _join_claimant(config, claimant, change, domain, machines)


def _join_claimant(
    config: DomainConfig,
    claimant: NodeId,
    claim: ChangePrepared,
    domain: InventoryDomain,
    machines: Sequence[InventoryNode],
) -> JoinCommand:
    """Return the join of the node for which a slot is claimed."""
    unlisted = InventoryNode(node_id=claimant, name=claimant.short, rack="", state="failed")
    node = next((node for node in machines if node.node_id == claimant), unlisted)
    if not node.is_reporting:
        raise PowerCommandError(
            f"slot {claim.slots[0].name} is claimed for {node.name}, which is not reporting. If it "
            f"is gone, run `esnode power slot cancel {domain_argument(config.domain_id)}`"
        )
    assignment = SlotAssignment(machine=node, slot=claim.slots[0].name)
    return plan_join(config, assignment, domain=domain, machines=machines)


def _layout_change(
    declared: DeclaredRack, config: DomainConfig, newcomers: Sequence[InventoryNode]
) -> ChangePrepared | None:
    """Return the change that reserves the declared slots, at a floor that fits the next node."""
    floors = [slot.floor_watts for slot in config.slots if not slot.is_static]

    # `missing` is negative if the rack has too many slots. That many free slots are then removed,
    # from the end.
    missing = declared.nodes - len(floors)
    free = _free_slots(config)
    names = _unused_names([*(slot.name for slot in config.slots), *declared.static_watts])
    slots = [Slot(name=next(names), floor_watts=max(floors)) for _ in range(missing)]
    removed = tuple(slot.name for slot in free[missing:]) if missing < 0 else ()

    # With the right number of slots, raise a free slot's floor if none fits the next node.
    if not missing and free and newcomers:
        needed = floor_for(newcomers[0], None)
        if needed > max(slot.floor_watts for slot in free):
            slots.append(Slot(name=free[0].name, floor_watts=needed))

    # Static loads are added or raised, but never lowered.
    for name, watts in declared.static_watts.items():
        slot = config.layout.slot(slot_name(config, name))
        if slot is not None and not slot.is_static:
            raise PowerCommandError(f"static load {name} has the name of a node's slot; rename it")
        if slot is None or slot.floor_watts < watts:
            slots.append(Slot(name=slot_name(config, name), floor_watts=watts, is_static=True))
    if not slots and not removed:
        return None
    return ChangePrepared(domain_id=config.domain_id, slots=tuple(slots), removed=removed)


def _why_waiting(
    declared: DeclaredRack, node: InventoryNode, domain: InventoryDomain, predecessors: set[str]
) -> str:
    """Explain why a node has no slot."""
    if node.name in predecessors:
        return (
            f"{node.name} was reimaged, and its predecessor still holds the slot. If that machine "
            f"is off, run `esnode cluster recover {node.name} --powered-off`"
        )
    if node.lowest_watts is None:
        return f"{node.name} reports no power limits; check its driver"
    if problems := reporting_problems(node, domain):
        return problems[0]
    return f"{node.name} waits for a slot: all {declared.nodes} are taken. Raise nodes"


def _without_slot(
    config: DomainConfig, rack: str, machines: Sequence[InventoryNode]
) -> list[InventoryNode]:
    """Return the rack's reporting nodes that have no slot and were not retired."""
    former = config.retired_nodes
    return [
        node
        for node in machines
        if node.rack == rack and node.is_reporting
        if not config.has_slot(node.node_id) and node.node_id not in former
    ]


def _nodes_with_floor(machines: Sequence[InventoryNode]) -> list[InventoryNode]:
    """Return the nodes whose floor is known, in the order in which they get slots."""
    nodes = (node for node in machines if node.is_reporting and node.lowest_watts is not None)
    return sorted(nodes, key=lambda node: (node.name, node.node_id))


def _free_slots(config: DomainConfig) -> list[Slot]:
    return [
        slot for slot in config.slots if not slot.is_static and slot.node_id not in config.holders
    ]


def _unused_names(taken: Sequence[str]) -> Iterator[str]:
    folded = {name.casefold() for name in taken}
    return (name for number in count(1) if (name := f"u{number:02}") not in folded)
