"""Tests the simulator's AC (phasor) calculation of currents against results by hand, vendors'
examples and real PDUs' readings.
"""

import math
from dataclasses import replace
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simulations.phasors.catalog import PDUS, SERVERS
from simulations.phasors.currents import breaker_amperes, feed_watts
from simulations.phasors.failures import WorstCase
from simulations.phasors.peaks import BreakerPeaks
from simulations.phasors.wiring import (
    DELTA,
    LINES,
    WYE,
    Breaker,
    Busway,
    Cord,
    Feed,
    Load,
    Site,
    rotated,
)

ROW_208 = Busway(name="row", volts=208)
ROW_400 = Busway(name="row", volts=400, rating_amperes=32)
THREE_BANKS, SIX_BANKS = PDUS["APC AP8868"], PDUS["Server Technology C3WG36RL-DQJE2NT2"]


def server(name, *outlets, feed="a", **keys):
    return Load(name=name, cords=tuple(Cord(feed, outlet) for outlet in outlets), **keys)


def wye_feed(name, busway=ROW_400, **keys):
    return Feed(name=name, busway=busway, rating_amperes=32, has_neutral=True, **keys)


def lines(amperes, device="a"):
    return [amperes[device, line] for line in LINES]


def delta_lines(*bank_amperes, model=THREE_BANKS):
    """The line currents of a 208 V PDU whose banks carry these currents."""
    loads = tuple(
        server(f"n{bank}", bank, static_watts=208 * amperes)
        for bank, amperes in enumerate(bank_amperes, start=1)
    )
    return lines(breaker_amperes(Site(feeds=(model.feed("a", ROW_208),), loads=loads), {}))


@pytest.mark.parametrize(
    ("banks", "expected"),
    [
        # Raritan's question in "How to Calculate Current on a 3-phase, 208V Rack PDU": one 10 A
        # device. The answers are calculated by hand.
        ((10, 0, 0), [10, 10, 0]),
        ((10, 10, 0), [10, 17.32, 10]),
        ((10, 10, 10), [17.32, 17.32, 17.32]),
        # APC's FAQ FA156194: three full banks make 9,984 W, and 9,984 W / 208 V / 1.732 a line.
        ((16, 16, 16), [27.71, 27.71, 27.71]),
    ],
)
def test_delta_lines_carry_the_phasor_sum_of_their_banks(banks, expected):
    assert delta_lines(*banks) == pytest.approx(expected, abs=0.01)


def test_server_technology_example_is_reproduced():
    """The calculation reproduces an example from Server Technology's "Ask the Engineer" column:
    1,831 W for line currents of 4.6, 4.6 and 6.3 A.
    """
    high_amperes = 6.3 / math.sqrt(3)
    low_amperes = 1831 / 208 - 2 * high_amperes

    assert delta_lines(low_amperes, high_amperes, high_amperes) == pytest.approx(
        [4.6, 4.6, 6.3], abs=0.01
    )


@pytest.mark.parametrize(
    ("banks", "measured"),
    [
        pytest.param((2.09, 2.22, 4.29), [5.60, 3.69, 5.60], id="sentry4"),
        pytest.param((4.67, 4.70, 4.66, 2.57, 2.56, 2.52), [12.55, 12.64, 12.59], id="vertiv"),
    ],
)
def test_lines_match_the_walks_that_librenms_recorded(banks, measured):
    assert delta_lines(*banks, model=SIX_BANKS) == pytest.approx(measured, rel=0.025)


@given(st.tuples(*[st.floats(0, 100)] * 3))
def test_delta_lines_follow_the_law_of_cosines(banks):
    pairs = [(banks[index], banks[index - 1]) for index in range(3)]
    expected = [math.sqrt(one**2 + other**2 + one * other) for one, other in pairs]

    assert delta_lines(*banks) == pytest.approx(expected, abs=1e-9)


@pytest.mark.parametrize(
    ("model", "node_watts", "bank_amperes"), [(THREE_BANKS, 6989, 22.4), (SIX_BANKS, 6770, 21.7)]
)
def test_evenly_spread_nodes_overload_banks_but_no_line(model, node_watts, bank_amperes):
    loads = tuple(server(name, 1, 2, 3, 1, 2, 3) for name in ("n1", "n2"))
    site = Site(feeds=(model.feed("a", ROW_208),), loads=loads)

    amperes = breaker_amperes(site, {"n1": node_watts, "n2": node_watts})

    assert amperes["a", "bank1"] == pytest.approx(bank_amperes, abs=0.01)
    assert max(lines(amperes)) < 0.8 * model.rating_amperes


def test_two_pairs_within_their_breakers_overload_their_common_line():
    assert delta_lines(15.4, 15.4, 0) == pytest.approx([15.4, 26.7, 15.4], abs=0.05)


@pytest.mark.parametrize(("steps", "expected"), [(0, [36.6, 0, 0]), (1, [18.3, 18.3, 0])])
def test_rotation_decides_which_busway_line_a_rack_loads(steps, expected):
    site = Site(
        feeds=(wye_feed("a"), wye_feed("b", taps=rotated(steps))),
        loads=(server("n1", WYE[0]), server("n2", WYE[0], feed="b")),
    )

    amperes = breaker_amperes(site, {"n1": 4226, "n2": 4226})

    assert lines(amperes, "row") == pytest.approx(expected, abs=0.01)
    assert lines(amperes, "b") == pytest.approx([18.3, 0, 0], abs=0.01)


def test_single_phase_pdus_add_up_on_the_busway():
    feeds = tuple(PDUS["APC AP8641"].feed(name, ROW_208, steps) for steps, name in enumerate("ab"))
    site = Site(feeds=feeds, loads=(server("n1", 1, 2), server("n2", 1, feed="b")))

    amperes = breaker_amperes(site, {"n1": 2080, "n2": 2080})

    assert lines(amperes, "row") == pytest.approx([10, 17.32, 10], abs=0.01)
    assert (amperes["a", "bank2"], amperes["a", "l2"]) == pytest.approx((5, 10))
    assert ("a", "l3") not in amperes


def test_low_voltage_and_power_factor_raise_the_current():
    """Low voltage and a low power factor raise the current.

    A 60 A rack's caps allow 64.5 A at a power factor of 0.95 and 5% low voltage.
    """
    feed = SIX_BANKS.feed("a", replace(ROW_208, volts=0.95 * 208))
    site = Site(feeds=(feed,), loads=(server("n1", *DELTA, power_factor=0.95),))
    watts = {"n1": 0.97 * 60 * 208 * math.sqrt(3)}

    assert lines(breaker_amperes(site, watts)) == pytest.approx([64.5] * 3, abs=0.05)
    assert feed_watts(site, watts) == pytest.approx({"a": watts["n1"]})


@pytest.mark.parametrize(("is_leading", "degrees"), [(False, 90), (True, 30)])
def test_unequal_power_factors_change_the_angle_between_banks(is_leading, degrees):
    """Unequal power factors change the angle at which the currents of two PDU banks add on their
    common line. At equal factors, it is 60 degrees.
    """
    factor = math.cos(math.radians(30))
    loads = (server("n1", 1, power_factor=factor, is_leading=is_leading), server("n2", 2))
    site = Site(feeds=(THREE_BANKS.feed("a", ROW_208),), loads=loads)

    amperes = breaker_amperes(site, {"n1": 2080 * factor, "n2": 2080})

    assert amperes["a", "l2"] == pytest.approx(20 * math.cos(math.radians(degrees / 2)))


def test_working_supplies_take_over_from_failed_supplies_and_feeds():
    """Working power supplies take over the load of failed supplies and feeds.

    The server is a DGX H100 on three 415 V feeds, with two cords on each.
    """
    row = Busway(name="row", volts=415)
    cords = tuple(Cord(feed, WYE[index]) for index, feed in enumerate("abc") for _ in range(2))
    site = Site(
        feeds=tuple(wye_feed(name, row) for name in "abc"), loads=(Load(name="n1", cords=cords),)
    )
    watts = {"n1": SERVERS["NVIDIA DGX H100"].max_watts}
    whole_amperes = 10_200 / (415 / math.sqrt(3))

    def shares(changed):
        return [one / whole_amperes for one in lines(breaker_amperes(changed, watts), "row")]

    one_failed = site.with_failed_supply("n1", 0)
    assert shares(site) == pytest.approx([1 / 3] * 3)
    assert shares(one_failed) == pytest.approx([1 / 5, 2 / 5, 2 / 5])
    assert shares(one_failed.with_failed_feed("b")) == pytest.approx([1 / 3, 0, 2 / 3])
    assert shares(site.with_moved_cord("n1", 5, cords[0])) == pytest.approx([3 / 6, 2 / 6, 1 / 6])
    assert shares(site.with_failed_feed("a").with_failed_feed("b").with_failed_feed("c")) == [0] * 3
    assert one_failed.with_failed_supply("n1", 0, is_failed=False) == site


def test_impossible_wiring_and_unknown_draws_are_refused():
    site = Site(feeds=(THREE_BANKS.feed("a", ROW_208),), loads=(server("n1", 1),))
    for cord, message in (
        (Cord("a", 0), "no bank 0"),
        (Cord("a", 4), "no bank 4"),
        (Cord("a", WYE[0]), "no connection l1-n"),
        (Cord("a", ("l1", "l1")), "no connection l1-l1"),
        (Cord("b", 1), "no feed b"),
    ):
        with pytest.raises(ValueError, match=message):
            site.with_moved_cord("n1", 0, cord)
    with pytest.raises(ValueError, match="no supply 1"):
        site.with_failed_supply("n1", 1)
    with pytest.raises(ValueError, match="row is defined twice"):
        replace(site, feeds=(*site.feeds, wye_feed("b")))
    with pytest.raises(KeyError, match="n1"):
        breaker_amperes(site, {})


@pytest.mark.parametrize("model", PDUS.values(), ids=PDUS)
def test_evenly_loaded_pdu_draws_the_textbook_current(model):
    feed = model.feed("a", Busway(name="row", volts=model.volts), rotation=2)
    site = Site(feeds=(feed,), loads=(server("n1", *range(1, len(model.banks) + 1)),))
    expected = 5000 / model.volts / (math.sqrt(3) if model.line_count == 3 else 1)

    amperes = breaker_amperes(site, {"n1": 5000})

    assert [amperes["a", line] for line in feed.lines] == pytest.approx(
        [expected] * model.line_count
    )
    assert site.ratings_amperes()["a", "l1"] == model.rating_amperes


def test_peaks_separate_a_burst_from_the_minute_around_it():
    bank, peaks = Breaker("a", "bank1"), BreakerPeaks()
    for second in range(0, 300, 7):
        peaks.record({bank: 30 if 140 <= second < 154 else 10}, second)

    assert peaks.highest_amperes == {bank: 30}
    assert peaks.highest_minute_amperes[bank] == pytest.approx(10 + 20 * 14 / 60)


@given(st.lists(st.tuples(st.integers(1, 3), st.integers(1, 3), st.integers(1, 3)), max_size=3))
def test_worst_case_equals_that_of_all_combinations_of_failures(banks_by_load):
    loads = tuple(
        Load(name=f"n{number}", cords=tuple(Cord("a", bank) for bank in banks))
        for number, banks in enumerate(banks_by_load)
    )
    site = Site(feeds=(THREE_BANKS.feed("a", ROW_208),), loads=loads)
    watts = {load.name: 1000 + 700 * number for number, load in enumerate(loads)}
    failures = product([(), (0,), (1,), (2,)], repeat=len(loads))
    currents = []
    for supplies in failures:
        pairs = zip(loads, supplies, strict=True)
        damaged = tuple(replace(load, failed_supplies=frozenset(failed)) for load, failed in pairs)
        currents.append(breaker_amperes(replace(site, loads=damaged), watts))

    worst_case = WorstCase(site, dict.fromkeys(watts, 1))

    for breaker in site.ratings_amperes():
        highest = max(amperes[breaker] for amperes in currents)
        assert worst_case.amperes(breaker, watts) == pytest.approx(highest, rel=0.001, abs=1e-9)
