"""Which racks a row, feed or other domain contains.

A domain that was created from its racks has a slot ``RACK/SLOT`` for each of their slots. A row
with other slot names contains the racks of its nodes. Any other domain, such as a feed that serves
part of a rack, contains only the nodes that it lists.
"""

from collections.abc import Mapping

from cluster.base.ids import NodeId
from cluster.rack.domain_ids import domain_kind, is_rack_domain
from cluster.rack.ledger.domain_config import DomainConfig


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
    found = {rack_of_slot(slot.name) for slot in config.layout.slots}
    if domain_kind(config.domain_id) == "row":
        found.update(racks.get(node_id, "") for node_id in config.holders)
    return frozenset(found - {""})
