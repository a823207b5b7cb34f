"""Runs the scenarios for a rack with one failure, from `single_failure_life` and
`degraded_rack_life`.
"""

import pytest

from tests.benchmarks.single_failures import measure, meets_targets
from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases


@pytest.mark.parametrize(
    "case",
    [
        "one-pdu 2 crash",
        *slow_cases(
            [
                "one-pdu 2 shutdown 30",
                "one-pdu 2 supply",
                "one-pdu 2 killed-at-high-caps",
                "a-and-b 2 lost-gpu",
                "a-and-b 2 hung-gpu",
                "a-and-b 4 killed-agent",
                "two-feeds 2 killed-agent",
            ]
        ),
    ],
)
def test_one_failure_costs_only_its_own_work(case):
    result = measure(*case.split())

    assert meets_targets(result), result


@pytest.mark.parametrize(
    "scenario",
    [
        "lost_gpu",
        "static_slot",
        "silent_node",
        *slow_cases(
            [
                "isolated_node_dies",
                "more_hardware",
                "second_writer",
                "second_writer_under_a_strict_budget",
                "lost_feed_with_unwatched_bank",
                "uncovered_pdu_loss",
                "bank_raised_by_an_earlier_release",
            ]
        ),
    ],
)
def test_degraded_rack_works_within_its_breakers(scenario):
    done = run_life("tests.simulation.degraded_rack_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
