"""Tests the currents that a PDU measures.

The tests cover how nodes gossip them, how they are matched to the circuits in the site file, and
how they are shown.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.structs import replace
from cluster.power.meter import MeterState
from cluster.status.model import NodeState
from cluster.status.wire import decode_node_state, encode_node_state
from esnode.cli.power.currents import stated_current_lines
from esnode.power.currents.gauges import match_pdus, metered_pdus
from esnode.power.measure.external_meters.current_reports import (
    CURRENTS_MAX,
    CurrentReport,
    Place,
    decode_currents,
    encode_currents,
)
from esnode.power.measure.external_meters.rack_total import RackNode
from esnode.views.text.tables.table import TableStyle
from tests.support.builders.current_reports import meter_report
from tests.unit.esnode.power.currents.test_mismatch import DELTA_60
from tests.unit.esnode.power.wiring.test_wiring import wiring_of

READING = {"l1": 30.0, "l2": 50.0, "l3": None, "bank1": 0.0, "bank2": 21.0, "bank3": 8.0}
CORDS = (DELTA_60, "banks = { count = 3, amps = 20 }", "cords = 6")
BANK = "breaker = { amps = %d, volts = 208, phases = 1 }"


def pdus_of(stated, *reports, age_seconds=0.0):
    state = decode_node_state(encode_node_state(NodeState(agent_version="", meters=reports)))
    return metered_pdus(
        wiring_of(*stated), [RackNode(name="n1", state=state, age_seconds=age_seconds)]
    )


def summary(pdu):
    return {
        one.name: (one.rating and one.rating.full_amperes, [part.name for part in one.circuits])
        for one in pdu.gauges
    }


places = st.builds(Place, st.integers(1, 4), st.integers(0, 2), st.integers(1, 3))
tenths = st.none() | st.integers(0, 60_000).map(lambda value: value / 10)


@given(st.dictionaries(places, tenths, min_size=1, max_size=CURRENTS_MAX), st.integers(0, 255))
def test_currents_survive_gossip(amperes, repeated_seconds):
    report = CurrentReport(amperes, 1.5, repeated_seconds)
    assert decode_currents(encode_currents(report)) == report


@given(st.binary(max_size=40))
def test_any_bytes_give_gauges_or_none(data):
    (pdu,) = pdus_of(CORDS, meter_report("a", READING, currents=data))
    assert pdu.gauges or pdu.reason
    assert len(pdu.gauges) <= CURRENTS_MAX


@pytest.mark.parametrize(
    ("meters", "names", "expected"),
    [
        (["anything"], [""], {"anything": ""}),
        (["A", "r01-pdu-b", "data"], ["a", "b"], {"A": "a", "r01-pdu-b": "b"}),
        (["x-a", "y-a", "b"], ["a", "b"], {"b": "b"}),
        (["pdu-a", "pdu-b"], [""], {}),
        (["pdu"], ["a", "b"], {}),
    ],
)
def test_meters_match_pdus_by_name(meters, names, expected):
    assert match_pdus(meters, names) == expected


def test_delta_line_carries_two_pairs_and_unknown_is_not_zero():
    (pdu,) = pdus_of(CORDS, meter_report("pdu", READING))
    assert summary(pdu)["l1"] == (60, ["l1-l2", "l3-l1"])
    assert summary(pdu)["bank2"] == (20, ["2"])
    assert [
        " ".join(line.split()) for line in stated_current_lines(pdu.describe(), TableStyle())
    ] == [
        "currents of pdu",
        "CIRCUIT CURRENT CONTINUOUS RATING",
        "l1 30.0 A 48.0 A 60.0 A 62% of continuous",
        "l2 50.0 A 48.0 A 60.0 A 104% of continuous",
        "l3 - 48.0 A 60.0 A unknown",
        "bank1 0.0 A 16.0 A 20.0 A 0% of continuous",
        "bank2 21.0 A 16.0 A 20.0 A above its rating",
        "bank3 8.0 A 16.0 A 20.0 A 50% of continuous",
    ]


def test_named_banks_match_by_their_numbers():
    amps = {"b3": 10, "b1": 20, "b2": 16}
    banks = (f'banks.{name} = {{ nodes = "n{name}", {BANK % amps[name]} }}' for name in amps)
    (pdu,) = pdus_of((DELTA_60, *banks), meter_report("pdu", READING))
    assert [summary(pdu)[f"bank{n}"] for n in "123"] == [(20, ["b1"]), (16, ["b2"]), (10, ["b3"])]


@pytest.mark.parametrize(
    ("stated", "problem", "is_line_matched"),
    [
        (
            (DELTA_60, "banks = { count = 6, amps = 20 }", "cords = 6"),
            "has 3 banks, but the site states 6",
            True,
        ),
        ((*CORDS, "pdus = 2"), "end exactly one meter's ID in each of -a, -b", False),
    ],
)
def test_currents_without_a_match_keep_their_ratings(stated, problem, is_line_matched):
    (pdu,) = pdus_of(stated, meter_report("pdu", READING))
    assert problem in stated_current_lines(pdu.describe(), TableStyle())[-1]
    assert summary(pdu)["bank2"] == (20, [])
    rating, circuits = summary(pdu)["l1"]
    assert (rating, bool(circuits)) == (60, is_line_matched)


def test_old_currents_are_unknown():
    fresh = meter_report("pdu", READING)
    late = replace(fresh, currents=encode_currents(CurrentReport({Place(1, 1, 1): 5.0}, 9.5)))
    failed = replace(fresh, state=MeterState.UNREACHABLE, watts=None)
    for report, age_seconds in ((fresh, 20), (late, 0), (failed, 0)):
        (pdu,) = pdus_of(CORDS, report, age_seconds=age_seconds)
        assert pdu.gauges == ()
        assert pdu.reason
