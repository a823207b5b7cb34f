"""Runs the scenarios in which operators make changes during faults and during other changes."""

import pytest

from tests.support.harness.agent.forked_commands import run_life


def play(*scenario):
    done = run_life("tests.simulation.operator_life", *scenario)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("node", ["healthy", "dead", "partitioned", "observing"])
def test_exit_code_of_every_change_matches_the_hardware(node):
    play("exit_codes_match_the_hardware", node)


@pytest.mark.parametrize("observing", ["n2", "n1 n2"])
def test_site_file_applies_in_shadow_mode(observing):
    play("site_applies_in_shadow_mode", *observing.split())


@pytest.mark.slow
def test_raise_under_a_full_row_predicts_no_gain():
    play("raise_under_a_full_row_predicts_no_gain")


def test_nothing_relies_on_an_unsupported_agent():
    play("nothing_relies_on_an_unsupported_agent")


def test_first_preview_uses_only_the_terms_of_the_tutorial():
    play("first_preview_uses_only_the_terms_of_the_tutorial")


def test_new_node_and_its_empty_slot_are_counted_once():
    play("new_node_is_counted_once")


def test_interrupted_join_is_finished_by_repeating_it():
    play("interrupted_join_is_finished_by_repeating_it")


@pytest.mark.slow
def test_other_operator_finishes_an_interrupted_join_on_banks():
    play("other_operator_finishes_a_join_on_banks")


@pytest.mark.slow
def test_signer_that_restarts_after_every_record_leaves_no_claim_open():
    play("signer_finishes_its_interrupted_joins")


def test_first_preview_fits_one_screen():
    play("first_preview_fits_one_screen")


def test_peers_name_the_node_with_a_lost_gpu():
    play("peers_name_the_node_with_a_lost_gpu")


def test_replacement_enforces_when_the_recovery_ends():
    play("replacement_enforces_when_the_recovery_ends")


def test_join_advice_names_the_failed_node():
    play("join_advice_names_the_failed_node")


@pytest.mark.parametrize("peak", ["kept", "removed"])
def test_hand_over_keeps_the_frozen_limits_only_without_a_peak(peak):
    play("hand_over", peak)


def test_removed_key_keeps_its_limits_on_request():
    play("removed_key_keeps_its_limits_on_request")


def test_lone_restarted_node_recovers_from_a_limit():
    play("lone_restarted_node_recovers_from_a_limit")


def test_one_stopped_agent_leaves_frozen_limits():
    play("one_stopped_agent_leaves_frozen_limits")


def test_drained_peer_holds_a_backup():
    play("drained_peer_holds_a_backup")


def test_prediction_follows_a_reserve_that_is_off():
    play("prediction_follows_a_reserve_that_is_off")


def test_predictions_name_what_they_leave_out():
    play("predictions_name_what_they_leave_out")


@pytest.mark.parametrize(
    "scenario",
    [
        "cut_survives_site_apply",
        "limit_keeps_its_racks",
        "removed_key_keeps_its_commands",
        "row_counts_a_fixed_rack_as_it_is",
        "divided_domain_waits_for_a_cut",
        "divided_domain_is_raised_on_one_side_of_a_partition",
        "divided_domain_is_raised_on_one_side_before_gossip_shows_the_partition",
        "job_limit_for_nobody_is_warned_of",
        "second_apply_finishes_the_first",
        "two_joins_cannot_take_one_slot",
        "peers_show_a_quarantined_node",
        "unmet_limit_has_one_verdict",
    ],
)
def test_overlapping_changes_keep_every_bound(scenario):
    play(scenario)
