"""Explains a node's floor, and names the settings that change it.

A node's *floor* is the most that it can draw with every device at its lowest power limit. It
includes the *reserve*, an allowance for the parts that cannot be capped, such as fans and drives.
The node's *slot*, its entry in the rack's budget, sets a floor aside for it, and the two figures
should agree.
"""

from collections.abc import Sequence
from math import ceil

from cluster.power.ledger.commands import ChangePrepared, Slot
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.layout import Layout
from esnode.base.text import watts_text
from esnode.model.documents.floors import FloorParts
from esnode.model.documents.power import NodePowerStatus
from esnode.model.feedback import UNCONFIRMED
from esnode.power.budgets.floor_advice import ROUND_WATTS, round_up_to_step, suggested_floor_watts
from esnode.power.budgets.inventory import InventoryNode

_SOURCES = {
    "server": "the default for a server",
    "workstation": "the default for a workstation",
    "kept": "a server's default, as the node has several CPUs or a budget from before 0.6.0",
    "configured": "as configured",
    "metered": "raised by the node's meter",
}
"""Where a node's reserve comes from, by the `reserve_source` that the node reports."""
_SPARE_RATIO = 1.05
"""A slot's floor may exceed the node's by this much, as after calibration, without advice."""


def needed_floors(config: DomainConfig, machines: Sequence[InventoryNode]) -> tuple[Slot, ...]:
    """Return the slots whose nodes cannot be capped to their floors, at the floors they need."""
    holders = set(config.holders)
    lowest = {
        node.node_id: config.portions.of(node.node_id).on_circuit(ceil(node.lowest_watts or 0))
        for node in machines
        if node.node_id in holders
    }
    return tuple(
        Slot(name=slot.name, floor_watts=lowest[slot.node_id])
        for slot in config.slots
        if slot.node_id in holders and lowest.get(slot.node_id, 0) > slot.floor_watts
    )


def needed_layout(config: DomainConfig, machines: Sequence[InventoryNode]) -> Layout:
    """Return a domain's layout with every floor raised to what its node needs."""
    raised = ChangePrepared(domain_id=config.domain_id, slots=needed_floors(config, machines))
    return config.layout.applying(raised)


def is_floor_off(needed_watts: int, slot_watts: int) -> bool:
    """Whether a slot's floor is too low for its node, or wastes watts."""
    return not needed_watts <= slot_watts <= _SPARE_RATIO * needed_watts + ROUND_WATTS


def is_reserve_contradicted(power: NodePowerStatus | None) -> bool:
    """Whether a node's power document says that its meter shows more than its reserve allows."""
    cap = power.get("cap") if power else None
    return cap is not None and cap.get("draw_source") == UNCONFIRMED


def explain_floor(
    names: Sequence[str],
    parts: FloorParts,
    slot: tuple[str, str, int] | None = None,
    *,
    is_reserve_low: bool = False,
) -> str:
    """Explain the `floor_parts` that these nodes share. `slot` is a rack, a slot and its floor."""
    floor_watts = parts["floor_watts"]
    gpus_watts = parts["gpus_watts"]
    cpus_watts = parts["cpus_watts"]
    reserve_watts = parts["reserve_watts"]
    source = _SOURCES.get(parts["reserve_source"], parts["reserve_source"])
    uncapped_parts = "fans and other parts" if cpus_watts else "fans, CPUs and other parts"
    terms = (
        f"{watts_text(gpus_watts)} for GPUs at their lowest",
        f"{watts_text(cpus_watts)} for CPUs" if cpus_watts else "",
        f"{watts_text(reserve_watts)} for {uncapped_parts} ({source})",
        f"{watts_text(max(0, floor_watts - gpus_watts - cpus_watts - reserve_watts))} of supply "
        "losses",
    )
    subject = (
        f"{names[0]} needs" if len(names) == 1 else f"{names[0]} and {len(names) - 1} more need"
    )
    text = (
        f"{subject} a floor of {watts_text(floor_watts)}: {' + '.join(filter(None, terms))}. "
        f"To change the {watts_text(reserve_watts)}, set `power_rest_watts` on the node and "
        "restart its agent."
    )
    if slot is None:
        rounded = round_up_to_step(floor_watts)
        if rounded != floor_watts:
            text += f" A budget rounds that floor up to {watts_text(rounded)}."
        return text
    rack, name, slot_watts = slot
    if is_reserve_low and slot_watts >= floor_watts:
        text += (
            f" Its slot keeps a floor of {watts_text(slot_watts)}; do not lower that, because the "
            "node's meter shows more load than this reserve allows."
        )
    elif is_floor_off(floor_watts, slot_watts):
        suggested_watts = suggested_floor_watts(floor_watts, parts["reserve_source"])
        verb = "raise" if slot_watts < floor_watts else "lower"
        text += (
            f" Its slot keeps a floor of {watts_text(slot_watts)}; {verb} that with "
            f"`esnode power slot set {rack} {name} --floor {suggested_watts}W`."
        )
    return text
