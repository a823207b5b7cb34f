"""Validates changes to the slots and margin of a rack, and previews their effect on caps.

A budget's *layout* is its safety margin and its *slots*, one for each load. Each slot has a
*floor*, the watts that are always reserved for it. The rest of the budget is divided into *shares*,
which nodes hold and trade, so a larger floor or margin leaves fewer watts for each share.

A change is first *prepared*, and is *pending* until it is committed or cancelled. The commit waits
until every member has acknowledged the change, except those that `_coverable` exempts.
"""

import math
from collections.abc import Collection, Sequence

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.power.domain_ids import domain_argument, domain_kind, is_rack_domain
from cluster.power.ledger.commands import (
    MILLION,
    ChangePrepared,
    Slot,
    check_power_command,
    slots_max,
)
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.layout import Layout, change_text
from cluster.power.units import EMERGENCY_RATIO
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.power.budgets.blocked_udp import udp_advice
from esnode.power.budgets.budgets import CapChange, cap_changes, parked_slots
from esnode.power.budgets.errors import PowerCommandError, raise_if_any
from esnode.power.budgets.floor_advice import round_up_to_step
from esnode.power.budgets.inventory import InventoryDomain, InventoryNode
from esnode.power.budgets.peaks import check_peak_margin


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangePlan:
    """A valid change and its effect."""

    change: ChangePrepared
    budget_watts: int
    before: Layout
    after: Layout
    caps: tuple[CapChange, ...]
    parked: tuple[str, ...]
    """The slots whose jobs must stop, because the remaining power cannot run them all."""
    notes: tuple[str, ...]
    peak_watts: int | None = None
    covered: tuple[str, ...] = ()
    """The nodes that are down and need not acknowledge, by name and by short ID."""


def plan_change(
    config: DomainConfig,
    change: ChangePrepared,
    *,
    domain: InventoryDomain,
    machines: Sequence[InventoryNode],
    is_nested: bool = False,
) -> ChangePlan:
    """Check a change against the state of the rack.

    If `is_nested`, the domain is above racks or in such a domain, and its nodes cover for any that
    are down.

    Raises:
        PowerCommandError: the change is invalid or does not fit, or a node cannot acknowledge it.
    """
    try:
        check_power_command(change)
    except Malformed as error:
        raise PowerCommandError(str(error), is_usage=True) from None
    if change not in config.layout.pending.values():
        check_no_pending_change(config)
    covered = _coverable(config, change, domain, machines) if is_nested else {}
    raise_if_any(_node_problems(config, domain, machines, covered))
    before = replace(config.layout, pending={})
    after = before.applying(change)
    if len(after.slots) > (slot_count_max := slots_max(config.domain_id)):
        kind = domain_kind(config.domain_id)
        raise PowerCommandError(
            f"a {kind} has at most {slot_count_max} slots; remove an unused slot first"
        )
    if config.peak_watts is not None and change.margin_ppm is not None:
        check_peak_margin(rack_argument(config), change.margin_ppm)
    check_room(config, change)
    shared = after.shared_watts(config.limit_watts)
    floors = {slot.name: slot.floor_watts for slot in after.slots}
    caps = tuple(_with_floor(cap, floors[cap.slot]) for cap in cap_changes(config, shared, domain))
    notes = []
    if covered:
        notes.append(
            f"{', '.join(covered.values())}: down; the other nodes of {config.domain_id} lower "
            "their caps further to compensate"
        )
    if change.margin_ppm is not None and change.margin_ppm <= (1 - EMERGENCY_RATIO) * MILLION:
        notes.append(
            f"emergency throttling starts at {EMERGENCY_RATIO:.1%} of the budget; "
            "with this margin a fully loaded rack can trigger it"
        )
    return ChangePlan(
        change=change,
        budget_watts=config.budget_watts,
        peak_watts=config.peak_watts,
        before=before,
        after=after,
        caps=caps,
        parked=parked_slots(caps, shared, domain),
        notes=tuple(notes),
        covered=(*covered.values(), *(node_id.short for node_id in covered)),
    )


def _coverable(
    config: DomainConfig,
    change: ChangePrepared,
    domain: InventoryDomain,
    machines: Sequence[InventoryNode],
) -> dict[NodeId, str]:
    """Return the names of the members that are down, if the change is safe without them.

    A reporting node acknowledges a change only once it has also lowered its cap to make up for the
    shares of such members. Nothing makes up for a floor, so a member whose own slot changes is left
    out.
    """
    by_id = {node.node_id: node for node in machines}
    reporting = {
        node_id for node_id in config.holders if node_id in by_id and by_id[node_id].is_reporting
    }

    # Every reporting member must be able to make up for the others, and there must be one.
    if not reporting or not reporting <= domain.reporting_nodes:
        return {}
    changed = {slot.name for slot in change.slots}
    names = {}
    for slot in config.slots:
        node_id = slot.node_id
        if node_id is None or slot.name in changed:
            continue
        if node_id in config.holders and node_id not in reporting:
            names[node_id] = by_id[node_id].name if node_id in by_id else node_id.short
    return names


def check_no_pending_change(config: DomainConfig) -> None:
    """Refuse while a change is prepared and neither committed nor cancelled."""
    raise_if_any(
        [
            f"another change is pending ({change_text(change)}). Run its command again to finish "
            f"it, or run `esnode power slot cancel {rack_argument(config)}`"
            for change in config.layout.pending.values()
        ]
    )


def check_room(config: DomainConfig, change: ChangePrepared) -> None:
    """Refuse a change that the budget does not cover, and name the missing watts."""
    others = {key: pending for key, pending in config.layout.pending.items() if pending != change}
    before = replace(config.layout, pending=others)
    after = before.applying(change)
    needed = after.lowest_budget_watts
    if needed > max(config.budget_watts, before.lowest_budget_watts):
        peak = ""
        if config.peak_watts is not None:  # without the option, the command removes the peak
            peak = f" --peak {config.peak_watts if config.peak_watts > needed else 'WATTS'}"
        advice = vacancy_advice(config, change)
        raise PowerCommandError(
            f"the budget of {config.domain_id} has no room for this change "
            f"({change_text(change)}): {watts_text(needed - config.budget_watts)} missing. "
            f"Floors, static loads and margin would need {watts_text(needed)}; the budget is "
            f"{watts_text(config.budget_watts)}. Remove a slot or, if both the breaker and the "
            "feed carry that much, run "
            f"`esnode power budget set {rack_argument(config)} {needed}{peak}`"
            f"{advice and '. '}{advice}"
        )


def vacancy_advice(config: DomainConfig, change: ChangePrepared) -> str:
    """Name the vacant slots, if the change adds a slot for a node."""
    no_node = {None, *config.retired_nodes}
    vacant = [slot.name for slot in config.slots if not slot.is_static and slot.node_id in no_node]
    is_added = any(not (slot.is_static or config.layout.slot(slot.name)) for slot in change.slots)
    if not (vacant and is_added and is_rack_domain(config.domain_id)):
        return ""
    return (
        f"Vacant slots keep their floors: {shortened_list(vacant)}. A new node can take one "
        f"instead, with `esnode power join NODE --slot {vacant[0]}`"
    )


def reporting_problems(machine: InventoryNode, domain: InventoryDomain) -> list[str]:
    """Return why a node cannot take part in a change to slots or margin; empty if it can."""
    if not machine.is_reporting:
        return [_not_reporting(machine.name, udp_advice([machine], [machine.node_id]))]
    if machine.node_id not in domain.reporting_nodes:
        return [
            f"{machine.name} is {machine.state}, but is not reporting its power state in "
            f"{domain.domain_id}. Retry in a few seconds, or check `esnode power status` there"
        ]
    return []


def find_slot(config: DomainConfig, name: str) -> Slot:
    """Return the slot with this name, with its current node."""
    slot = next((slot for slot in config.slots if slot.name == slot_name(config, name)), None)
    if slot is None:
        names = ", ".join(slot.name for slot in config.slots)
        raise PowerCommandError(
            f"{config.domain_id} has no slot {name!r}; its slots are {names}", is_usage=True
        )
    return slot


def slot_name(config: DomainConfig, text: str) -> str:
    """Return the name of the existing slot that differs from `text` only in case, or a new name."""
    names = [slot.name for slot in config.slots]
    if text in names:
        return text
    text = text.strip()
    return next((name for name in names if name.casefold() == text.casefold()), text)


def floor_for(machine: InventoryNode, watts: int | None) -> int:
    """Return a node's floor: `watts` if given, otherwise the lowest cap that its agent reports."""
    lowest = None if machine.lowest_watts is None else math.ceil(machine.lowest_watts)
    if watts is not None:
        if lowest is not None and watts < lowest:
            raise PowerCommandError(
                f"a floor of {watts_text(watts)} is too low: {machine.name} cannot be capped below "
                f"{watts_text(lowest)}. If that figure is too high, set `power_rest_watts` there"
            )
        return watts
    if lowest is None:
        raise PowerCommandError(
            f"{machine.name} reports no device with a power limit, so its floor is unknown. Pass "
            f"--floor, or count the node as a static load: `esnode power slot add {machine.rack} "
            f"SLOT --static WATTS --node {machine.name}`"
        )
    return round_up_to_step(lowest)


def check_removable(config: DomainConfig, slot: Slot, machines: Sequence[InventoryNode]) -> None:
    """Refuse to remove a slot whose node may still draw power."""
    if slot.node_id is None:
        return
    machine = next((node for node in machines if node.node_id == slot.node_id), None)
    name = slot.node_id.short if machine is None else machine.name
    if advice := udp_advice(machines, [slot.node_id]):
        raise PowerCommandError(f"slot {slot.name} is occupied: {advice}")
    if slot.node_id in config.holders:
        raise PowerCommandError(
            f"slot {slot.name} is occupied by {name}. Power the node off and run "
            f"`esnode cluster recover {name} --powered-off` first"
        )
    if machine is not None and machine.is_reporting:
        raise PowerCommandError(
            f"{name} in slot {slot.name} is still running. Power the node off first"
        )


def rack_argument(config: DomainConfig) -> str:
    """Return the RACK argument that selects this budget on the command line."""
    return domain_argument(config.domain_id)


def _node_problems(
    config: DomainConfig,
    domain: InventoryDomain,
    machines: Sequence[InventoryNode],
    covered: Collection[NodeId],
) -> list[str]:
    """Return why any node that must acknowledge a change cannot."""
    holders = [node_id for node_id in config.holders if node_id not in covered]
    listed = {node.node_id for node in machines}
    problems = [_not_reporting(node_id.short) for node_id in holders if node_id not in listed]
    for machine in machines:
        if machine.node_id in holders:
            problems += reporting_problems(machine, domain)
    return problems


def _not_reporting(name: str, advice: str = "") -> str:
    advice = advice or (
        "Start its agent, or power the node off and run "
        f"`esnode cluster recover {name} --powered-off`"
    )
    return (
        f"{name} is not reporting, and every node of the budget must acknowledge the change. "
        f"{advice}"
    )


def _with_floor(cap: CapChange, floor_watts: int) -> CapChange:
    """Return a cap's preview with another floor."""
    after = None if cap.after_watts is None else cap.after_watts + floor_watts - cap.floor_watts
    # A node that needs nothing above its floor reports the floor as its minimum.
    minimum = floor_watts if cap.minimum_watts == cap.floor_watts else cap.minimum_watts
    return replace(cap, minimum_watts=minimum, floor_watts=floor_watts, after_watts=after)
