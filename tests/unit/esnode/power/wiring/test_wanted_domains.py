"""From a site file, esnode derives a budget for each circuit, such as a phase or a PDU bank.

Tests these budgets, the loads that count against each, and the lower values that apply after a
power feed fails.
"""

from types import SimpleNamespace

import pytest

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.wiring.model import Circuit, CircuitKind, Wiring
from esnode.power.wiring.ratings import Allowance, Rating
from esnode.power.wiring.second_feed import (
    SecondFeed,
    permitted_rating,
    read_rated_fallback,
    second_feed_of,
)
from esnode.power.wiring.wanted import Planned, PlannedSite
from tests.unit.esnode.power.wiring.test_busway_lines import SPREAD, breaker, plugged

N1 = NodeId(b"1" * 16)
NODE = Slot(name="u1", floor_watts=100, node_id=N1)
PEER = Slot(name="u2", floor_watts=100, node_id=NodeId(b"2" * 16))
SWITCH = Slot(name="switch", floor_watts=50, is_static=True)
FEEDS = ("a", "b")
RATING = Rating(800, 1000)
RESTORING = Fallback(800, FEEDS, 1000)
ROW = Wiring(breaker=breaker(20))


def planned(wiring, *slots, **more):
    return Planned(wiring=wiring, layout=Layout(margin_ppm=0, slots=slots), is_strict=False, **more)


def site(rack, rows=(), machines=()):
    above = {f"row:{number}": replace(row, racks=("r0",)) for number, row in enumerate(rows)}
    return PlannedSite(lambda name: rack, above, machines, {N1: "n1"})


def banks(count, *loads, **changes):
    bank = Circuit(kind=CircuitKind.BANK, name="", loads=loads, breaker=breaker(5, 1))
    circuits = tuple(replace(bank, name=f"b{number}", **changes) for number in range(count))
    return Wiring(breaker=breaker(5, 1), circuits=circuits)


def test_only_nodes_are_limited_to_four_circuits():
    assert len(site(planned(banks(4), NODE)).rack_domains("r0")) == 4
    assert len(site(planned(banks(5), SWITCH)).rack_domains("r0")) == 5
    with pytest.raises(PowerCommandError, match="5 phases and banks of r0 would count n1"):
        site(planned(banks(5), NODE)).rack_domains("r0")


@pytest.mark.parametrize(("lowest_watts", "floor_watts"), [(None, 100), (500, 500)])
def test_listed_node_without_a_slot_has_its_floor_reserved(lowest_watts, floor_watts):
    machine = SimpleNamespace(name="n2", rack="r0", is_reporting=True, lowest_watts=lowest_watts)
    two_racks = site(planned(banks(1, "n2"), NODE), machines=[machine])

    assert two_racks.loads("r0")[-1].floor_watts == floor_watts
    with pytest.raises(PowerCommandError, match="which is in rack r0"):
        two_racks.loads("r1")


@pytest.mark.parametrize(
    ("wiring", "raised", "budget", "has_fallback"),
    [
        (banks(1), (900, 1200), (900, 1200), True),
        (banks(1), (1000, 1000), (1000, None), True),
        (banks(1), (700, 2000), (800, 1250), True),
        (banks(1), (2000, 2000), (1000, 1250), True),
        (banks(1), (900, 900), (900, 1000), True),
        (banks(1), (800, 1000), (800, 1000), False),
        (banks(1, allowance=Allowance(800)), (900, 1200), (800, 1000), False),
        (banks(1, allowance=Allowance(None, 1000)), (900, 1200), (800, 1000), False),
        (banks(1, allowance=Allowance(801, 1001)), (900, 1200), (900, 1200), True),
        (replace(banks(1), breaker=None), (900, 1200), (800, 1000), False),
    ],
)
def test_circuit_rises_with_its_rack_unless_its_budget_is_stated(
    wiring, raised, budget, has_fallback
):
    rack = planned(wiring, NODE, PEER, second_feed=SecondFeed("rack:r0", FEEDS, *raised))

    (domain,) = site(rack).rack_domains("r0")

    assert (domain.budget, domain.margin_ppm) == (budget, 30_000)
    assert domain.fallback == (RESTORING._replace(follows="rack:r0") if has_fallback else None)


@pytest.mark.parametrize("others", [(), (SWITCH,), (replace(PEER, floor_watts=700),)])
def test_circuit_that_tolerates_no_absent_agent_keeps_its_full_rating(others):
    rack = planned(banks(1), NODE, *others, second_feed=SecondFeed("rack:r0", FEEDS, 900, 1200))

    (domain,) = site(rack).rack_domains("r0")

    assert domain.budget == (900, 1000)


@pytest.mark.parametrize(
    ("fallback", "budget", "limit_watts"),
    [
        (None, (900, None), None),
        (Fallback(800, FEEDS), (900, None), None),
        (RESTORING, (800, 1000), None),
        (RESTORING, (900, None), 900),
        (RESTORING, (800, 1200), 1200),
    ],
)
def test_only_a_budget_above_the_restored_rating_uses_the_second_feed(
    fallback, budget, limit_watts
):
    feed = second_feed_of("rack:r0", fallback, *budget)

    assert (feed and feed.limit_watts) == limit_watts


def test_rating_is_raised_only_by_a_fallback_that_restores_it():
    assert permitted_rating(RATING, RESTORING) == (1000, 1250)
    for fallback in (
        None,
        Fallback(800, FEEDS),
        Fallback(801, FEEDS, 1000),
        Fallback(800, FEEDS, 1001),
    ):
        assert permitted_rating(RATING, fallback) == RATING


@pytest.mark.parametrize(
    ("budget", "options", "expected"),
    [
        ((800, 1000), {}, Fallback(900, FEEDS)),
        ((800, 1000), {"keeps_rating": True}, Fallback(800, FEEDS, 900)),
        ((1000, None), {}, Fallback(800, FEEDS, 900)),
    ],
)
def test_stated_fallback_bounds_the_caps(budget, options, expected):
    assert read_rated_fallback("900 W", list(FEEDS), budget, RATING, **options) == expected


def test_lines_need_no_domain_without_a_breaker_or_for_balanced_loads():
    assert site(planned(plugged("l1"), NODE), [planned(Wiring())]).line_domains("row:0") == []
    assert site(planned(SPREAD, NODE), [planned(ROW)]).line_domains("row:0") == []


def test_line_tells_a_racks_static_load_from_the_rows():
    wiring = plugged("l1")
    wiring = replace(wiring, plugs=(*wiring.plugs, ("n2", wiring.plugs[0][1])))

    (line,) = site(planned(wiring, NODE, SWITCH), [planned(ROW, SWITCH)]).line_domains("row:0")

    is_static = {load.name: load.is_static for load in line.portions}
    assert is_static == {"n1": False, "n2": False, "r0.switch": True, "switch": True}


@pytest.mark.parametrize(("other_rows", "count"), [([], 3), ([Wiring()], 2), ([ROW], 1)])
def test_lines_are_merged_until_a_node_is_in_eight_domains(other_rows, count):
    """A node may be under at most eight budgets, so a busway's three lines share one if necessary.

    In this test, the node n1 is also under the budgets of its rack, of three phases, and of each
    row.
    """
    phases = tuple(
        Circuit(kind=CircuitKind.PHASE, name=f"l{number}", loads=("n1", f"other{number}"))
        for number in (1, 2, 3)
    )
    rack = planned(Wiring(breaker=breaker(30), circuits=phases), NODE)

    assert len(site(rack, map(planned, [ROW, *other_rows])).line_domains("row:0")) == count


def test_circuit_of_a_strict_rack_gets_no_peak():
    budget, _ = SecondFeed("rack:r0", FEEDS, 900, 900).circuit(RATING, RATING, is_strict=True)

    assert budget == (900, None)
