"""Runs the lost-feed scenarios of `feed_life` and `second_feed_life`, and the lost-feed detector
alone for a simulated day.
"""

import random

import pytest

from cluster.power.feeds import FeedWatch, newest_readings
from cluster.power.meter import MeterReport, MeterState
from simulations.life.feeds import LOSS_RATIO, NAMES, TIMEOUT_SECONDS, Feeds
from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases


@pytest.mark.slow
@pytest.mark.parametrize(
    "scenario",
    [
        "lost_feed",
        "silent_meter_and_agent",
        "commands",
        *slow_cases(["restart_then_stuck_meter", "agents_beyond_cover", "signer", "row"]),
    ],
)
def test_fallback_follows_the_feeds(scenario):
    done = run_life("tests.simulation.feed_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "scenario",
    [
        "commands",
        "library",
        "without_evidence",
        "unlisted_load",
        "absent_agent",
        "dead_agent_with_high_caps",
        "previews",
        *slow_cases(["without_reaction", "with_reaction", "three_feeds", "signer", "busways"]),
    ],
)
def test_rack_exceeds_one_feeds_rating_only_while_all_are_proven_to_work(scenario):
    done = run_life("tests.simulation.second_feed_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("scenario", ["busway_forecast", "stated_fallback_forecast"])
def test_predicted_speed_with_a_feed_lost_obeys_every_fallback(scenario):
    done = run_life("tests.simulation.second_feed_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_day_with_idle_periods_and_lost_polls_has_no_false_fallback(seed):
    """In a day with idle periods and lost meter polls, a node never wrongly concludes that a power
    feed is lost.

    The node polls no meter itself. Two peers gossip their readings, a second late and with losses.
    """
    rng, watts, watch = random.Random(seed), 5000, FeedWatch(NAMES)
    feeds = Feeds(lambda: watts, rng)
    due = {(reader, name): rng.random() for reader in "xy" for name in NAMES}
    polled, received, false_seconds = {}, {}, []
    for now in range(86_400):
        if rng.random() < 1 / 120:
            watts = rng.choice((5000, 5000, 22_000, 40_000))
        readings = newest_readings((report, now - at) for report, at in received.values())
        if watch.update(readings, now) and not watch.is_starting:
            false_seconds.append(now)
        for key, at in due.items():
            if at <= now:
                value = feeds.read(key[1], at)
                due[key] += TIMEOUT_SECONDS if value is None else 1
                polled |= {} if value is None else {key: (value, at)}
            if key in polled and rng.random() >= LOSS_RATIO:
                report = MeterReport(
                    id=key[1], fingerprint=0, state=MeterState.OK, watts=polled[key][0],
                    age_seconds=now - polled[key][1], max_age_seconds=10, interval_seconds=1,
                )  # fmt: skip
                received[key] = report, now

    assert false_seconds == []
