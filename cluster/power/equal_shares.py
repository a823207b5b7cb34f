"""Gives each frozen node an equal part of a domain's shares, without regard to demand.

The nodes of a power budget (a *domain*) normally trade *shares*, fractions of the watts above their
fixed floors, according to demand. An operator can *freeze* a rack to return it to equal, static
caps. A frozen node says so in its account report, called a `row`, with `demand.is_fixed`.

The ledger bounds a frozen node like any other, so a freeze needs no agreement and is safe at every
step. Shares that an unreachable node holds stay with it; the others then divide the rest equally.
"""

from collections.abc import Mapping

from cluster.base.ids import NodeId
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.rows import AccountReport
from cluster.power.units import SHARES_TOTAL, shares_of, watts_of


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

    Frozen nodes first divide their own shares, because an older agent may never give any. They
    then draw on the other nodes, and last give what they cannot use to nodes in need.
    """
    equal = equal_shares(config)
    holders = [node for node in config.holders if node in rows]
    frozen = [node for node in holders if rows[node].demand.is_fixed]

    def surpluses(nodes: list[NodeId], level: int) -> dict[NodeId, int]:
        return {node: balances[node] - level for node in nodes if balances[node] > level}

    # The level is the equal share, or the group's mean if the group holds less than that.
    for group in (frozen, holders):
        mean_balance = sum(balances[node] for node in group) // max(1, len(group))
        level = min(equal, mean_balance)
        deficits = {node: level - balances[node] for node in frozen if balances[node] < level}
        if deficits:
            return surpluses(group, level), deficits

    # No frozen node is short. Another node needs its demand, but at most the equal share.
    needs = {
        node: min(equal, shares_of(rows[node].demand.demand_watts, config.version.watts))
        for node in holders
        if node not in frozen
    }
    deficits = {
        node: need - balances[node] for node, need in needs.items() if need > balances[node]
    }
    return surpluses(frozen, equal), deficits
