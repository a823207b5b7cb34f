"""Runs the scenarios of `failure_life`, each with one ordinary failure in a busy rack."""

import pytest

from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases


def run(*words):
    done = run_life("tests.simulation.failure_life", *words)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr


@pytest.mark.parametrize(
    "scenario",
    [
        "feed_and_pdu",
        "blackout",
        *slow_cases(
            [
                "failing_meters_without_fallback",
                "slow_meters",
                "tight_fallback",
                "restart_and_partition",
            ]
        ),
    ],
)
def test_failure_costs_busy_nodes_only_what_safety_requires(scenario):
    run(scenario)


@pytest.mark.parametrize("scenario", slow_cases(["undeclared_load", "missed_cut"]))
def test_load_that_is_no_longer_reported_still_counts(scenario):
    run(scenario)


@pytest.mark.parametrize("how", ["sigterm", *slow_cases(["shutdown", "leave", "drain"])])
def test_node_that_stops_leaves_its_peer_the_static_limit(how):
    run("neighbour_leaves", how)


@pytest.mark.parametrize(
    "scenario", ["guarded_fallback", *slow_cases(["renamed_row", "undone_cut"])]
)
def test_plan_lifts_a_bound_only_on_request(scenario):
    run(scenario)


def test_shadow_mode_works_again_after_a_removal():
    run("way_back")


@pytest.mark.parametrize(
    "case", ["1 1", "3 2", *slow_cases(["3 1", "3 3", "3 1 row:a", "3 3 row:a"])]
)
def test_floors_can_be_raised_under_the_lowest_budget(case):
    run("raised_reserve", *case.split())


@pytest.mark.slow
@pytest.mark.parametrize("rebooted", ["n2", "n3"])
def test_pending_floor_raise_completes_after_reboots(rebooted):
    run("raised_reserve", "3", "2", "r01", rebooted)
