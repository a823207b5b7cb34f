"""Tests `--notify` and `--account` on whole agents. See `notice_life.py`."""

import pytest

from tests.support.harness.agent.forked_commands import run_life


@pytest.mark.parametrize(
    "scenario",
    [
        "only_ends_are_reported",
        "sweep_is_one_message",
        pytest.param(
            "sweep_on_several_nodes_sends_its_failure_and_one_summary", marks=pytest.mark.slow
        ),
        "notice_survives_a_crash_and_an_outage_of_the_chat",
        "alert_of_a_dead_node_names_its_jobs",
        "usage_is_charged_to_an_account",
    ],
)
def test_scenario(scenario):
    done = run_life("tests.simulation.notice_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
