"""A rack with redundant power feeds may draw more than one feed could carry alone.

Tests which budgets esnode then allows, how they are stored, and which meters they require.
"""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.codec import decode_document, encode_document
from cluster.base.structs import replace
from cluster.identity.limit_records import (
    LimitAdded,
    Period,
    decode_limit_command,
    encode_limit_command,
)
from cluster.power.feeds import FeedReading, FeedWatch
from cluster.power.ledger.fallback import (
    Fallback,
    decode_fallback,
    encode_fallback,
    lowest_fallback,
)
from cluster.status.condition_wire import decode_conditions, encode_conditions
from cluster.status.conditions import Condition, ConditionKind
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.site.file import parse_site
from esnode.power.wiring.busway import busway_of
from esnode.power.wiring.ratings import Rating, raised_rating
from esnode.power.wiring.second_feed import SecondFeed, permitted_rating
from esnode.sdk.power.fallback import not_raised
from tests.support.harness.agent.agents import REPOSITORY

RACK = "[racks.r01]\nbreaker = { amps = 60, volts = 208, phases = 3 }\n"
FEEDS = 'feeds = ["a", "b"]\n'
CONTINUOUS, FULL = RATING = Rating(17_292, 21_615)
RESTORING = Fallback(CONTINUOUS, ("a", "b"), FULL)
STRICT = Fallback(15_000, ("a", "b"))


def rack(text):
    return parse_site(RACK + text, "site.toml")["rack:r01"]


@pytest.mark.parametrize(
    ("keys", "budget", "peak", "fallback"),
    [
        ("budget = 21615", FULL, None, RESTORING),
        ("budget = 20000", 20_000, FULL, RESTORING),
        ('budget = 20000\npeak = "none"', 20_000, None, RESTORING),
        ("budget = 21600\npeak = 27000", 21_600, 27_000, RESTORING),
        ("peak = 27000", CONTINUOUS, 27_000, RESTORING),
        ("budget = 21615\nfallback = 19000", FULL, None, RESTORING._replace(peak_watts=19_000)),
        ("budget = 21615\nfallback = 15000", FULL, None, STRICT._replace(peak_watts=15_000)),
        # Forms that earlier releases accept.
        ("fallback = 15000", CONTINUOUS, FULL, STRICT),
        ("budget = 17000\nfallback = 15000", 17_000, FULL, STRICT),
    ],
)
def test_feeds_allow_a_stated_budget_and_peak_above_the_rating(keys, budget, peak, fallback):
    table = rack(FEEDS + keys)

    assert (table.budget_watts, table.peak_watts, table.fallback) == (budget, peak, fallback)


@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ("budget = 21615", "above the breaker's continuous rating"),
        (FEEDS, "needs a higher budget; state one of up to 21,615 W"),
        (FEEDS + "budget = 21616", "above the 21,615 W"),
        (FEEDS + "budget = 21615\npeak = 27019", "above the 27,018 W"),
        ('feeds = "a,b,c"\nbudget = 21615', "lists 3 meters, but the wiring has 2"),
        (FEEDS + "budget = 21615\npdus = 3\ncords = 6", "lists 2 meters, but the wiring has 3"),
        (FEEDS + "budget = 21615\ncords = 6", "every cord on one PDU"),
        ('feeds = "a,b,c,d"\nbudget = 21615\npdus = 4\ncords = 4', "2 or 3 meters"),
        (FEEDS + "budget = 7000\npdus = 2\ncords = 1", "cords of a node do not allow"),
        (FEEDS + 'budget = 7000\npdus = 2\nplugs.n1 = "a.L1"', "cords of n1 do not allow"),
    ],
)
def test_budget_that_the_feeds_cannot_carry_is_refused(keys, problem):
    with pytest.raises(PowerCommandError, match=problem):
        rack(keys)


def test_equipment_may_have_one_cord():
    keys = 'budget = 7000\npdus = 2\ncords = 6\nplugs.Switch = "a.L1"\nstatic = { switch = 90 }'

    assert rack(FEEDS + keys).fallback.restores_rating


def test_examples_of_the_manual_are_the_two_forms():
    page = (REPOSITORY / "docs/power/emergencies.md").read_text(encoding="utf-8")
    (text,) = (one for one in re.findall(r"(?s)```toml\n(.*?)```", page) if "[racks." in one)

    first = parse_site(text, "site.toml")["rack:r01"]
    second = parse_site(text + 'peak = "27 kW"', "site.toml")["rack:r01"]

    assert first.limit_watts <= first.fallback.peak_watts < second.limit_watts


@pytest.mark.parametrize("fallback", [None, STRICT, RESTORING._replace(peak_watts=FULL + 1)])
def test_only_a_fallback_to_the_rating_permits_more(fallback):
    assert permitted_rating(RATING, fallback) == RATING
    assert permitted_rating(RATING, RESTORING) == (FULL, 27_018)


@given(st.integers(1, 30_000), st.integers(0, 9000), st.integers(500, 9000), st.booleans())
def test_circuit_rises_like_its_rack_and_falls_to_its_own_rating(budget, extra, full, is_strict):
    rating = Rating(int(0.8 * full), full)
    owner = SecondFeed("rack:r01", ("a", "b"), budget, budget + extra)

    raised = owner.circuit(RATING, rating, is_strict=is_strict)

    if raised is None:
        assert budget <= 1.01 * CONTINUOUS
        return
    (watts, peak), fallback = raised
    assert raised_rating(rating).allows(watts, peak)
    assert watts / rating.continuous_watts <= max(1, budget / CONTINUOUS)
    assert (peak or 0) / full <= max(1, (budget + extra) / FULL)
    assert fallback == (rating.continuous_watts, ("a", "b"), full, "rack:r01")


def test_rack_above_its_rating_no_longer_protects_the_lines_of_its_busway():
    wiring = rack('phases = "spread"').wiring.wiring

    assert not busway_of("row:a", wiring, {"r01": wiring}).lines
    assert busway_of("row:a", wiring, {"r01": wiring}, raised_racks=["r01"]).lines


def test_older_agent_reads_the_continuous_rating_as_its_bound():
    follower = RESTORING._replace(follows="rack:r01")
    body = encode_fallback("bank:r01.1", follower).body

    assert decode_document(body)[:4] == ("bank:r01.1", CONTINUOUS, ("a", "b"), "hand")
    assert decode_fallback(body) == ("bank:r01.1", follower)
    assert len(decode_document(encode_fallback("rack:r01", STRICT).body)) == 3


@given(st.lists(st.none() | st.integers(-9, 2**40) | st.text("rack:01", max_size=9), max_size=4))
def test_damaged_peak_never_costs_the_fallback(optional):
    _, fallback = decode_fallback(encode_document(("row:a", 9000, ("a", "b"), *optional)))

    assert fallback.caps_watts >= fallback.watts == 9000


def test_concurrent_records_and_automation_raise_neither_bound():
    between = Fallback(19_000, ("a", "b"))
    lowest = RESTORING._replace(peak_watts=19_000)

    assert lowest_fallback([RESTORING, between]) == lowest_fallback([between, RESTORING]) == lowest
    assert not_raised(RESTORING, between) == lowest
    assert not_raised(between, RESTORING) == between._replace(watts=CONTINUOUS)


@pytest.mark.parametrize(
    ("watts", "continuous_watts", "is_lifted"),
    [
        ((17_000, 3000), CONTINUOUS, False),
        ((15_500, 4500), CONTINUOUS, True),
        ((3400, 600), CONTINUOUS, True),
        ((17_000, 3000), float("inf"), True),
    ],
)
def test_feed_must_relieve_the_other_of_a_high_load(watts, continuous_watts, is_lifted):
    watch = FeedWatch("ab")
    watch.continuous_watts = continuous_watts
    readings = {name: FeedReading(one, 0, 1, 2) for name, one in zip("ab", watts, strict=True)}

    reasons = {watch.update(readings, now) for now in range(20)}

    assert reasons == ({""} if is_lifted else {"feed b carries less than 20% of the load"})


def test_rehearsal_is_a_limit_on_the_mean_for_older_agents():
    terms = LimitAdded(rack_watts=(("r01", 9000),), periods=(Period(1, 60),), is_mean=True)
    statement = encode_limit_command(replace(terms, is_lost_feed=True))

    assert decode_limit_command(statement).is_lost_feed
    assert decode_document(statement.body)[:5] == decode_document(encode_limit_command(terms).body)


@given(st.text("ab :W", max_size=170), st.text("ab :W", min_size=1, max_size=170))
def test_gossip_carries_the_cause_of_a_condition(start, cause):
    sent = replace(Condition.of(ConditionKind.POWER_FALLBACK, start + cause), cause=cause)

    (received,), _ = decode_conditions(encode_conditions([sent], 0, 400))

    assert received.message.endswith(received.cause)
    assert received.cause == cause or len(sent.message) > 160
