"""Locks a slot of a power budget while a node joins it.

Two concurrent joins to one slot would let two nodes use the same reserved watts. So a join first
signs a *claim* on the slot (see `cluster.power.ledger.claims`), and waits until the budget's
members (`holders`) have acknowledged it. Any competing claim is then visible.

The reconciler waits for every member. A manual join goes on without failed members if the others
are a majority, so that at most one side of a partition can join. Of two equal halves, the half with
the first occupied slot counts as the majority.
"""

from cluster.base.ids import NodeId
from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.claims import claim_slot, claimant_of
from cluster.power.ledger.commands import ChangeFinished, JoinCommand
from cluster.power.ledger.domain_config import DomainConfig
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.placeholders import only_name
from esnode.power.budgets.blocked_udp import udp_advice
from esnode.power.budgets.budgets import find_domain_config
from esnode.power.budgets.layout_changes import find_slot
from esnode.sdk.base.context import PowerContext, fetch_context, read_first_power
from esnode.sdk.base.errors import LogChanged, Rejected
from esnode.sdk.base.plan import Run
from esnode.sdk.power.bounds import is_majority
from esnode.sdk.power.slots import prepare_change


def absent_holders(context: PowerContext, config: DomainConfig) -> list[NodeId]:
    """Return the members that need not acknowledge a claim, or refuse if they are too many."""
    reporting = {node.node_id for node in context.machines if node.is_reporting}
    absent = [node_id for node_id in config.holders if node_id not in reporting]
    if not is_majority(config.holders, absent):
        down = [context.names.get(node_id, node_id.short) for node_id in absent]
        names = shortened_list(down)
        advice = udp_advice(context.machines, absent) or (
            "Start their agents, or power the nodes off and run "
            f"`esnode cluster recover {only_name(down, 'NODE')} --powered-off`"
        )
        raise Rejected(
            f"most nodes of {config.domain_id} must confirm that the slot is free; not reporting: "
            f"{names}. {advice}"
        )
    return absent


def lock_slot(run: Run, context: PowerContext, join: JoinCommand) -> PowerContext:
    """Claim the slot of a join, and return a snapshot in which no other node competes for it."""
    config = find_domain_config(join.domain_id, context.domain_configs, context.racks)
    claim = claim_slot(join.domain_id, find_slot(config, join.slot), join.node_id)
    absent = absent_holders(context, config)

    # The claim need not wait for absent members. Name each by its short ID and by its name.
    names = [
        name
        for node_id in absent
        for name in (node_id.short, context.names.get(node_id, node_id.short))
    ]
    prepare_change(run, context, claim, names)

    # With the claim signed, read the state again and look for a competing claim.
    holders = (node for node in context.machines if node.node_id in config.holders)
    domains = read_first_power(run.session.endpoint, holders)["currencies"]
    context = fetch_context(run.session)
    config = find_domain_config(join.domain_id, context.domain_configs, context.racks)
    pending = config.layout.pending
    holder = find_slot(config, join.slot).node_id
    is_contested = (holder in config.holders and holder != join.node_id) or any(
        change != claim and any(slot.name == join.slot for slot in change.slots)
        for change in pending.values()
    )
    # A node that has a pending change which this agent's log lacks may know of another claim.
    is_behind = any(
        change["id"] not in pending
        for domain in domains
        if domain["currency"] == join.domain_id
        for change in domain["pending_changes"]
    )
    if holder != join.node_id and (is_contested or is_behind):
        unlock_slot(run, join)
        raise LogChanged(
            f"another command is changing slot {join.slot}, so the node was not added; see "
            f"`esnode power status {domain_argument(join.domain_id)}`"
        )
    return context


def is_still_locked(config: DomainConfig, node_id: NodeId) -> bool:
    """Whether the node has its slot, but its join was interrupted before the claim ended."""
    claimants = map(claimant_of, config.layout.pending.values())
    return node_id in config.holders and node_id in claimants


def has_joined(config: DomainConfig, node_id: NodeId) -> bool:
    """Whether nothing is left of the node's join."""
    return config.has_slot(node_id) and not is_still_locked(config, node_id)


def unlock_slot(run: Run, join: JoinCommand) -> None:
    """End the node's claim, if it has one."""
    context = fetch_context(run.session)
    config = context.all_domain_configs[join.domain_id]
    for change_id, change in config.layout.pending.items():
        if claimant_of(change) == join.node_id:
            is_joined = config.has_slot(join.node_id)
            end = ChangeFinished(
                domain_id=join.domain_id, change_id=change_id, is_committed=is_joined
            )
            run.append_power(f"unlock {change_id}", end, fetch_context(run.session), is_last=False)
