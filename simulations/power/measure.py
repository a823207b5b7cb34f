"""Measures allocation quality against an omniscient allocator of the transferable power."""

from collections.abc import Iterable

from cluster.base.ids import NodeId
from cluster.power.fair_share import target
from cluster.power.rows import PowerDemand
from cluster.power.units import SHARES_TOTAL, watts_of
from simulations.power.node import PRIORITIES, PowerNode
from simulations.power.site import Site


def wants_of(node: PowerNode) -> PowerDemand:
    """Return a node's power demand."""
    return PowerDemand(
        demand_watts=max(0, node.machine.demand_watts - node.floor_offset_watts),
        maximum_watts=max(0, node.machine.maximum_watts - node.floor_offset_watts),
        priority=PRIORITIES[node.weight],
        gang=node.gang,
    )


def held_among(site: Site, nodes: Iterable[PowerNode]) -> int:
    """Return the shares owned by, or in flight between, these nodes."""
    accounts = {node.node_id: site.checker.accounts[node.node_id] for node in nodes}
    total = sum(account.own_shares for account in accounts.values())
    for donor, account in accounts.items():
        for to, (sequence, shares) in account.outbox.items():
            recipient = accounts.get(to)
            if recipient is not None and recipient.last_in.get(donor, 0) < sequence:
                total += shares
    return total


def ideal_among(site: Site, nodes: Iterable[PowerNode]) -> dict[NodeId, int]:
    """Return the ideal allocation, in watts, of these nodes' combined shares."""
    members = list(nodes)
    budget = site.operator.rack_config.version.watts
    target_shares = target(
        held_among(site, members), {node.node_id: wants_of(node) for node in members}, budget
    )
    return {node_id: watts_of(shares, budget) for node_id, shares in target_shares.items()}


def ideal_of_rack(site: Site) -> dict[NodeId, int]:
    """Return the ideal allocation of all shares not held by dead nodes."""
    dead_shares = sum(
        account.own_shares + sum(shares for _, shares in account.outbox.values())
        for node_id, account in site.checker.accounts.items()
        if site.nodes[node_id].is_dead and not site.nodes[node_id].is_retired
    )
    budget = site.operator.rack_config.version.watts
    wants = {node.node_id: wants_of(node) for node in site.living}
    target_shares = target(SHARES_TOTAL - dead_shares, wants, budget)
    return {node_id: watts_of(shares, budget) for node_id, shares in target_shares.items()}


def missing_watts(site: Site, ideal: dict[NodeId, int]) -> int:
    """Return the demand that `ideal` would serve but the current limits do not."""
    return sum(
        max(0, min(node.machine.demand_watts, ideal[node.node_id]) - node.machine.limit_watts)
        for node in site.living
        if node.node_id in ideal
    )


def unserved_watts(site: Site) -> tuple[int, int]:
    """Return healthy nodes' shortfall from the ideal, in owned watts and in enforced watts.

    The difference is power withheld to cover nodes that have not confirmed a budget.
    """
    healthy = [node for node in site.living if node.is_up and not node.machine.is_stuck]
    ideal = ideal_among(site, healthy)
    budget = site.operator.rack_config.version.watts
    not_owned = not_in_force = 0
    for node in healthy:
        could_use = min(wants_of(node).demand_watts, ideal[node.node_id])
        owned = watts_of(site.checker.accounts[node.node_id].own_shares, budget)
        not_owned += max(0, could_use - owned)
        not_in_force += max(0, could_use + node.floor_offset_watts - node.machine.limit_watts)
    return not_owned, not_in_force


def stranded_ratio(site: Site) -> float:
    """Return the fraction of shares held by, or in flight to, agents that are down."""
    total = 0
    for node_id, account in site.checker.accounts.items():
        node = site.nodes[node_id]
        if node.is_retired:
            continue
        if node.is_up:
            total += sum(
                shares for to, (_, shares) in account.outbox.items() if not site.nodes[to].is_up
            )
        else:
            total += account.own_shares + sum(shares for _, shares in account.outbox.values())
    return total / SHARES_TOTAL


def draw_watts(site: Site) -> int:
    """Return the rack's draw above its floors."""
    return sum(machine.draw_watts for machine in site.machines)
