"""When one of a rack's power feeds fails, a lower budget applies, called the fallback.

Tests its settings, the command that sets it, and the meter readings that start and end it.
"""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from cluster.power.feeds import FeedReading, FeedWatch, newest_readings
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.fallback import Fallback, decode_fallback, encode_fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.portions import Portion, Portions
from cluster.power.meter import MeterReport, MeterState
from cluster.status.wire import decode_meters, encode_meters
from esnode.base.inputs.errors import BadValue
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.fallback import check_meters, fallback_notes, read_fallback, tolerance
from esnode.power.site.file import parse_site
from tests.support.builders.cluster_known import node_id

FALLBACK = Fallback(30_000, ("a", "b"))
GOOD = [(5000, 5000)] * 20
VALUES = st.recursive(
    st.none() | st.integers(-9, 2**40) | st.text("ab, 3kW\n", max_size=30),
    lambda inner: st.lists(inner, max_size=9).map(tuple),
    max_leaves=10,
)


def reasons(seconds, **options):
    watch = FeedWatch("ab")
    return [
        watch.update({"a": FeedReading(a, 0, 1, 2), "b": FeedReading(b, 0, 1, 2)}, now, **options)
        for now, (a, b) in enumerate(seconds)
    ]


@pytest.mark.parametrize(
    ("watts", "delay_seconds", "text"),
    [
        ((0, 10_000), 0, "feed a carries almost no load"),
        ((0, 0), 0, "feed a, b carries almost no load"),
        ((9000, 1000), 4, "feed b carries almost no load (lost, or supplies in hot standby)"),
        ((5000, None), 0, "no fresh reading of feed b"),
        ((5000, 10_000), 9, "the meter of feed a is stuck"),
    ],
)
def test_failed_feed_is_named(watts, delay_seconds, text):
    later = reasons(GOOD + [watts] * 60)[len(GOOD) :]

    assert not any(later[:delay_seconds])
    assert all(text in one for one in later[delay_seconds:])


def test_frozen_total_is_no_evidence():
    assert all(reasons(GOOD, is_frozen=True))


def test_step_that_one_meter_shows_late_is_no_failure():
    assert not any(reasons(GOOD + [(600, 5000)] * 3 + [(600, 600)] * 40))


def test_flapping_feed_needs_30_good_seconds():
    later = reasons([(0, 9000), *GOOD, (0, 9000), (5000, 9000), *GOOD, *GOOD])

    assert [bool(one) for one in later] == [True] * 52 + [False] * 11


@pytest.mark.parametrize(("silent_seconds", "lifted_seconds"), [(3, 3), (15, 45)])
def test_start_without_readings_falls_back(silent_seconds, lifted_seconds):
    assert reasons([(None, None)] * silent_seconds + GOOD * 2).index("") == lifted_seconds


@pytest.mark.parametrize(("interval", "seconds"), [(1.0, 6), (2.0, 9), (30.0, 9), (None, 6)])
def test_gossiped_reading_expires_by_its_interval(interval, seconds):
    sent = MeterReport(
        id="a", fingerprint=1, state=MeterState.OK, watts=7.0, age_seconds=1.0,
        max_age_seconds=90.0, interval_seconds=interval,
    )  # fmt: skip
    (report,) = decode_meters(encode_meters((sent,)))

    assert newest_readings([(report, 99), (report, seconds - 1)])["a"].watts == 7
    assert newest_readings([(report, seconds - 0.9)])["a"].watts is None


def test_slow_meter_is_refused():
    meter = {"watts": 9.0, "interval_seconds": 5.0, "reader_count": 2}

    with pytest.raises(PowerCommandError, match="polled every 5 s"):
        check_meters(FALLBACK, {"a": meter, "b": meter}, "rack")


def test_preview_names_a_dead_feed_and_a_single_reader():
    meter = {"watts": 900.0, "interval_seconds": 1.0, "reader_count": 2}
    meters = {"a": meter | {"watts": 0.0}, "b": meter | {"reader_count": 1}}

    dead, lone = fallback_notes(FALLBACK, 37_500, meters)

    assert ("at once: feed a" in dead, "one node reads b" in lone) == (True, True)


@pytest.mark.parametrize("feeds", ['["b", "a"]', '" a, b,"'])
def test_site_file_takes_a_list_or_text(feeds):
    text = f'[racks.r01]\nbudget = "40 kW"\nFallback = "30,000 W"\nfeeds = {feeds}'

    assert parse_site(text, "site.toml")["rack:r01"].fallback == FALLBACK


@pytest.mark.parametrize("feeds", ["a", "a,a", "a," + "b" * 25, list("abcdefghi"), [[], "a"], 7])
def test_invalid_feeds_are_refused(feeds):
    with pytest.raises(BadValue, match="feeds must list"):
        read_fallback("30kW", feeds, 40_000)


@given(VALUES | st.just("30kW"), VALUES | st.just("a,b"))
def test_any_input_is_refused_or_survives_its_record(watts, feeds):
    with suppress(BadValue):
        fallback = read_fallback(watts, feeds, 40_000)
        assert decode_fallback(encode_fallback("row:a", fallback).body) == ("row:a", fallback)
    with suppress(Malformed):
        _, decoded = decode_fallback(encode_document(("row:a", watts, feeds)))
        assert decoded is None or (decoded.watts >= 0 and decoded.feeds)


@pytest.mark.parametrize(
    ("sixths", "empty_count", "expected"),
    [
        ([6] * 8, 0, (3, 8)),
        ([6] * 5, 0, (2, 5)),
        ([6, 6], 6, (0, 2)),
        ([1, 4, 1, 1, 1], 0, (0, 5)),
        ([1, 3, 1, 2, 1], 0, (1, 5)),
    ],
)
def test_tolerance_holds_for_any_absent_agents(sixths, empty_count, expected):
    """esnode computes how many agents may be down while the others still cope with a lost power
    feed.

    That number must hold whichever agents are down. In these cases, the lost feed takes away three
    fifths of the watts above the nodes' lowest draws.
    """
    portions = {node_id(1 + index): Portion.of(count, 6) for index, count in enumerate(sixths)}
    slots = tuple(
        Slot(name=f"s{index}", floor_watts=100, node_id=node)
        for index, node in enumerate([*portions, *[None] * empty_count])
    )
    layout = Layout(margin_ppm=0, slots=slots, portions=Portions(by_node=portions))
    floors_watts = 100 * len(slots)

    assert tolerance(floors_watts + 400, floors_watts + 1000, layout, {}) == expected
    # Hardware that cannot use its share needs no cover.
    small = dict.fromkeys(portions, 150)
    assert tolerance(floors_watts + 400, floors_watts + 1000, layout, small)[0] == len(sixths)
