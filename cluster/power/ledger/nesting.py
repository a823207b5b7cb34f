"""Which racks a row, feed or other domain contains.

A node is *released* from a domain when its rack leaves that domain.

A domain that was created from its racks has a slot ``RACK/SLOT`` for each of their slots. A row
with other slot names contains the racks of its nodes. Any other domain, such as a feed that serves
part of a rack, contains only the nodes that it lists.

Old logs can have a *fixed* rack: none of its nodes is a member, and its whole budget is one static
load, whose slot has the ID of the rack's domain as its name.
"""

from collections.abc import Mapping

from cluster.base.ids import NodeId
from cluster.power.domain_ids import domain_argument, domain_kind, is_rack_domain
from cluster.power.ledger.domain_config import DomainConfig


def nested_slot_name(rack: str, slot: str) -> str:
    """Return the name of a rack's slot in the domains above the rack."""
    return f"{rack}/{slot}"


def rack_of_slot(name: str) -> str:
    """Return the rack in a nested slot name; empty for any other name."""
    rack, slash, _ = name.partition("/")
    return rack if slash else ""


def contained_racks(config: DomainConfig, racks: Mapping[NodeId, str]) -> frozenset[str]:
    """Return the racks whose every node belongs in a domain above them, given each node's rack."""
    if is_rack_domain(config.domain_id):
        return frozenset()
    slots = config.layout.slots
    if config.released and (leaving := config.layout.pending_removals):
        # A slot that is being removed no longer counts once its node has been released.
        holders = set(config.holders)
        slots = tuple(
            slot for slot in config.slots if slot.name not in leaving or slot.node_id in holders
        )
    found = {rack_of_slot(slot.name) for slot in slots}
    if domain_kind(config.domain_id) == "row":
        found.update(racks.get(node_id, "") for node_id in config.holders)
    return frozenset(found - {""})


def fixed_racks(config: DomainConfig) -> dict[str, int]:
    """Return the racks that count as a static load in a domain, each with its watts."""
    return {
        domain_argument(slot.name): slot.floor_watts
        for slot in config.layout.slots
        if slot.is_static and slot.name != domain_argument(slot.name)  # named by a domain ID
    }
