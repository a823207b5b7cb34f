"""`power capacity` predicts how many nodes could be added to a rack with two power feeds.

It never suggests more than one feed could carry with all their limits at the lowest.
"""

import pytest

from esnode.cli.power.capacity.screen import render_capacity
from esnode.power.forecast.domain_part import NO_BURSTS, Setting
from esnode.power.wiring.ratings import Rating
from esnode.sdk.forecast.capacity_document import describe_capacity
from esnode.sdk.forecast.capacity_feeds import compare_forms
from esnode.sdk.forecast.demand import NodeReading
from esnode.sdk.forecast.lost_feed import LostFeed, under_fallback
from tests.support.builders.capacity_nodes import layout, node
from tests.support.builders.cluster_known import node_id

IDS = [node_id(number) for number in (1, 2, 3)]
RACK = layout(*IDS)
ROW = layout(*IDS, node_id(4))
FLOOR_WATTS = RACK.slots[0].floor_watts
DEMANDS = {key: node(300) for key in IDS}
RATING = Rating(12 * FLOOR_WATTS, 15 * FLOOR_WATTS)


def with_fallback(slots, floors_count):
    """Return a rack's budget after a lost power feed, which fits this many nodes at their lowest
    limits.
    """
    return under_fallback(Setting(slots, 20_000), round((floors_count + 0.5) * FLOOR_WATTS), None)


def offered(**fields):
    rows = compare_forms(RACK, LostFeed(rating=RATING, **fields), DEMANDS, lambda _: None)
    return {row["form"]: row["nodes"] for row in rows}


def test_second_feed_adds_nodes_up_to_the_floors_that_fit_one_feed():
    nodes = offered()

    assert 4 < nodes["ordinary"] <= nodes["a"] <= nodes["b"] <= 12


@pytest.mark.parametrize(
    "fallbacks", [{"r01": with_fallback(RACK, 4)}, {"row:a": with_fallback(ROW, 5)}]
)
def test_stated_fallback_bounds_every_form(fallbacks):
    assert offered(fallbacks=fallbacks) == {"ordinary": 4, "a": 4, "b": 4}


def test_planned_rating_replaces_a_fallback_that_restores_the_old_rating():
    assert offered(watts=4 * FLOOR_WATTS) == offered()


def test_fallback_of_one_node_gets_its_share_of_the_added_nodes():
    lost_feed = LostFeed(fallbacks={"r02": with_fallback(layout(IDS[0]), 2)})

    assert lost_feed.added_nodes_max(RACK, 20_000) == 5


def test_one_document_gives_one_number_of_nodes_that_fit():
    own = with_fallback(RACK, 4)
    lost_feed = LostFeed(watts=own.budget_watts, rating=RATING, fallbacks={"r01": own})
    readings = {key: NodeReading(name="n", demand=demand) for key, demand in DEMANDS.items()}

    document = describe_capacity("r01", RACK, *RATING, readings, 0, lost_feed=lost_feed)

    assert document["fallback"]["added_nodes_max"] == 1
    assert set(document["outlook"]["added_nodes"].values()) == {1}
    assert {row["nodes"] for row in document["second_feed"]} == {4}


@pytest.mark.parametrize(
    ("peak_watts", "options", "watts", "rating"),
    [
        (None, {}, 4000, None),
        (None, {"with_second_feed": True}, 4000, Rating(6000, 7500)),
        (5000, {}, 4000, Rating(4000, 5000)),
        (5000, {"planned_watts": 3000}, 3000, None),
        (5000, {"with_second_feed": True}, 4000, Rating(6000, 7500)),
        (5000, {"with_second_feed": True, "is_budget_planned": False}, 4000, Rating(4000, 5000)),
    ],
)
def test_options_combine_with_the_present_fallback(peak_watts, options, watts, rating):
    present = {"fallback": {"watts": 4000, "peak_watts": peak_watts, "feeds": ["a", "b"]}}
    options = {"planned_watts": None, "with_second_feed": False} | options

    lost_feed = LostFeed.of(present, 6000, None, **options)

    assert (lost_feed.watts, lost_feed.rating) == (watts, rating)


def test_rated_fallback_keeps_the_full_rating_as_its_peak():
    lost_feed = LostFeed(watts=4000, rating=Rating(4000, 5000))

    assert lost_feed.after(Setting(RACK, 5000, 6250)) == Setting(RACK, 4000, 5000, NO_BURSTS)


def with_planned_fallback(floors_count):
    """Return the capacity of a rack whose budget has room for more nodes than its fallback."""
    lost_feed = LostFeed(watts=with_fallback(RACK, floors_count).budget_watts)
    readings = {key: NodeReading(name="n", demand=demand) for key, demand in DEMANDS.items()}
    return describe_capacity("r01", RACK, *RATING, readings, 3, lost_feed=lost_feed)


@pytest.mark.parametrize("floors_count", [0, 2, 3, 4])
def test_nodes_that_fit_at_a_lower_speed_also_fit_the_fallback(floors_count):
    document = with_planned_fallback(floors_count)

    for sizes in (document, document["outlook"]):
        assert set(sizes["nodes_that_fit"].values()) - {None} == {floors_count}


def test_table_marks_the_rows_whose_floors_exceed_the_fallback():
    lines = render_capacity(with_planned_fallback(4)).splitlines()

    rows = {line.split()[0]: line for line in lines if line.strip()[:2] in ("4 ", "5 ", "6 ")}

    assert rows["4"].endswith("most work")
    assert rows["5"].endswith("floors exceed the fallback")
    assert rows["6"].endswith("floors exceed the fallback")
