"""From its peers' reports of their demand, a node decides how many of its watts to give to each
peer.
"""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from cluster.base.ids import NodeId
from cluster.power.rebalancing import (
    GRACE_SECONDS,
    ROW_ALIVE_SECONDS,
    ProposedTransfer,
    Rebalancer,
    burst_deadband_watts,
    deadband_watts,
)
from cluster.power.rows import AccountReport
from cluster.power.units import BudgetVersion, Epoch
from tests.support.builders.rack_rows import (
    BUDGET,
    SHARES_PER_WATT,
    credit,
    node,
    nodes,
    promise,
    row,
    wants,
)

NOW = 100.0
SMALLER = BudgetVersion(sequence=2, watts=7_000)


def rebalancer_with(*rows: AccountReport) -> Rebalancer:
    received = Rebalancer()
    for one in rows:
        received.record_report(one, NOW)
    return received


def transfers_in_watts(
    own: AccountReport,
    *others: AccountReport,
    members: Sequence[NodeId] = (),
    last_in: dict[int, int] | None = None,
) -> dict[int, float]:
    """Return the watts that the node `own` transfers to each other node."""
    among = members or sorted(one.node_id for one in (own, *others))
    given = rebalancer_with(*others).propose_transfers(
        own,
        among,
        BUDGET.watts,
        NOW,
        last_in={node(n): sequence for n, sequence in (last_in or {}).items()},
    )
    return {int.from_bytes(gift.to, "big"): gift.shares / SHARES_PER_WATT for gift in given}


def test_surplus_goes_to_the_node_with_a_deficit() -> None:
    assert transfers_in_watts(row(1, 3000, 1000), row(2, 1000, 3000)) == {2: 2000.0}


@pytest.mark.parametrize(("count", "watts"), [(8, 300), (40, 250)])
def test_newly_busy_node_gets_its_part_although_each_surplus_is_within_the_deadband(count, watts):
    rows = [*(row(n, watts, 3000) for n in range(1, count + 1)), row(count + 1, 0, 3000)]
    target = count * watts / (count + 1)

    given = [transfers_in_watts(own, *(one for one in rows if one is not own)) for own in rows]

    assert {to for one in given for to in one} == {count + 1}
    parts = [one.get(count + 1, 0) for one in given[:count]]
    assert target - 15 <= sum(parts) <= target + 1
    assert watts - max(parts) > target - 20  # no donor asks for watts back


def test_small_surpluses_never_take_a_donor_below_its_minimum() -> None:
    at_minimum = wants(3000, minimum_watts=195)
    rows = [replace(row(n, 200, 3000), demand=at_minimum) for n in range(1, 41)]

    given = transfers_in_watts(rows[0], *rows[1:], row(41, 0, 3000))

    assert 200 - sum(given.values()) >= 195


def test_node_with_a_deficit_transfers_nothing() -> None:
    assert transfers_in_watts(row(2, 1000, 3000), row(1, 3000, 1000)) == {}


def test_each_donor_transfers_its_own_part() -> None:
    rows = [row(1, 1500, 500), row(2, 1500, 500), row(3, 0, 1500), row(4, 0, 500)]

    given = [transfers_in_watts(rows[i], *rows[:i], *rows[i + 1 :]) for i in range(4)]

    assert given == [{3: 1000.0}, {3: 500.0, 4: 500.0}, {}, {}]


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(row(2, 1000, 3000, is_refusing=True), id="its hardware refuses"),
        pytest.param(row(2, 1000, 3000, is_frozen=True), id="it is frozen"),
        pytest.param(row(2, 1000, 3000, epoch=Epoch(2, 0)), id="it is in another epoch"),
    ],
)
def test_no_transfer_is_planned_with_an_ineligible_node(other: AccountReport) -> None:
    assert transfers_in_watts(row(1, 3000, 1000), other) == {}


def test_no_transfer_is_planned_with_a_silent_node() -> None:
    own, other = row(1, 3000, 1000), row(2, 1000, 3000)
    received = rebalancer_with(other)

    in_time = received.propose_transfers(
        own, nodes(2), BUDGET.watts, NOW + ROW_ALIVE_SECONDS, last_in={}
    )
    too_late = received.propose_transfers(
        own, nodes(2), BUDGET.watts, NOW + ROW_ALIVE_SECONDS + 0.1, last_in={}
    )

    assert in_time == (ProposedTransfer(to=node(2), shares=2000 * SHARES_PER_WATT),)
    assert too_late == ()


def test_duplicate_row_does_not_refresh_its_age() -> None:
    received = rebalancer_with(row(2, 1000, 3000, stamp=7))

    assert not received.record_report(row(2, 1000, 3000, stamp=7), NOW + 5)
    assert not received.record_report(row(2, 9000, 0, stamp=6), NOW + 5)

    assert received.age_seconds(node(2), NOW + 9) == 9.0
    assert received.silent(nodes(2), NOW + 9) == nodes(2)
    assert received.row(node(2)) == row(2, 1000, 3000, stamp=7)


def test_newer_row_replaces_the_older() -> None:
    received = rebalancer_with(row(2, 1000, 3000, stamp=7))

    assert received.record_report(row(2, 2000, 3000, stamp=8), NOW + 5)

    assert received.is_alive(node(2), NOW + 9)
    assert received.silent(nodes(2), NOW + 9) == (node(1),)


def test_a_forgotten_node_is_unknown() -> None:
    received = rebalancer_with(row(2, 1000, 3000))

    received.forget(node(2))

    assert received.row(node(2)) is None
    assert received.age_seconds(node(2), NOW) is None


def test_nonmember_receives_no_transfer() -> None:
    own, other = row(1, 3000, 1000), row(2, 1000, 3000)

    assert transfers_in_watts(own, other, members=(node(1),)) == {}
    assert transfers_in_watts(own, other, members=(node(2), node(3))) == {}


def test_frozen_node_starts_no_transfer() -> None:
    assert transfers_in_watts(row(1, 3000, 1000, is_frozen=True), row(2, 1000, 3000)) == {}


def test_refusing_node_still_plans_transfers() -> None:
    assert transfers_in_watts(row(1, 3000, 1000, is_refusing=True), row(2, 1000, 3000)) == {
        2: 2000.0
    }


def test_without_a_budget_nothing_moves() -> None:
    given = rebalancer_with(row(2, 1000, 3000)).propose_transfers(
        row(1, 3000), nodes(2), 0, NOW, last_in={}
    )

    assert given == ()


def test_deficit_covered_by_a_promise_is_not_filled_twice() -> None:
    own = row(1, 1100, 1000)
    donor = row(2, 1000, 1000, promises=(promise(3, 1000),))

    assert transfers_in_watts(own, donor, row(3, 1000, 2000)) == {}
    assert transfers_in_watts(own, replace(donor, promises=()), row(3, 1000, 2000)) == {3: 100.0}


def test_a_promise_that_arrived_is_counted_once() -> None:
    own = row(1, 2000, 1000)
    donor = row(2, 1000, 1000, promises=(promise(3, 1000, sequence=4),))
    recipient = row(3, 2000, 3000, credits=(credit(2, sequence=4),))

    assert transfers_in_watts(own, donor, recipient) == {3: 1000.0}


def test_an_older_credit_does_not_hide_a_promise() -> None:
    own = row(1, 1100, 1000)
    donor = row(2, 1000, 1000, promises=(promise(3, 1000, sequence=4),))
    recipient = row(3, 2000, 3000, credits=(credit(2, sequence=3), credit(1, sequence=9)))

    assert transfers_in_watts(own, donor, recipient) == {}


@pytest.mark.parametrize(
    ("last_in", "expected"),
    [
        pytest.param({}, {}, id="shares are in transit to the node"),
        pytest.param({2: 1}, {3: 1000.0}, id="they are credited and counted once"),
    ],
)
def test_node_gives_only_after_incoming_transfers_are_credited(
    last_in: dict[int, int], expected: dict[int, float]
) -> None:
    own = row(1, 2000, 1000)
    donor = row(2, 1000, 1000, promises=(promise(1, 1000),))

    assert transfers_in_watts(own, donor, row(3, 1000, 2000), last_in=last_in) == expected


def test_transfers_do_not_cross() -> None:
    own = row(1, 300, 0)
    donor = row(2, 1000, 1000, promises=(promise(1, 1000),))

    assert transfers_in_watts(own, donor, row(3, 1000, 2000)) == {}


def test_pending_transfer_blocks_a_second_to_the_same_peer() -> None:
    own = row(1, 3000, 1000, promises=(promise(2, 100),))

    assert transfers_in_watts(own, row(2, 1000, 2000), row(3, 1000, 2000)) == {3: 1000.0}


@pytest.mark.parametrize(
    ("spare", "lacking", "expected"),
    [
        pytest.param(41, [41], {2: 41.0}, id="both outside"),
        pytest.param(40, [40], {}, id="the donor inside"),
        pytest.param(60, [20, 20, 20], {}, id="the takers inside their half"),
        pytest.param(61, [20, 20, 21], {4: 21.0}, id="one taker outside its half"),
    ],
)
def test_differences_within_the_deadband_cause_no_transfer(
    spare: int, lacking: list[int], expected: dict[int, float]
) -> None:
    recipients = [row(n, 1000, 1000 + lacks) for n, lacks in enumerate(lacking, 2)]

    assert transfers_in_watts(row(1, 1000 + spare, 1000), *recipients) == expected


@pytest.mark.parametrize(
    ("maximum_watts", "need", "burst"),
    [
        pytest.param(0, 40, 80, id="nothing"),
        pytest.param(1000, 40, 80, id="a small node"),
        pytest.param(4000, 40, 200, id="the node of the model"),
        pytest.param(10_200, 102, 510, id="a large node"),
    ],
)
def test_deadband_scales_with_the_power_range(maximum_watts: int, need: int, burst: int) -> None:
    range_of = wants(0, maximum_watts=maximum_watts)

    assert (deadband_watts(range_of), burst_deadband_watts(range_of)) == (need, burst)


@pytest.mark.parametrize(
    ("too_much", "expected"),
    [
        pytest.param(200, {}, id="inside the wide band"),
        pytest.param(201, {2: 201.0}, id="outside of it"),
    ],
)
def test_burst_headroom_moves_only_beyond_its_deadband(
    too_much: int, expected: dict[int, float]
) -> None:
    assert (
        transfers_in_watts(row(1, 2000 + too_much, 500), row(2, 2000 - too_much, 500)) == expected
    )


@pytest.mark.parametrize(
    ("spare", "expected"),
    [
        pytest.param(114, {3: 100.0}, id="fourteen are left for the next one"),
        pytest.param(115, {3: 100.0, 4: 15.0}, id="fifteen"),
    ],
)
def test_transfers_below_fifteen_watts_are_skipped(spare: int, expected: dict[int, float]) -> None:
    own, second = row(1, 1000 + spare, 1000), row(2, 1200 - spare, 1000)

    assert transfers_in_watts(own, second, row(3, 1000, 1100), row(4, 1000, 1100)) == expected


def test_shortage_lists_every_node_below_its_demand() -> None:
    own, rest = row(1, 1000, 3000), (row(2, 1000, 1020), row(3, 1000, 1021), row(4, 500, 0))

    short = rebalancer_with(*rest).short_watts(own, nodes(5), BUDGET.watts, NOW, last_in={})

    assert short == {node(1): 2000, node(3): 21}


def covered(
    own: AccountReport,
    *others: AccountReport,
    versions: Sequence[BudgetVersion] = (BUDGET, SMALLER),
    known_for_seconds: float = 60.0,
    now: float = NOW + 60,
    last_in: dict[NodeId, int] | None = None,
) -> int:
    return rebalancer_with(*others).coverage(
        own, nodes(4), versions, known_for_seconds, now, last_in=last_in or {}
    )


def current(number: int, own_watts: int) -> AccountReport:
    return row(number, own_watts, version=SMALLER)


def test_no_cover_is_needed_once_all_nodes_confirm_the_budget() -> None:
    assert covered(*(current(n, 2500) for n in (1, 2, 3, 4))) == 0


def test_confirmed_nodes_cover_for_an_unconfirmed_node() -> None:
    # The fourth node may draw 2,500 W instead of 1,750 W. Each peer covers a third of the 750 W.
    assert covered(current(1, 2500), current(2, 2500), current(3, 2500), row(4, 2500)) == 250


def test_cover_is_proportional_to_shares_held() -> None:
    rows = (current(2, 1500), current(3, 1500), row(4, 2500))

    assert covered(current(1, 4500), *rows) == 450


def test_never_seen_node_counts_at_the_largest_known_budget() -> None:
    larger = BudgetVersion(sequence=0, watts=13_000)
    rows = (current(1, 2500), current(2, 2500), current(3, 2500))

    assert covered(*rows) == 250
    assert covered(*rows, versions=(SMALLER, larger, BUDGET)) == 500


def test_silent_node_counts_at_the_highest_intermediate_budget() -> None:
    raised = BudgetVersion(sequence=2, watts=13_000)
    cut = BudgetVersion(sequence=3, watts=7_000)
    rows = [row(n, 2500, version=cut) for n in (1, 2, 3)]

    assert covered(*rows, row(4, 2500), versions=(BUDGET, raised, cut)) == 500


@pytest.mark.parametrize(
    ("known_for_seconds", "age_seconds", "expected"),
    [
        pytest.param(GRACE_SECONDS - 0.1, 0.0, 0, id="in the grace"),
        pytest.param(GRACE_SECONDS, 0.0, 250, id="after it"),
        pytest.param(1.0, ROW_ALIVE_SECONDS + 1, 250, id="no grace for the silent"),
    ],
)
def test_a_live_node_has_a_moment_to_confirm(
    known_for_seconds: float, age_seconds: float, expected: int
) -> None:
    rows = (current(1, 2500), current(2, 2500), current(3, 2500), row(4, 2500))

    assert covered(*rows, known_for_seconds=known_for_seconds, now=NOW + age_seconds) == expected


def test_shares_in_transit_between_confirmed_nodes_need_no_cover() -> None:
    donor = row(2, 1500, version=SMALLER, promises=(promise(3, 1000),))

    assert covered(current(1, 2500), donor, current(3, 2500), current(4, 2500)) == 0


def test_budget_increase_needs_no_cover() -> None:
    raised = BudgetVersion(sequence=2, watts=12_000)
    own = row(1, 2500, version=raised)

    assert covered(own, row(2, 2500), versions=(BUDGET, raised)) == 0


def test_cover_is_zero_without_budget_version_or_shares() -> None:
    assert covered(current(1, 2500), versions=()) == 0
    assert covered(current(1, 0)) == 0


def test_cover_rounds_up_to_whole_watts() -> None:
    # 749.7 W, divided among three nodes.
    rows = (current(2, 2500), current(3, 2501), row(4, 2499))

    assert covered(current(1, 2500), *rows) == 250
