"""The breaker ratings and phases in the site file are compared with those that the PDU reports."""

import pytest

from esnode.model.readings.currents import LINES, CircuitCurrent, MeterCurrents
from esnode.power.currents.nameplate import nameplate_conflicts
from simulations.phasors.wiring import DELTA, WYE
from tests.support.builders.current_reports import meter_report
from tests.unit.esnode.power.currents.test_gauges import pdus_of
from tests.unit.esnode.power.currents.test_mismatch import DELTA_60
from tests.unit.esnode.power.wiring.test_wiring import wiring_of

README = (DELTA_60, 'banks = "6x20A"', "cords = 6")
PHASED = (DELTA_60, 'banks = { count = 6, amps = 20, phases = "L1-L2, L2-L3, L3-L1" }', "cords = 6")
UNBANKED = (DELTA_60, 'banks = "none"', "cords = 6")
SHELVES = (DELTA_60.replace("60", "240"), 'banks = "none"', 'phases = "spread"')


def conflicts(stated, inlet=60, bank=20, lines=LINES, banks=DELTA * 2, meters="a"):
    circuits = [CircuitCurrent(circuit=line, rating_amperes=inlet) for line in lines]
    circuits += (
        CircuitCurrent(circuit=f"bank{number}", rating_amperes=bank, lines=connection)
        for number, connection in enumerate(banks, start=1)
    )
    amperes = {one.circuit: 1.0 for one in circuits}
    pdus = pdus_of(stated, *(meter_report(name, amperes) for name in meters))
    readings = {meters[-1]: MeterCurrents(circuits=tuple(circuits))}
    return list(nameplate_conflicts(wiring_of(*stated), pdus, readings))


@pytest.mark.parametrize(
    ("stated", "pdu"),
    [
        (PHASED, {}),
        (PHASED, {"banks": [pair[::-1] for pair in DELTA * 2]}),
        (PHASED, {"inlet": None, "bank": None, "banks": [()] * 6}),
        (README, {"inlet": 48, "bank": 16}),
        (README, {"banks": sorted(DELTA * 2)}),
        (README, {"banks": ()}),
        (README, {"lines": ()}),
        ((DELTA_60.replace("60", "63"),), {"inlet": 50}),
        ((*README, "pdus = 2"), {"inlet": 16, "meters": "abc"}),
        (UNBANKED, {"banks": DELTA, "bank": 35}),
        (SHELVES, {"banks": (), "meters": "abcd"}),
    ],
)
def test_right_statement_has_no_conflict(stated, pdu):
    assert conflicts(stated, **pdu) == []


@pytest.mark.parametrize(
    ("stated", "pdu", "text"),
    [
        (README, {"inlet": 24}, "line L1 of a is rated 24 A, but the site states 60 A"),
        ((DELTA_60,), {"inlet": 30, "meters": "ab"}, "line L1 of b is rated 30 A"),
        (README, {"bank": 15}, "bank 1 of a is rated 15 A, but the site states 20 A"),
        (README, {"banks": DELTA}, "a has only 3 of the 6 stated banks"),
        (README, {"lines": ["l1"]}, "a has a single-phase inlet"),
        (README, {"banks": WYE * 2}, "bank 1 of a is on L1-N, but its budget assumes"),
        (PHASED, {"banks": sorted(DELTA * 2)}, "is on L1-L2, but the site states L2-L3"),
        (UNBANKED, {}, "bank 1 of a is rated 20 A, but the site states no banks"),
    ],
)
def test_conflict_names_both_figures(stated, pdu, text):
    assert text in conflicts(stated, **pdu)[0]
