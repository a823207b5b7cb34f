"""Validates a rack specification and builds its genesis record, which is irrevocable.

The *genesis* is a power domain's first budget record. It lists the slots, and divides all shares
among their nodes.

A *power domain* is a rack, row or feed with a budget. It has one *slot* for each load, with a
*floor*: the watts that are always reserved for that load.
"""

import math
from collections.abc import Mapping, Sequence
from fractions import Fraction

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.members import CURRENT_MEMBER_STATES
from cluster.base.structs import dataclass
from cluster.identity.operator_records import BODY_BYTES_MAX
from cluster.power.domain_ids import domain_argument, domain_kind, is_rack_domain
from cluster.power.fair_share import split
from cluster.power.ledger.commands import (
    MILLION,
    GenesisCommand,
    Slot,
    check_power_command,
    dynamic_watts,
    encode_power_command,
)
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import SHARES_TOTAL, PowerDomainId, watts_of
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.ranges import choices_text
from esnode.base.text import precise_percent_text, watts_text
from esnode.power.budgets.budgets import oversized_notes
from esnode.power.budgets.errors import FloorsDoNotFit, PowerCommandError, raise_if_any
from esnode.power.budgets.genesis_file import RackSpec, SlotSpec
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.node_lookup import check_rack, find_machine, rack_of


@dataclass(frozen=True, slots=True, kw_only=True)
class GenesisSlot:
    """Preview of one slot's initial allocation."""

    slot: str
    machine: InventoryNode | None
    floor_watts: int
    is_static: bool
    share_ratio: float | None
    """None for a slot that holds no shares."""
    first_cap_watts: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class GenesisPlan:
    """A genesis record and its effect."""

    genesis: GenesisCommand
    slots: tuple[GenesisSlot, ...]
    notes: tuple[str, ...]
    """Warnings to show before confirmation."""

    @property
    def floors_watts(self) -> int:
        """Sum of floors and static loads."""
        return sum(slot.floor_watts for slot in self.genesis.slots)

    @property
    def shared_watts(self) -> int:
        """The pool that nodes trade."""
        return dynamic_watts(self.genesis, self.genesis.budget_watts)

    @property
    def margin_watts(self) -> int:
        """The unallocated safety margin."""
        return self.genesis.budget_watts - self.floors_watts - self.shared_watts

    @property
    def first_caps_watts(self) -> int:
        """All caps and static loads together, empty slots at their floors."""
        return sum(
            slot.floor_watts if slot.first_cap_watts is None else slot.first_cap_watts
            for slot in self.slots
        )


def plan_genesis(
    spec: RackSpec,
    machines: Sequence[InventoryNode],
    configs: Mapping[PowerDomainId, DomainConfig],
) -> GenesisPlan:
    """Build the genesis record and preview its effect.

    Raises:
        PowerCommandError: the specification is invalid, or the rack already has a budget.
    """
    domain_id = PowerDomainId(spec.domain_id)
    racks = tuple(dict.fromkeys(node.rack for node in machines))
    check_new(domain_id, configs, racks)
    errors: list[str] = []
    node_by_slot = _resolve_nodes(spec, machines, racks, errors)
    holders = [slot for slot in spec.slots if slot.name in node_by_slot and not slot.is_static]
    errors += _share_problems(spec.slots)
    if floor_problems := _floor_problems(spec):
        node_ids = (node_by_slot[slot.name].node_id for slot in holders)
        raise FloorsDoNotFit(*errors, *floor_problems, node_ids=node_ids)
    raise_if_any(errors)
    genesis = GenesisCommand(
        domain_id=domain_id,
        budget_watts=spec.budget_watts,
        margin_ppm=spec.margin_ppm,
        slots=tuple(
            Slot(
                name=slot.name,
                floor_watts=slot.floor_watts,
                node_id=node_by_slot[slot.name].node_id if slot.name in node_by_slot else None,
                is_static=slot.is_static,
            )
            for slot in spec.slots
        ),
        shares=_allocate_shares(holders, node_by_slot),
    )
    _check_record(genesis)
    slots = _slots(genesis, node_by_slot)
    notes = _notes(genesis, slots, [node for node in machines if node.rack == rack_of(domain_id)])
    noun = domain_kind(genesis.domain_id)
    notes = [*oversized_notes(genesis.budget_watts, genesis.slots, machines, noun), *notes]
    return GenesisPlan(genesis=genesis, slots=slots, notes=tuple(notes))


def check_new(
    domain_id: PowerDomainId, configs: Mapping[PowerDomainId, DomainConfig], racks: Sequence[str]
) -> None:
    """Raise `PowerCommandError` if the power domain already exists or its rack is unknown."""
    if domain_id in configs and configs[domain_id].is_removed:
        raise PowerCommandError(
            f"the budget of {domain_id} was removed, but its slots remain. Restore it with "
            f"`esnode power budget set {domain_argument(domain_id)} WATTS`"
        )
    if domain_id in configs:
        budget = watts_text(configs[domain_id].budget_watts)
        raise PowerCommandError(
            f"{domain_id} already has a power budget ({budget}). Change it with "
            "`esnode power budget set`, `slot`, `margin`, `join` or `retire`"
        )
    if is_rack_domain(domain_id) and rack_of(domain_id) not in racks:
        choices = choices_text(sorted(racks))
        raise PowerCommandError(
            f"unknown rack {rack_of(domain_id)}; known racks: {choices}", is_usage=True
        )


def _resolve_nodes(
    spec: RackSpec, machines: Sequence[InventoryNode], racks: Sequence[str], errors: list[str]
) -> dict[str, InventoryNode]:
    """Resolve each slot's node, appending errors to `errors`."""
    node_by_slot: dict[str, InventoryNode] = {}
    slot_of: dict[NodeId, str] = {}
    for slot in spec.slots:
        if slot.node is None:
            continue
        try:
            machine = find_machine(machines, slot.node)
        except PowerCommandError as error:
            errors += [f"slot {slot.name}: {reason}" for reason in error.lines]
            continue
        wrong_rack = check_rack(machine, PowerDomainId(spec.domain_id), racks)
        errors += [f"slot {slot.name}: {reason}" for reason in wrong_rack]
        if machine.state not in CURRENT_MEMBER_STATES:
            errors.append(
                f"slot {slot.name}: {machine.name} is no longer a cluster member ({machine.state})"
            )
        if machine.node_id in slot_of:
            errors.append(
                f"{machine.name} is assigned to two slots: {slot_of[machine.node_id]} and "
                f"{slot.name}"
            )
        slot_of[machine.node_id] = slot.name
        node_by_slot[slot.name] = machine
    return node_by_slot


def _share_problems(slots: Sequence[SlotSpec]) -> list[str]:
    """Return the errors in the slots' weights and percentages."""
    errors = []
    for slot in slots:
        has_shares = slot.weight is not None or slot.share_ratio is not None
        if has_shares and (slot.is_static or slot.node is None):
            what = "a static load" if slot.is_static else "an empty slot"
            errors.append(f"slot {slot.name}: {what} holds no shares; remove weight and share")
    holders = [slot for slot in slots if slot.node is not None and not slot.is_static]
    if not holders:
        errors.append("no node holds shares: assign a node to at least one slot")
    with_share = [slot for slot in holders if slot.share_ratio is not None]
    if with_share and any(slot.weight is not None for slot in holders):
        errors.append("use either weight or share, not both")
    elif with_share and len(with_share) < len(holders):
        names = ", ".join(slot.name for slot in holders if slot.share_ratio is None)
        errors.append(f"share must be set for every node or for none; missing in {names}")
    elif with_share:
        total = sum((slot.share_ratio or Fraction(0) for slot in holders), Fraction(0))
        if total != 1:
            errors.append(
                f"shares add up to {float(total) * 100:.10g}%, not to 100%; correct them or use "
                "weights"
            )
    return errors


def _floor_problems(spec: RackSpec) -> list[str]:
    floors = sum(slot.floor_watts for slot in spec.slots)
    usable = spec.budget_watts * (MILLION - spec.margin_ppm) // MILLION
    if floors <= usable:
        return []
    minimum = -(-floors * MILLION // (MILLION - spec.margin_ppm))  # rounded up
    return [
        f"floors and static loads add up to {watts_text(floors)}; the budget of "
        f"{watts_text(spec.budget_watts)}, less {precise_percent_text(spec.margin_ppm / MILLION)} "
        f"margin, is {watts_text(usable)}. The budget must be at least {watts_text(minimum)}"
    ]


def _allocate_shares(
    holders: Sequence[SlotSpec], node_by_slot: Mapping[str, InventoryNode]
) -> tuple[tuple[NodeId, int], ...]:
    """Divide exactly `SHARES_TOTAL` among the nodes."""
    if any(slot.share_ratio is not None for slot in holders):
        ratios = [slot.share_ratio or Fraction(0) for slot in holders]
        # `split` takes integer weights, so scale the fractions to a common denominator.
        denominator = math.lcm(*(ratio.denominator for ratio in ratios))
        counts = split(SHARES_TOTAL, [int(ratio * denominator) for ratio in ratios])
    else:
        counts = split(SHARES_TOTAL, [slot.weight or 1 for slot in holders])
    return tuple(
        (node_by_slot[slot.name].node_id, shares)
        for slot, shares in zip(holders, counts, strict=True)
    )


def _check_record(genesis: GenesisCommand) -> None:
    try:
        check_power_command(genesis)
        _, body = encode_power_command(genesis)
    except Malformed as error:
        raise PowerCommandError(str(error)) from None
    if len(body) > BODY_BYTES_MAX:
        raise PowerCommandError(
            f"the budget's record has {len(body)} bytes, over the limit of {BODY_BYTES_MAX}; use "
            "shorter slot names or fewer slots"
        )


def _slots(
    genesis: GenesisCommand, node_by_slot: Mapping[str, InventoryNode]
) -> tuple[GenesisSlot, ...]:
    shares = dict(genesis.shares)
    shared = dynamic_watts(genesis, genesis.budget_watts)
    slots = []
    for slot in genesis.slots:
        slot_shares = None if slot.is_static or slot.node_id is None else shares.get(slot.node_id)
        slots.append(
            GenesisSlot(
                slot=slot.name,
                machine=node_by_slot.get(slot.name),
                floor_watts=slot.floor_watts,
                is_static=slot.is_static,
                share_ratio=None if slot_shares is None else slot_shares / SHARES_TOTAL,
                first_cap_watts=(
                    None
                    if slot_shares is None
                    else slot.floor_watts + watts_of(slot_shares, shared)
                ),
            )
        )
    return tuple(slots)


def _notes(
    genesis: GenesisCommand, slots: Sequence[GenesisSlot], rack_nodes: Sequence[InventoryNode]
) -> list[str]:
    """Return the warnings for a new budget's preview."""
    notes = []
    named = {slot.node_id for slot in genesis.slots}
    left_out = [
        node.name
        for node in rack_nodes
        if node.node_id not in named and node.state in CURRENT_MEMBER_STATES
    ]
    if left_out:
        notes.append(
            f"{', '.join(left_out)}: in this rack but assigned no slot; parked at the lowest cap "
            "until `esnode power join`"
        )
    notes += [
        f"{slot.machine.name} is not reporting: the rack is unprotected until the node enforces "
        "its cap"
        for slot in slots
        if slot.machine is not None and not slot.machine.is_reporting
    ]
    slowed = []
    for slot in slots:
        if slot.machine is None or (draw := slot.machine.draw_watts) is None:
            continue
        if slot.first_cap_watts is not None and draw > slot.first_cap_watts:
            slowed.append(slot.machine.name)
        elif slot.is_static and draw > slot.floor_watts:
            notes.append(
                f"{slot.machine.name} draws {watts_text(round(draw))} now, more than its static "
                f"load of {watts_text(slot.floor_watts)}"
            )
    if slowed:
        notes.append(
            f"jobs on {shortened_list(slowed, 3)} slow as soon as enforcement starts; the expected "
            "slowdown applies once the caps have followed demand"
        )
    empty = [slot.slot for slot in slots if slot.machine is None and not slot.is_static]
    if empty:
        notes.append(f"empty slots are still charged their floor: {', '.join(empty)}")
    return notes
