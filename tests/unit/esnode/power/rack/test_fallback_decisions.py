"""Tests when a node switches to the lower budget that applies after a power feed has failed.

It does so if the feeds' meters show a failure or give no reading, if too many agents are down, or
if a related budget has switched.
"""

from math import inf
from types import SimpleNamespace

import pytest

from cluster.power.feeds import FeedReading
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.portions import NO_PORTIONS
from cluster.power.units import SHARES_TOTAL
from esnode.power.rack import fallbacks as _fallbacks
from esnode.power.rack.fallbacks import Fallbacks, Member

RACK, BANK = "rack:r01", "bank:r01.1"
STRICT = Fallback(8000, ("a", "b"))
RATING = STRICT._replace(peak_watts=10_000)
GOOD = dict.fromkeys("ab", FeedReading(4000, 0, 1, 2))
LOST = GOOD | {"b": FeedReading(0, 0, 1, 2)}
HEALTHY = Member(b"1", "n1", is_reporting=True, is_older=False, has_supply_fault=False)
SILENT = HEALTHY._replace(node_id=b"3", name="n3", is_reporting=False)


def config_of(fallback, limit_watts=16_000):
    return SimpleNamespace(
        domain_id=RACK,
        fallback=fallback,
        limit_watts=limit_watts,
        version=SimpleNamespace(watts=limit_watts),
        layout=Layout(margin_ppm=0, slots=()),
        holders=(b"1", b"silent"),
        slots=(),
        portions=NO_PORTIONS,
    )


def holding(percent, promised_to=None):
    """Return the power report of a node that holds `percent` of the rack's budget shares.

    With `promised_to`, it is also transferring a further 10% to that node.
    """
    promises = [SimpleNamespace(to=promised_to, shares=SHARES_TOTAL // 10)] if promised_to else []
    return {b"1": SimpleNamespace(shares=SHARES_TOTAL * percent // 100, promises=promises)}


class Rack:
    """The lower budgets that a rack and one of its PDU banks use after a power feed fails.

    The bank switches to its lower budget whenever the rack does.
    """

    def __init__(self, *settings):
        self.state = Fallbacks()
        self.configure(*settings)

    def configure(self, *settings):
        self.config = config_of(*settings)
        self.state.configure({RACK: self.config, BANK: config_of(RATING._replace(follows=RACK))})

    def reason(self, now, readings=GOOD, reacting=None, **options):
        self.state.update(self.config, readings, reacting or {}, now, is_frozen=False, **options)
        rack, bank = (self.state.active.get(key, ("", 0))[0] for key in (RACK, BANK))
        assert rack == bank
        return rack


@pytest.mark.parametrize(("fallback", "balanced_watts"), [(STRICT, inf), (RATING, 8000)])
def test_fallback_applies_unless_the_feeds_are_seen_to_work(fallback, balanced_watts):
    rack = Rack(fallback)

    assert set(rack.state.active) == {RACK, BANK}
    assert rack.state.watches[RACK].continuous_watts == balanced_watts
    assert rack.reason(100) == ""
    assert rack.reason(101, rehearsal_id="x") == "limit x rehearses a lost feed"
    assert "feed b" in rack.reason(102, LOST, rehearsal_id="x")


def test_failure_and_its_start_outlast_a_change_of_watts_but_not_a_removal(monkeypatch):
    monkeypatch.setattr(_fallbacks, "unix_seconds", lambda: 5)
    rack = Rack(STRICT)
    rack.reason(100, LOST)
    monkeypatch.setattr(_fallbacks, "unix_seconds", lambda: 6)

    rack.configure(STRICT._replace(watts=7000))
    assert "waiting" in rack.reason(101)
    assert rack.state.active[RACK][1] == 5

    rack.configure(None)
    assert list(rack.state.active) == [BANK]
    assert "has no fallback" in rack.state.active[BANK][0]
    assert not rack.state.is_starting(BANK, 101)
    rack.configure(STRICT)
    assert rack.reason(102) == ""


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"is_older": True}, "older"),
        ({"has_supply_fault": True}, "supply"),
    ],
)
def test_exceeding_a_rating_needs_every_member(change, text):
    members = [HEALTHY._replace(**change)]

    assert text in Rack(RATING).reason(100, members=members)
    assert Rack(STRICT).reason(100, members=members) == ""


def test_exceeding_a_rating_allows_one_silent_member():
    assert Rack(RATING).reason(100, members=[HEALTHY, SILENT]) == ""
    both = [HEALTHY._replace(is_reporting=False), SILENT]
    assert "no report" in Rack(RATING).reason(100, members=both)
    assert Rack(STRICT).reason(100, members=both) == ""


@pytest.mark.parametrize(("maximum_watts", "is_applied"), [(8000, False), (8001, True)])
def test_silent_node_counts_at_most_at_its_hardwares_maximum(maximum_watts, is_applied):
    rack = Rack(STRICT)
    maxima = {b"silent": maximum_watts}

    reasons = [rack.reason(now, GOOD, holding(10), maxima=maxima) for now in (100, 110)]

    assert bool(reasons[-1]) == is_applied


def test_new_member_has_eight_seconds_for_its_first_report():
    rack = Rack(RATING)
    members = [HEALTHY, SILENT, HEALTHY._replace(node_id=b"2", name="n2", is_reporting=False)]
    assert rack.reason(100, members=[HEALTHY, SILENT]) == ""

    reasons = [rack.reason(now, members=members) for now in (101, 109, 110)]

    assert reasons == ["", "", "no report from the agents of n3, n2"]


@pytest.mark.parametrize(
    ("limit_watts", "reacting", "is_applied"),
    [
        (16_000, {}, False),
        (16_000, holding(50), False),
        (16_000, holding(49), True),
        (16_000, holding(40, promised_to=b"1"), False),
        (16_000, holding(40, promised_to=b"silent"), True),
        (10_000, holding(1), False),
    ],
)
def test_fallback_applies_in_advance_if_silent_nodes_hold_too_much(
    limit_watts, reacting, is_applied
):
    rack = Rack(STRICT, limit_watts)

    reasons = [rack.reason(now, GOOD, reacting) for now in (100, 109, 110)]

    assert list(map(bool, reasons)) == [False, False, is_applied]
    assert "feed b" in rack.reason(111, LOST, reacting)
    assert rack.reason(150, GOOD, holding(100)) == ""


@pytest.mark.parametrize("fallback", [STRICT, RATING])
def test_start_ends_with_the_first_readings_unless_members_must_report(fallback):
    rack = Rack(fallback)
    assert rack.state.is_starting(BANK, 100)

    rack.reason(100)

    assert rack.state.is_starting(BANK, 109) == fallback.restores_rating
    assert not rack.state.is_starting(BANK, 110)
