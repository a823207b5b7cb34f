"""Derives the slots of a row, feed or site from those of its racks.

A node in a row is a member of both budgets, and obeys the lower cap.

A rack normally appears in such a domain with all of its slots. An earlier release may have stored
a rack as *fixed*: it then appears as one static load, until a site file is applied.
"""

import re
from collections.abc import Collection, Iterable, Sequence

from cluster.base.structs import replace
from cluster.power.domain_ids import domain_argument, is_rack_domain, rack_domain_id
from cluster.power.ledger.commands import (
    NAME_CHARACTERS_MAX,
    ChangePrepared,
    Slot,
    fits_genesis,
    slots_max,
)
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.nesting import (
    contained_racks,
    fixed_racks,
    nested_slot_name,
    rack_of_slot,
)
from esnode.base.inputs.errors import shortened, shortened_list
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.genesis_file import RackSpec, SlotSpec
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.layout_changes import check_no_pending_change


def racks_in(config: DomainConfig, machines: Iterable[InventoryNode]) -> frozenset[str]:
    """Return the racks that a domain above racks contains."""
    if is_rack_domain(config.domain_id):  # spares a pass over all nodes for each rack
        return frozenset()
    return contained_racks(config, {node.node_id: node.rack for node in machines})


def racks_under(config: DomainConfig, machines: Iterable[InventoryNode]) -> frozenset[str]:
    """Return the racks that load a domain: those that it contains, and the fixed ones."""
    return racks_in(config, machines).union(fixed_racks(config))


def slots_by_rack(config: DomainConfig, machines: Iterable[InventoryNode]) -> dict[str, list[str]]:
    """Return the names of each rack's slots in a domain, also while the rack joins or leaves."""
    racks = {node.node_id: node.rack for node in machines}
    slots = dict[str, list[str]]()
    contained = contained_racks(config, racks)
    for slot in config.slots:
        node_rack = racks.get(slot.node_id) if slot.node_id else None
        if rack := rack_of_slot(slot.name) or (node_rack if node_rack in contained else ""):
            slots.setdefault(rack, []).append(slot.name)
    return slots


def fixed_slot(rack: str, watts: int) -> Slot:
    """Return the static load that stands for a fixed rack."""
    return Slot(name=rack_domain_id(rack), floor_watts=watts, is_static=True)


def domains_above(
    rack: str, configs: Iterable[DomainConfig], machines: Sequence[InventoryNode]
) -> list[DomainConfig]:
    """Return the domains that contain a rack."""
    return [config for config in configs if rack in racks_in(config, machines)]


def check_domain_name(name: str) -> None:
    """Refuse a name that cannot be used for a new domain above racks."""
    is_valid = re.fullmatch("[a-z0-9-]+:[a-z0-9-]+", name) and len(name) <= NAME_CHARACTERS_MAX
    if not is_valid or is_rack_domain(name):
        raise PowerCommandError(
            f"{shortened(name)!r} cannot name a domain of racks. Use KIND:NAME, such as row:a or "
            f"feed:b, with at most {NAME_CHARACTERS_MAX} lower-case letters, digits and hyphens",
            is_usage=True,
        )


def nested_spec(domain_id: str, budget_watts: int, racks: Sequence[DomainConfig]) -> RackSpec:
    """Return a domain with every slot and static load of these racks, and their largest margin."""
    slots = [slot for config in racks for slot in nested_slots(config)]
    if not fits_genesis(domain_id, [slot.name for slot in slots]):
        raise PowerCommandError(
            f"these racks have {len(slots)} slots, and a power domain can have "
            f"{slots_max(domain_id)}, or fewer with long names. Divide the budget among several "
            "smaller domains"
        )
    return RackSpec(
        domain_id=domain_id,
        budget_watts=budget_watts,
        margin_ppm=max(config.layout.margin_ppm for config in racks),
        slots=tuple(slots),
    )


def nested_slots(rack: DomainConfig) -> list[SlotSpec]:
    """Return a rack's slots as a domain above it has them. A retired node's slot is empty."""
    check_no_pending_change(rack)
    slots = []
    for slot in rack.slots:
        node = None
        if slot.node_id and (slot.is_static or slot.node_id in rack.holders):
            node = slot.node_id.hex()
        slots.append(
            SlotSpec(
                name=slot_name_above(domain_argument(rack.domain_id), slot.name),
                node=node,
                floor_watts=slot.floor_watts,
                is_static=slot.is_static,
            )
        )
    return slots


def slot_name_above(rack: str, slot: str) -> str:
    """Return the name of a rack's slot in the domains above; raises if that is too long."""
    name = nested_slot_name(rack, slot)
    if len(name) > NAME_CHARACTERS_MAX:
        raise PowerCommandError(
            f"{name} is too long for a slot of a row or feed: rack and slot together can have "
            f"{NAME_CHARACTERS_MAX - 1} characters. Use a shorter slot name"
        )
    return name


def nested_change(
    above: DomainConfig, rack: DomainConfig, change: ChangePrepared
) -> ChangePrepared | None:
    """Return what a change to a rack's slots requires of a domain above; None if nothing."""
    name = domain_argument(rack.domain_id)
    slots = []
    for slot in change.slots:
        nested = above.layout.slot(nested_slot_name(name, slot.name))
        # The domain above gains the slots that are new to the rack, and follows changed floors. An
        # existing rack slot that the domain above lacks stays out.
        is_new = nested is None and rack.layout.slot(slot.name) is None
        if is_new or (nested is not None and nested.floor_watts != slot.floor_watts):
            slots.append(replace(slot, name=slot_name_above(name, slot.name)))
    names = (nested_slot_name(name, slot) for slot in change.removed)
    removed = tuple(slot for slot in names if above.layout.slot(slot) is not None)
    if not slots and not removed:
        return None
    return ChangePrepared(domain_id=above.domain_id, slots=tuple(slots), removed=removed)


def check_any_member(racks: Collection[str], fixed: Collection[str]) -> None:
    """Refuse a domain that no node would enforce."""
    if set(racks) <= set(fixed):
        raise PowerCommandError(
            f"every rack of the domain ({shortened_list(sorted(racks))}) would be a static load, "
            "so no node would enforce its budget; keep a rack that shares its power"
        )
