"""Tests the budgets of phases and PDU banks, with real agents on a virtual clock."""

import pytest

from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases

SLOW = slow_cases(["operate", "feeds_and_banks", "shadow_mode", "reconcile"])


@pytest.mark.slow
@pytest.mark.parametrize("scenario", ["unstated", "membership", *SLOW])
def test_wiring_keeps_the_limits_within_every_phase_and_bank(scenario):
    done = run_life("tests.simulation.wiring_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "scenario",
    [
        "options",
        "reserved_slot",
        "interrupted",
        "failed_supply",
        "static_supply",
        "growing_row",
        *slow_cases(["busway", "three_feeds"]),
    ],
)
def test_cords_keep_the_currents_within_every_breaker(scenario):
    done = run_life("tests.simulation.cords_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "scenario", ["delta_line", "next_job", *slow_cases(["wrong_bank", "one_bank", "stuck_meter"])]
)
def test_measured_currents_throttle_the_nodes_on_their_circuit(scenario):
    done = run_life("tests.simulation.currents_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr


@pytest.mark.slow
def test_pdu_below_the_stated_rating_is_an_unmet_condition():
    done = run_life("tests.simulation.currents_life", "smaller_pdu")

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
