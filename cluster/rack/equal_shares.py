"""Gives each frozen node an equal part of a domain's shares, without regard to demand.

The ledger bounds a frozen node like any other, so a freeze needs no agreement and is safe at every
step. Shares that an unreachable node holds stay with it; the others then divide the rest equally.
"""

from collections.abc import Mapping

from cluster.base.ids import NodeId
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.rows import AccountReport
from cluster.rack.units import SHARES_TOTAL, shares_of, watts_of


def equal_shares(config: DomainConfig) -> int:
    """Return the shares of each node if all hold the same."""
    return SHARES_TOTAL // max(1, len(config.holders))


def static_watts(config: DomainConfig) -> int:
    """Return the static equal cap above a node's floor. A peak does not raise it."""
    return watts_of(equal_shares(config), config.layout.shared_watts(config.budget_watts))


def imbalance(
    rows: Mapping[NodeId, AccountReport], balances: Mapping[NodeId, int], config: DomainConfig
) -> tuple[dict[NodeId, int], dict[NodeId, int]]:
    """Return the surpluses and deficits that frozen nodes must even out, with no deadband.

    Frozen nodes are filled first. Shares that they cannot use then go to other nodes in need.
    """
    equal, holders = equal_shares(config), [node for node in config.holders if node in rows]
    level = min(equal, sum(balances.values()) // max(1, len(holders)))
    fixed = [node for node in holders if rows[node].demand.is_fixed]
    if deficits := {node: level - balances[node] for node in fixed if balances[node] < level}:
        kept = {node: level if node in holders else 0 for node in rows}
    else:
        kept = dict.fromkeys(fixed, equal)
        for node in holders:
            needed = min(equal, shares_of(rows[node].demand.demand_watts, config.version.watts))
            if node not in fixed and balances[node] < needed:
                deficits[node] = needed - balances[node]
    surpluses = {node: balances[node] - kept[node] for node in kept if balances[node] > kept[node]}
    return surpluses, deficits
