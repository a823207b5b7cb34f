"""Builds nodes, their power demands and their gossiped reports, for tests of how a rack divides its
budget.
"""

from cluster.base.ids import NodeId
from cluster.power.rows import AccountReport, Credit, PendingTransfer, PowerDemand
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, BudgetVersion, Epoch

BUDGET = BudgetVersion(sequence=1, watts=10_000)
"""A budget of 10 kW.

Nodes trade a budget in small units called shares. With this budget, one watt is 100,000 shares.
"""
SHARES_PER_WATT = SHARES_TOTAL // BUDGET.watts


def node(number: int) -> NodeId:
    return NodeId(number.to_bytes(16, "big"))


def nodes(count: int) -> tuple[NodeId, ...]:
    return tuple(node(number) for number in range(1, count + 1))


def wants(
    demand_watts: int,
    *,
    minimum_watts: int = 0,
    maximum_watts: int = 4000,
    priority: int = 1,
    gang: str = "",
) -> PowerDemand:
    return PowerDemand(
        demand_watts=demand_watts,
        minimum_watts=minimum_watts,
        maximum_watts=maximum_watts,
        priority=priority,
        gang=gang,
    )


def row(
    number: int,
    own_watts: int,
    demand_watts: int = 0,
    *,
    stamp: int = 1,
    epoch: Epoch = FIRST_EPOCH,
    version: BudgetVersion = BUDGET,
    maximum_watts: int = 4000,
    is_refusing: bool = False,
    is_frozen: bool = False,
    promises: tuple[PendingTransfer, ...] = (),
    credits: tuple[Credit, ...] = (),
) -> AccountReport:
    return AccountReport(
        node_id=node(number),
        stamp=stamp,
        epoch=epoch,
        shares=own_watts * SHARES_PER_WATT,
        version=version,
        demand=wants(demand_watts, maximum_watts=maximum_watts),
        is_refusing=is_refusing,
        is_frozen=is_frozen,
        promises=promises,
        credits=credits,
    )


def promise(to: int, watts: int, sequence: int = 1) -> PendingTransfer:
    return PendingTransfer(to=node(to), sequence=sequence, shares=watts * SHARES_PER_WATT)


def credit(donor: int, sequence: int = 1) -> Credit:
    return Credit(donor=node(donor), sequence=sequence)
