"""Finds a node's slot in its rack, for advice that names it."""

from cluster.base.ids import NodeId
from cluster.power.domain_ids import domain_argument, is_rack_domain
from cluster.power.ledger.domain_config import DomainConfig


def slot_of(config: DomainConfig | None, node_id: NodeId) -> tuple[str, str, int] | None:
    """Return the rack, the slot's name and its floor; None unless the domain is the node's rack."""
    if config is not None and is_rack_domain(config.domain_id):
        for slot in config.slots:
            if slot.node_id == node_id:
                return domain_argument(config.domain_id), slot.name, slot.floor_watts
    return None
