"""A node compares the meters of its rack's two power feeds to detect that one feed has failed.

Tests the thresholds and delays for that, and for deciding that a meter is stuck.
"""

from math import inf

import pytest

from cluster.power.feeds import FeedReading, FeedWatch, RefreshPeriod, newest_readings
from cluster.power.meter import MeterReport, MeterState

START = 1000
GOOD = [(5000, 5000)] * 20


def readings(a, b):
    return {"a": FeedReading(a, 0, 1, 2), "b": FeedReading(b, 2, 1, 2)}


def reasons(pairs, continuous_watts=inf):
    watch = FeedWatch("ab")
    watch.continuous_watts = continuous_watts
    return [watch.update(readings(*pair), now) for now, pair in enumerate(pairs, START)]


def test_start_lasts_ten_seconds_and_proof_dates_from_the_older_reading():
    watch = FeedWatch("ab")
    for seconds, is_starting in ((0, True), (9, True), (10, False)):
        watch.update({}, START + seconds)
        assert (watch.is_starting, watch.proven_seconds) == (is_starting, None)

    reason = watch.update(readings(5000, 5000), START + 11)

    assert reason.endswith("after: no fresh reading of feed a, b")
    assert watch.proven_seconds == START + 9


@pytest.mark.parametrize(
    ("pair", "continuous_watts", "is_failed"),
    [((1900, 8100), 19_999, True), ((1900, 8100), 20_000, False), ((2000, 8000), 10_000, False)],
)
def test_feed_needs_a_fifth_of_a_high_load(pair, continuous_watts, is_failed):
    assert bool(reasons([pair], continuous_watts)[0]) == is_failed


@pytest.mark.parametrize(
    ("watts", "other_watts", "is_stuck"),
    [(5000, 5750, False), (5000, 5751, True), (500, 700, False), (500, 701, True)],
)
def test_meter_is_stuck_only_if_the_other_feed_has_moved_enough(watts, other_watts, is_stuck):
    assert any(reasons([(watts, watts)] * 20 + [(watts, other_watts)] * 20)) == is_stuck


@pytest.mark.parametrize(("values", "seconds"), [((5000, 5001), 10), ((4999, 5000, 5001), 25)])
def test_meter_that_has_shown_its_slow_refresh_gets_longer(values, seconds):
    steady = [(watts, 5000) for watts in values for _ in range(20)]

    later = reasons(steady + [(5001, 9000)] * 30)[len(steady) :]

    assert later.index("the meter of feed a is stuck") + 1 == seconds


def test_only_a_new_value_clears_a_stuck_meter():
    stuck = GOOD + [(5000, 9000)] * 20

    assert reasons(stuck + GOOD * 2)[-1]
    assert not reasons(stuck + [(5001, 5000)] * 40)[-1]


@pytest.mark.parametrize(("late_seconds", "is_stuck"), [(3, False), (4, True)])
def test_other_meter_may_settle_late_after_an_imbalance(late_seconds, is_stuck):
    pairs = [*GOOD, (600, 5000), *GOOD[:late_seconds], *[(5000, 9000)] * 20]

    assert any(reasons(pairs)) == is_stuck


def test_frozen_total_names_the_stuck_meter_if_that_is_known():
    watch = FeedWatch("ab")
    for now, pair in enumerate(GOOD + [(5000, 9000)] * 20):
        reason = watch.update(readings(*pair), now, is_frozen=True)

    assert reason == "the meter of feed a is stuck"


@pytest.mark.parametrize(
    ("changes", "seconds"), [((100, 135), 43.75), ((100, 136), 0), ((100, 108, 130), 10)]
)
def test_refresh_period_is_the_shortest_time_between_changes(changes, seconds):
    period = RefreshPeriod()
    for now in changes:
        period.note_change(now)

    assert period.seconds == seconds


def test_readers_combine_to_the_newest_value_and_the_slowest_interval():
    reports = [
        MeterReport(
            id="a",
            fingerprint=1,
            state=MeterState.OK,
            watts=watts,
            age_seconds=age,
            max_age_seconds=90.0,
            interval_seconds=interval,
        )
        for watts, age, interval in ((None, 0, 1), (7, 1, 1), (8, 2, 2))
    ]

    assert newest_readings((report, 1) for report in reports) == {"a": FeedReading(7, 2, 2, 3)}
