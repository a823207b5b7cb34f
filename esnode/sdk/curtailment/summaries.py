"""Decides whether a temporary limit can be planned without reading every rack.

The status of a large cluster omits the nodes of each rack whose gossiped summary is an all-clear.
An all-clear confirms that every node can be capped to its floor in the rack's own budget. The
budgets and floors themselves are in the operator log.
"""

from collections.abc import Iterable, Sequence

from cluster.power.domain_ids import domain_kind, rack_domain_id
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.nesting import rack_of_slot
from esnode.model.releases import is_unsupported
from esnode.power.curtailment.plan import RackTarget
from esnode.sdk.base.context import PowerContext
from esnode.sdk.curtailment.limit_warnings import metered_racks


def unread_slots(
    context: PowerContext, configs: Iterable[DomainConfig]
) -> list[tuple[DomainConfig, Slot]]:
    """Return the slots of those members of the domains that the status has omitted."""
    if not context.summarized_racks:
        return []
    listed = context.names
    found: list[tuple[DomainConfig, Slot]] = []
    for config in configs:
        unread = {node_id for node_id in config.holders if node_id not in listed}
        found += ((config, slot) for slot in config.slots if slot.node_id in unread)
    return found


def are_summaries_enough(
    context: PowerContext,
    targets: Sequence[RackTarget],
    versions: Iterable[str],
    *,
    is_total: bool,
    is_mean: bool,
) -> bool:
    """Whether reading the omitted nodes could change neither the targets nor their shortfalls."""
    unread = unread_slots(context, (target.config for target in targets))
    # If a row's slot does not name its rack, only the node tells which racks the row contains.
    in_scope = unread_slots(context, context.domain_configs.values()) if is_total else unread
    for config, slot in in_scope:
        if domain_kind(config.domain_id) == "row" and not rack_of_slot(slot.name):
            return False
    if not unread:
        return True
    # An unsupported agent's all-clear may not cover the floors.
    if any(map(is_unsupported, versions)):
        return False
    # A mean can go below the floors only if every node has a meter.
    below_floors = {target.rack for target in targets if target.watts < target.reachable_watts}
    if is_mean and not below_floors <= metered_racks(context):
        return False
    return _are_floors_confirmed(context, unread)


def _are_floors_confirmed(context: PowerContext, unread: list[tuple[DomainConfig, Slot]]) -> bool:
    """Whether each slot sets aside at least the floor that its node's rack has confirmed."""
    confirmed_watts = {
        slot.node_id: slot.floor_watts
        for rack in context.summarized_racks
        if (config := context.domain_configs.get(rack_domain_id(rack)))
        for slot in config.slots
        if not slot.is_static
    }
    for config, slot in unread:
        if slot.node_id is None or (watts := confirmed_watts.get(slot.node_id)) is None:
            return False
        if config.portions.of(slot.node_id).on_circuit(watts) > slot.floor_watts:
            return False
    return True
