"""A server's BMC reports its failed power supplies.

esnode compares their number with the spare supplies that the site file states.
"""

from types import SimpleNamespace

import pytest

from cluster.status.unmet import UnmetKind
from esnode.drivers.ipmi_supplies import missing_supplies, parse_supply_states
from esnode.model.readings.power import IpmiReading, SupplyReading
from esnode.power.unmet.node import NodeEvidence, check_node, first_fault
from esnode.power.wiring.electrical import rack_rating
from esnode.power.wiring.supplies import derating_ratios, excess_failures
from tests.unit.esnode.power.wiring.test_wiring import wiring_of

BREAKER = "breaker = { amps = 32, volts = 400, phases = 3 }"
OK, LOST = "Presence detected", "Presence detected, Power Supply AC lost"
FAILED = "Presence detected, Failure detected"


def bmc(*states, name="PS{} Status", more=()):
    lines = [
        f"{name.format(bay)} | C{bay}h | ok | 10.{bay} | {state}"
        for bay, state in enumerate(states, 1)
    ]
    text = "\n".join((*lines, *more))
    supplies = tuple(one for one in parse_supply_states(text) if isinstance(one, SupplyReading))
    return IpmiReading(supplies=supplies, missing_supplies=missing_supplies(text, set()))


REDUNDANCY = "PS Redundancy | 77h | ok | 7.1 | Redundancy Lost"
SECOND_SENSOR = "PS1 Failure | D1h | ok | 10.1 | State Asserted"


@pytest.mark.parametrize(
    ("stated", "ipmi", "expected"),
    [
        ('cords = "4+2"', bmc(LOST, FAILED, OK, OK, OK, OK), ""),
        ('cords = "4+2"', bmc(LOST, FAILED, LOST, OK, OK, OK), "3 failed, and the wiring allows 2"),
        ('cords = "5+1"', bmc(LOST, *[OK] * 5, more=(REDUNDANCY, SECOND_SENSOR)), ""),
        ('cords = "5+1"', bmc(LOST, LOST, OK, name="Status"), "2 failed, and the wiring allows 1"),
        ("cords = 6", bmc(*[OK] * 6, more=(REDUNDANCY,)), "1 failed, and the wiring allows none"),
        ("cords = 6", bmc(f"{OK}, Predictive failure", *[OK] * 5), ""),
        ("cords = 3", bmc(OK, OK, OK, "No Reading"), ""),
        ("cords = 4", bmc(OK, OK, OK, "No Reading"), "1 failed, and the wiring allows none"),
        ('phases = "spread"', bmc(FAILED, *[OK] * 5), "1 failed, and the wiring allows none"),
        ('plugs = { n1 = "L1 L1" }', bmc(FAILED, OK), ""),
        ('phases = { L1 = "n1", L2 = "n1" }', bmc(FAILED, FAILED, OK), ""),
        ("", bmc(FAILED, OK), ""),
    ],
)
def test_failed_supplies_are_counted_once_against_the_spare_ones(stated, ipmi, expected):
    assert excess_failures(wiring_of(BREAKER, stated), "r01", "n1", ipmi) == expected


@pytest.mark.parametrize(
    ("stated", "failed_count", "budget_ratio", "expected"),
    [
        ("cords = 6", 1, 1.0, {"rack:r01": 6 / 5, "phase:r01.l1": 6 / 5}),
        ("cords = 6", 1, 0.5, {"rack:r01": 1, "phase:r01.l1": 6 / 5}),
        ("cords = 6", 6, 1.0, {"rack:r01": 3, "phase:r01.l1": 3}),
        ('cords = "4+2"', 1, 1.0, {"rack:r01": 1, "phase:r01.l1": 1}),
        ('cords = "4+2"', 3, 1.0, {"rack:r01": 4 / 3, "phase:r01.l1": 4 / 3}),
        ('phases = "spread"', 1, 1.0, {}),
    ],
)
def test_node_counts_what_its_remaining_cords_carry(stated, failed_count, budget_ratio, expected):
    wiring = wiring_of(BREAKER, stated)
    watts = budget_ratio * rack_rating(wiring).continuous_watts
    configs = [
        SimpleNamespace(domain_id=key, budget_watts=watts, limit_watts=watts)
        for key in ("rack:r01", "phase:r01.l1", "row:a")
    ]
    ipmi = bmc(*[FAILED] * failed_count, *[OK] * (6 - failed_count))

    assert derating_ratios(wiring, "r01", "n1", ipmi, configs) == pytest.approx(expected)


def test_failed_supplies_leave_the_cap_in_force():
    findings = list(check_node(NodeEvidence(failed_supplies="3 failed")))
    assert [finding.kind for finding in findings] == [UnmetKind.SUPPLIES_FAILED]
    assert first_fault(findings) == ""
