"""A busway supplies several racks over three lines, one for each phase.

Tests which lines need their own power budget, and how much of a rack's load each line carries.
"""

from decimal import Decimal

import pytest

from cluster.base.structs import replace
from esnode.power.budgets.breakers import Breaker
from esnode.power.wiring.busway import busway_of, busway_rating
from esnode.power.wiring.loads import Load
from esnode.power.wiring.model import LINES, PAIRS, Cords, Outlet, Wiring

NODE = Load(rack="r0", name="n1", names=("n1",), floor_watts=100)


def breaker(amps, phases=3, **changes):
    """Return a breaker on which each ampere is 200 W per phase."""
    plain = Breaker(
        amps=Decimal(amps),
        volts=Decimal(200),
        phases=phases,
        is_line_to_neutral=True,
        power_factor=None,
    )
    return replace(plain, **changes)


def plugged(*phases, pdu="", **more):
    cords = Cords(count=len(phases), outlets=tuple(Outlet(pdu, phase=phase) for phase in phases))
    return Wiring(breaker=breaker(30), plugs=(("n1", cords),), **more)


def busway(*racks, amps=20, pdus=(), **options):
    named = {f"r{number}": rack for number, rack in enumerate(racks)}
    return busway_of("row:a", Wiring(breaker=breaker(amps), pdus=pdus), named, **options)


UNSTATED = Wiring(breaker=breaker(30))
SPREAD = replace(UNSTATED, is_spread=True)
SINGLE_PHASE = Wiring(breaker=breaker(30, 1))
ROTATED = ("l2", "l3", "l1")


@pytest.mark.parametrize(("pdus", "watts"), [("", 12_000), ("ab", 12_000), ("abc", 24_000)])
def test_one_of_several_busways_is_the_spare(pdus, watts):
    assert busway_rating(Wiring(breaker=breaker(20), pdus=tuple(pdus))) == (0.8 * watts, watts)
    assert busway_of("row:a", Wiring(), {}) is None


@pytest.mark.parametrize(
    ("racks", "names", "ratios"),
    [
        ([UNSTATED], LINES, [0.333] * 3),
        ([SPREAD], LINES, [0.333] * 3),
        ([SINGLE_PHASE], LINES, [0.333] * 3),
        ([replace(SINGLE_PHASE, lines=("l2",), cords=Cords(count=1))], LINES, [0, 1, 0]),
        ([replace(SINGLE_PHASE, lines=("l1-l2",))], PAIRS, [1, 0, 0]),
        ([replace(UNSTATED, cords=Cords(count=2)), plugged("l1-l2")], PAIRS, [0.5] * 3),
        ([plugged("l1", cords=Cords(count=1))], LINES, [1, 0, 0]),
        ([plugged("l1", lines=ROTATED)], LINES, [0, 1, 0]),
        ([plugged("l3-l1", lines=ROTATED), SPREAD, UNSTATED], PAIRS, [1, 0, 0]),
        ([plugged("l1-l2", lines=ROTATED)], PAIRS, [0, 1, 0]),
        ([plugged("l3-l1")], PAIRS, [0, 0, 1]),
        # Two equal currents that are 60 degrees apart add up to the square root of 3 times each.
        ([plugged("l1-l2", "l2-l3"), plugged("l1")], LINES, [0.289, 0.5, 0.289]),
    ],
)
def test_portions_of_a_node(racks, names, ratios):
    row = busway(*racks)

    assert tuple(line.name for line in row.lines) == names
    assert [round(row.portion_on(line, NODE).ratio, 3) for line in row.lines] == ratios
    assert row.portion_on(row.lines[0], replace(NODE, rack="")).ratio == 1


@pytest.mark.parametrize(("pdu", "feeds"), [("a", ["a"]), ("c", ["a", "b"])])
def test_pdu_without_its_own_busway_counts_on_all(pdu, feeds):
    row = busway(plugged("l1", pdu=pdu, pdus=("a", "b", "c")), pdus=("a", "b"))

    assert [line.feed for line in row.lines if row.portion_on(line, NODE).parts] == feeds


@pytest.mark.parametrize(
    ("rack", "options", "has_lines"),
    [
        (UNSTATED, {}, False),
        (UNSTATED, {"outside_watts": 2}, True),
        (UNSTATED, {"raised_racks": ["r0"]}, True),
        (Wiring(breaker=breaker(30, continuous_factor=Decimal(1))), {}, True),
        (Wiring(breaker=breaker(31, continuous_factor=Decimal("0.5"))), {}, True),
        (Wiring(), {}, True),
    ],
)
def test_lines_need_no_bound_if_they_carry_the_racks_breakers(rack, options, has_lines):
    row = busway(rack, UNSTATED, amps=60, **options)

    assert bool(row.lines) == has_lines
    assert row.is_stated("r1") != has_lines


def test_single_phase_busway_has_no_lines():
    assert not busway_of("row:a", SINGLE_PHASE, {"r0": Wiring()}).lines


def test_rotation_must_be_stated_once_two_racks_are_uneven():
    assert busway(plugged("l1"), SPREAD).is_stated("r0")

    row = busway(plugged("l1"), plugged("l1", lines=ROTATED), SPREAD)

    assert list(map(row.is_stated, row.racks)) == [False, True, True]


def test_lines_are_rated_at_the_racks_worst_voltage_and_power_factor():
    racks = (
        Wiring(breaker=breaker(30, power_factor=Decimal(factor), low_voltage_ratio=Decimal(drop)))
        for factor, drop in (("0.9", "0.05"), ("0.95", "0.1"))
    )

    assert busway(*racks).line_rating.full_watts == 3240
