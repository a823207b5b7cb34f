"""Tests the electrical calculations for a rack, given its breaker, PDU banks and power cords.

They give each phase's rating, and the fraction of each server's draw that it carries.
"""

from decimal import Decimal

import pytest

from cluster.base.structs import replace
from cluster.power.ledger.portions import NO_PORTION, WHOLE
from esnode.power.wiring import electrical
from esnode.power.wiring.model import (
    LINES,
    PAIRS,
    Banks,
    Circuit,
    CircuitKind,
    Cords,
    Outlet,
    Wiring,
)
from tests.unit.esnode.power.wiring.test_busway_lines import NODE, SINGLE_PHASE, UNSTATED, breaker

L1 = Circuit(kind=CircuitKind.PHASE, name="l1")
BANK = Circuit(kind=CircuitKind.BANK, name="1")


def banked(amps, phases=()):
    return replace(UNSTATED, banks=Banks(count=6, amps=Decimal(amps), phases=phases))


@pytest.mark.parametrize(("volts", "names"), [(208, PAIRS), (250, PAIRS), (400, LINES)])
def test_servers_connect_between_lines_only_at_a_low_voltage(volts, names):
    feed = breaker(30, volts=Decimal(volts), is_line_to_neutral=False)

    assert electrical.phase_names(Wiring(breaker=feed)) == names
    assert electrical.phase_names(Wiring()) == LINES


@pytest.mark.parametrize(("stated", "order"), [((), LINES), (LINES[::-1], LINES[::-1])])
def test_banks_take_the_phases_in_turn(stated, order):
    assert (
        tuple(electrical.bank_phase(banked(20, stated), bank) for bank in range(1, 7)) == order * 2
    )


@pytest.mark.parametrize(
    ("wiring", "circuit", "is_within"),
    [
        (banked(15), L1, True),
        (banked(16), L1, False),
        (banked(15), BANK, False),
        (UNSTATED, L1, False),
        (replace(banked(15), breaker=None), L1, False),
    ],
)
def test_phase_is_safe_if_it_carries_all_its_banks(wiring, circuit, is_within):
    assert electrical.is_within_its_banks(wiring, circuit) == is_within


def test_lost_pdu_is_the_one_with_the_most_cords():
    wiring = replace(SINGLE_PHASE, pdus=("a", "b"))
    cords = Cords(count=3, outlets=tuple(map(Outlet, "aab")))

    assert electrical.cords_portion(wiring, replace(L1, feed="b"), cords) == WHOLE
    assert not electrical.survives_lost_pdu(wiring, replace(cords, spare_count=1))


@pytest.mark.parametrize(("amps", "rating"), [(10, (720, 900)), (40, (2160, 2700))])
def test_phase_has_its_weaker_breakers_rating_at_the_feeds_conditions(amps, rating):
    feed = breaker(30, power_factor=Decimal("0.5"), low_voltage_ratio=Decimal("0.1"))

    assert (
        electrical.circuit_rating(Wiring(breaker=feed), replace(L1, breaker=breaker(amps, 1)))
        == rating
    )


@pytest.mark.parametrize(("listed", "others"), [("n1", NO_PORTION), ("n2", WHOLE)])
def test_load_that_no_phase_lists_counts_on_all(listed, others):
    wiring = replace(UNSTATED, circuits=(replace(L1, loads=(listed,)), replace(L1, name="l2")))

    assert electrical.phase_portions(wiring, "", NODE) == (WHOLE, others, others)
    assert [electrical.portion_on(wiring, one, NODE) for one in wiring.circuits] == [WHOLE, others]
