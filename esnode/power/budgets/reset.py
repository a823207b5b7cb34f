"""Plans the two records that give a power domain new ledgers; see `esnode.power.rack.reset`.

Each member of a power budget records its *shares*, its part of the power, in a *ledger* on its
disk. A ledger that was lost or restored from a backup cannot be trusted, and is *quarantined*: its
node uses no shares. A reset starts over. The first record quarantines every ledger, each node then
reveals a token to show that it has lowered its cap, and the second record lists the tokens and
divides the shares equally.
"""

from collections.abc import Collection, Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.power.domain_ids import rack_domain_id
from cluster.power.ledger.commands import RetireCommand
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.nesting import rack_of_slot
from cluster.power.units import FIRST_EPOCH, Epoch
from esnode.power.budgets.blocked_udp import udp_advice
from esnode.power.budgets.errors import PowerCommandError, raise_if_any
from esnode.power.budgets.inventory import InventoryNode


def plan_reset(
    config: DomainConfig, machines: Sequence[InventoryNode], off: Collection[NodeId]
) -> RetireCommand:
    """Build the record that quarantines every ledger. `off` are confirmed to be powered off.

    If no member remains, reporting nodes of its racks take the members' slots.

    Raises:
        PowerCommandError: a member neither reports nor is confirmed to be off, or does both.
    """
    by_id = {node.node_id: node for node in machines}
    problems = [
        f"{by_id[node_id].name} is not a member of {config.domain_id}"
        for node_id in off
        if node_id in by_id and node_id not in config.holders
    ]
    for node_id in config.holders:
        node = by_id.get(node_id)
        name = str(node_id) if node is None else node.name
        is_reporting = node is not None and node.is_reporting
        if advice := udp_advice([node] if node else [], [node_id]):
            problems.append(advice)
        elif is_reporting and node_id in off:
            problems.append(f"{name} is reporting, so it may still draw power; power it off first")
        elif not is_reporting and node_id not in off:
            problems.append(
                f"{name} is not reporting, and may still use its shares; start its agent, or "
                f"verify that it is off and pass --powered-off {name}"
            )
    raise_if_any(problems)
    added = () if set(config.holders) - set(off) else _successors(config, machines)
    # The present epoch is the one after the latest that a record has ended.
    epochs = ((record.epoch.number + 1, record.rank) for record in config.retired)
    closed = max(epochs, default=FIRST_EPOCH)
    return RetireCommand(
        domain_id=config.domain_id,
        epoch=Epoch(*closed),
        rank=0,
        members=config.holders,
        retired=tuple(node_id for node_id in config.holders if node_id in off),
        added=added,
        reset_tokens=(),
    )


def _successors(
    config: DomainConfig, machines: Sequence[InventoryNode]
) -> tuple[tuple[NodeId, str], ...]:
    """Give the members' slots to reporting nodes that have none, where the floor fits."""
    retired = config.retired_nodes
    free = [slot for slot in config.slots if not slot.is_static]
    added = []
    for node in machines:
        is_new = not config.has_slot(node.node_id) and node.node_id not in retired
        if is_new and node.is_reporting:
            is_own = config.domain_id == rack_domain_id(node.rack)
            # In a domain above the racks, a node may take only a slot of its own rack.
            in_rack = (slot for slot in free if is_own or rack_of_slot(slot.name) == node.rack)
            fitting = (slot for slot in in_rack if (node.lowest_watts or 0) <= slot.floor_watts)
            if slot := next(fitting, None):
                free.remove(slot)
                added.append((node.node_id, slot.name))
    if not added:
        raise PowerCommandError(
            f"no node would remain in {config.domain_id}; join a new node to the cluster first. "
            "Its lowest cap must fit the floor of a slot"
        )
    return tuple(added)


def plan_reopening(first: RetireCommand, tokens: Mapping[NodeId, str]) -> RetireCommand:
    """Build the record that opens the new ledgers, from the token of every remaining node."""
    return RetireCommand(
        domain_id=first.domain_id,
        epoch=Epoch(first.epoch.number + 1, first.rank),
        rank=0,
        members=first.signers,
        retired=(),
        reset_tokens=tuple(tokens[node_id] for node_id in first.signers),
    )
