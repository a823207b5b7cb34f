"""Property tests of how nodes give watts to each other, for any reports of their demand."""

from hypothesis import given, settings
from hypothesis import strategies as some

from cluster.base.ids import NodeId
from cluster.power.rebalancing import Rebalancer
from cluster.power.rows import AccountReport, PendingTransfer, PowerDemand
from cluster.power.units import FIRST_EPOCH, SHARES_TOTAL, BudgetVersion, watts_of
from tests.support.builders.rack_rows import node
from tests.support.examples import examples

BUDGET_WATTS = 12_000
VERSION = BudgetVersion(sequence=1, watts=BUDGET_WATTS)
NOW = 50.0


@some.composite
def racks(draw: some.DrawFn) -> list[AccountReport]:
    """Generate the power reports of a rack's nodes.

    Their shares add up to the whole budget, and their demands are arbitrary.
    """
    count = draw(some.integers(2, 10))
    cuts = sorted(
        draw(some.lists(some.integers(0, SHARES_TOTAL), min_size=count - 1, max_size=count - 1))
    )
    owned = [high - low for low, high in zip([0, *cuts], [*cuts, SHARES_TOTAL], strict=True)]
    rows = []
    for number, shares in enumerate(owned, 1):
        wants = PowerDemand(
            demand_watts=draw(some.integers(0, 4000)),
            minimum_watts=draw(some.sampled_from((0, 0, 0, 300))),
            maximum_watts=draw(some.sampled_from((1000, 4000))),
            priority=draw(some.integers(0, 3)),
            gang=draw(some.sampled_from(("", "", "", "a"))),
        )
        promises = ()
        if draw(some.booleans()) and shares > 1000:
            part = draw(some.integers(1, shares))
            to = node(draw(some.integers(1, count)))
            if to != node(number):
                promises = (PendingTransfer(to=to, sequence=1, shares=part),)
                shares -= part
        rows.append(
            AccountReport(
                node_id=node(number),
                stamp=1,
                epoch=FIRST_EPOCH,
                shares=shares,
                version=VERSION,
                demand=wants,
                promises=promises,
            )
        )
    return rows


def all_transfers(
    rows: list[AccountReport], members: list[NodeId]
) -> dict[tuple[NodeId, NodeId], int]:
    """Return the shares that each node proposes to transfer, by (donor, recipient)."""
    given: dict[tuple[NodeId, NodeId], int] = {}
    for own in rows:
        market = Rebalancer()
        for row in rows:
            if row.node_id != own.node_id:
                market.record_report(row, NOW)
        for gift in market.propose_transfers(own, members, BUDGET_WATTS, NOW, last_in={}):
            given[own.node_id, gift.to] = gift.shares
    return given


def settled(
    row: AccountReport, given: dict[tuple[NodeId, NodeId], int], rows: list[AccountReport]
) -> AccountReport:
    """Return a node's power report as it will be once every transfer of shares has arrived."""
    shares = row.shares
    for other in rows:
        shares += sum(one.shares for one in other.promises if one.to == row.node_id)
    for (donor, to), amount in given.items():
        shares += amount * ((to == row.node_id) - (donor == row.node_id))
    return AccountReport(
        node_id=row.node_id,
        stamp=row.stamp + 1,
        epoch=row.epoch,
        shares=shares,
        version=row.version,
        demand=row.demand,
    )


@given(racks())
def test_node_never_transfers_to_itself_or_more_than_it_holds(rows: list[AccountReport]) -> None:
    given = all_transfers(rows, [row.node_id for row in rows])

    for row in rows:
        own = [amount for (donor, _), amount in given.items() if donor == row.node_id]
        assert sum(own) <= row.shares
        assert all(amount > 0 for amount in own)
    assert all(donor != to for donor, to in given)


@given(racks())
def test_consistent_rows_give_few_transfers_and_no_node_does_both_sides(
    rows: list[AccountReport],
) -> None:
    given = all_transfers(rows, [row.node_id for row in rows])

    donors = {donor for donor, _ in given}
    recipients = {to for _, to in given}
    assert not donors & recipients
    assert len(given) <= len(rows) - 1


@given(racks())
def test_rebalancing_is_independent_of_member_order(rows: list[AccountReport]) -> None:
    members = [row.node_id for row in rows]

    assert all_transfers(rows, members) == all_transfers(rows, members[::-1])


@settings(max_examples=examples(60))
@given(racks())
def test_rebalancing_converges(rows: list[AccountReport]) -> None:
    members = [row.node_id for row in rows]
    total = sum(settled(row, {}, rows).shares for row in rows)

    for _ in range(8):
        given = all_transfers(rows, members)
        is_moving = bool(given) or any(row.promises for row in rows)
        rows = [settled(row, given, rows) for row in rows]
        assert sum(row.shares for row in rows) == total
        if not is_moving:
            break

    assert all_transfers(rows, members) == {}


@given(racks(), some.integers(0, 12_000), some.integers(0, 10))
def test_confirmed_nodes_cover_the_worst_case_excess(
    rows: list[AccountReport], smaller_watts: int, confirmed_count: int
) -> None:
    newest = BudgetVersion(sequence=2, watts=smaller_watts)
    rows = [settled(row, {}, rows) for row in rows]
    known = [
        AccountReport(
            node_id=row.node_id,
            stamp=row.stamp,
            epoch=row.epoch,
            shares=row.shares,
            version=newest if index <= confirmed_count else VERSION,
        )
        for index, row in enumerate(rows)
    ]
    members = [row.node_id for row in rows]
    covered = 0
    for own in known[: confirmed_count + 1]:
        market = Rebalancer()
        for row in known:
            market.record_report(row, NOW)
        covered += market.coverage(own, members, (VERSION, newest), 60.0, NOW + 60, last_in={})

    confirmed = sum(row.shares for row in known[: confirmed_count + 1])
    excess = sum(
        watts_of(row.shares, BUDGET_WATTS) - watts_of(row.shares, smaller_watts) - 1
        for row in known[confirmed_count + 1 :]
    )
    assert covered >= excess or confirmed == 0
