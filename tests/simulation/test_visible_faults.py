"""Runs the scenarios of `fault_life`, whose faults must show in the status, alerts
or exit codes.
"""

import pytest

from tests.support.harness.agent.forked_commands import run_life


@pytest.mark.slow
@pytest.mark.parametrize(
    "scenario",
    [
        "clean_stop",
        "blocked_udp",
        "cut_beside_dead_agent",
        "capped_work_without_a_job",
        "expiring_key",
        "pinned_job",
        "job_that_only_one_other_node_can_run",
        "job_sent_to_its_only_node",
        "commands_after_a_removal",
        "recovery_after_a_revocation",
        "job_that_ends_while_its_agent_is_down",
        "recovered_jobs",
        "stopped_job_of_a_removed_node",
        "stopped_jobs_of_a_dead_node",
        "variables_leave_every_node",
        "job_of_a_dead_node",
        "larger_replacement",
        "recovery_just_after_a_stop",
        "restored_state",
        "restored_state_without_budget",
        "slurm_power_saving",
        "drained_host_list",
        "job_that_starts_capped",
        "restart_just_after_a_limit_is_met",
        "draw_below_the_meter",
        "floor_below_a_raised_reserve",
        "floor_above_a_low_reserve",
        "job_that_waits_for_a_failed_node",
        "last_peer_removed",
        "first_budget",
        "recovery_seen_from_another_rack",
    ],
)
def test_fault_shows_and_its_remedy_works(scenario):
    done = run_life("tests.simulation.fault_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
