"""A peer reports impossible values for its budget or its demand.

The code that divides the rack's watts ignores or clamps them.
"""

from dataclasses import replace

import pytest

from cluster.power.rebalancing import Rebalancer, bounded_demand
from cluster.power.rows import AccountReport, PowerDemand
from cluster.power.units import BudgetVersion
from tests.support.builders.rack_rows import BUDGET, SHARES_PER_WATT, node, nodes, row, wants

NOW = 100.0


def rebalancer_with(*rows: AccountReport) -> Rebalancer:
    rebalancer = Rebalancer()
    for one in rows:
        rebalancer.record_report(one, NOW)
    return rebalancer


@pytest.mark.parametrize(
    "watts", [pytest.param(2**60, id="more than any"), pytest.param(10_001, id="a little more")]
)
def test_row_with_unknown_budget_version_lowers_no_cap(watts: int) -> None:
    hostile = row(2, 2500, version=BudgetVersion(sequence=0, watts=watts))
    rebalancer = rebalancer_with(hostile, row(3, 2500), row(4, 2500))

    lowered = rebalancer.coverage(
        row(1, 2500), nodes(4), (BUDGET,), known_for_seconds=10.0, now=NOW, last_in={}
    )

    assert lowered == 0


def test_row_without_valid_budget_counts_at_the_largest_budget() -> None:
    cut = BudgetVersion(sequence=2, watts=9_000)
    hostile = row(2, 2500, version=BudgetVersion(sequence=0, watts=2**60))
    others = [row(number, 2500, version=cut) for number in (1, 3, 4)]
    rebalancer = rebalancer_with(hostile, *others[1:])

    lowered = rebalancer.coverage(
        others[0], nodes(4), (BUDGET, cut), known_for_seconds=10.0, now=NOW, last_in={}
    )

    assert lowered == 84


@pytest.mark.parametrize(
    ("said", "counted"),
    [
        pytest.param(wants(900, minimum_watts=400), (900, 400, 4000), id="what is possible"),
        pytest.param(
            wants(2**62, minimum_watts=2**62, maximum_watts=2**62, priority=0),
            (10_000, 4000, 10_000),
            id="all there is",
        ),
        pytest.param(wants(100, minimum_watts=500, maximum_watts=300), (100, 300, 300), id="odd"),
    ],
)
def test_peer_demand_and_minimum_are_clamped(
    said: PowerDemand, counted: tuple[int, int, int]
) -> None:
    bounded = bounded_demand(said, BUDGET.watts, 10)

    assert (bounded.demand_watts, bounded.minimum_watts, bounded.maximum_watts) == counted


def test_one_false_row_cannot_park_other_nodes() -> None:
    greedy = replace(
        row(2, 0), demand=wants(2**62, minimum_watts=2**62, maximum_watts=2**62, priority=0)
    )
    count = 10
    others = [row(number, 1000, 1000, maximum_watts=1000) for number in range(3, count + 1)]
    own = replace(row(1, 2000), demand=wants(1500, minimum_watts=800))
    rebalancer = rebalancer_with(greedy, *others)

    gifts = rebalancer.propose_transfers(own, nodes(count), BUDGET.watts, NOW, last_in={})

    given = sum(gift.shares for gift in gifts if gift.to == node(2))
    assert given <= 1200 * SHARES_PER_WATT
