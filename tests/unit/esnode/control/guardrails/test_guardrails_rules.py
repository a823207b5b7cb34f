"""Tests the guardrails, which are rules such as rate limits that can block an agent's automatic
action.
"""

import pytest

from esnode.control.guardrails.rules import EVERYTHING, Guardrails, Pause
from esnode.control.guardrails.types import (
    FEATURES,
    ActionResult,
    DryRun,
    Evidence,
    Execute,
    Mode,
    Skip,
)
from tests.support.builders.action_cases import (
    COOLING,
    REAPING,
    evidence,
    proposal,
    rules,
    ticket_of,
)

STOPPED = Pause(reason="maintenance", by="alice", at_unix_seconds=1.8e9)


def reason(verdict: object) -> str:
    assert isinstance(verdict, Skip), verdict
    return verdict.reason


def test_every_feature_defaults_to_observe() -> None:
    rules = Guardrails(FEATURES, now=0.0)

    assert [rules.mode(feature.name) for feature in FEATURES] == [Mode.OBSERVE] * len(FEATURES)


@pytest.mark.parametrize(
    ("mode", "kind"),
    [
        pytest.param(Mode.OFF, Skip, id="off"),
        pytest.param(Mode.OBSERVE, DryRun, id="observe"),
        pytest.param(Mode.ENFORCE, Execute, id="enforce"),
    ],
)
def test_mode_determines_the_verdict(mode: Mode, kind: type) -> None:
    assert isinstance(rules(mode).evaluate(proposal(), 100.0), kind)


@pytest.mark.parametrize(
    ("facts", "word"),
    [
        pytest.param((), "no-evidence", id="none"),
        pytest.param((evidence(None),), "no-evidence", id="unknown-value"),
        pytest.param((evidence(age=15.1),), "stale", id="older-than-three-intervals"),
        pytest.param((evidence(is_failed=True),), "failed-source", id="collector-in-error"),
        pytest.param((evidence(), evidence(age=99.0)), "stale", id="one-of-two"),
    ],
)
def test_stale_evidence_blocks_an_action(facts: tuple[Evidence, ...], word: str) -> None:
    verdict = rules().evaluate(proposal(facts=facts), 100.0)

    assert reason(verdict) == word


def test_evidence_of_exactly_three_intervals_is_fresh() -> None:
    assert isinstance(rules().evaluate(proposal(facts=(evidence(age=15.0),)), 100.0), Execute)


def test_actions_wait_a_minute_after_start_resume_or_clock_step() -> None:
    held = rules()

    at_start = held.evaluate(proposal(), 59.0)
    after = held.evaluate(proposal(), 60.0)
    held.restart_settling(100.0)
    unsettled = held.evaluate(proposal(target="gpu GPU-b"), 159.0)

    assert reason(at_start) == "settling"
    assert isinstance(after, Execute)
    assert reason(unsettled) == "settling"


def test_condition_must_persist_and_a_gap_resets_the_dwell_time() -> None:
    held = rules()

    words = [held.evaluate(proposal("reaping"), now) for now in (100.0, 109.0, 145.0, 154.0, 155.0)]

    assert [reason(word) for word in words[:4]] == ["dwell"] * 4
    assert isinstance(words[4], Execute)


def test_running_action_is_not_repeated_and_has_a_cooldown() -> None:
    held = rules()
    held.evaluate(proposal("reaping"), 100.0)
    ticket = ticket_of(held.evaluate(proposal("reaping"), 110.0))

    during = held.evaluate(proposal("reaping"), 111.0)
    held.record_result(ticket, ActionResult.DONE, has_effect=True, now=112.0)
    after = held.evaluate(proposal("reaping"), 113.0)
    for now in range(120, 170, 10):
        held.evaluate(proposal("reaping"), float(now))
    later = held.evaluate(proposal("reaping"), 170.0)

    assert reason(during) == "in-progress"
    assert reason(after) == "cooldown"
    assert isinstance(later, Execute)


def test_observe_mode_reports_once_per_cooldown_and_uses_no_budget() -> None:
    held = rules(Mode.OBSERVE)

    words = [held.evaluate(proposal("reaping"), 100.0 + now) for now in range(0, 61, 5)]

    assert sum(isinstance(word, DryRun) for word in words) == 1
    assert held.remaining_count("reaping", 200.0) == 3
    assert held.actions["reaping", "observe", "would"] == 1


def test_pause_blocks_one_or_all_features_until_resumed() -> None:
    held = rules()
    held.pause("cooling", STOPPED)

    one = held.evaluate(proposal(), 100.0)
    held.evaluate(proposal("reaping"), 100.0)
    other = held.evaluate(proposal("reaping"), 110.0)
    held.pause(EVERYTHING, STOPPED)
    held.evaluate(proposal("reaping", target="b"), 110.0)
    all_of_them = held.evaluate(proposal("reaping", target="b"), 120.0)
    held.resume(EVERYTHING)
    after = held.evaluate(proposal(), 130.0)

    assert reason(one) == "paused"
    assert isinstance(other, Execute)
    assert reason(all_of_them) == "paused"
    assert isinstance(after, Execute)


def test_to_resume_one_feature_does_not_end_a_pause_of_all() -> None:
    held = rules()
    held.pause(EVERYTHING, STOPPED)

    held.resume("cooling")

    assert reason(held.evaluate(proposal(), 100.0)) == "paused"


def test_exhausted_budget_falls_back_to_observe_with_one_alarm() -> None:
    held = rules()
    for number in range(4):
        held.evaluate(proposal("reaping", target=f"pid {number}"), 100.0)
    words = [
        held.evaluate(proposal("reaping", target=f"pid {number}"), 111.0) for number in range(4)
    ]
    after = held.evaluate(proposal("reaping", target="pid 3"), 112.0)
    an_hour_later = held.mode("reaping")
    held.resume("reaping")

    assert [isinstance(word, Execute) for word in words[:3]] == [True] * 3
    assert isinstance(words[3], Skip)
    assert words[3].reason == "budget"
    assert "switched to observe mode" in words[3].alarm
    assert isinstance(after, DryRun)
    assert an_hour_later is Mode.OBSERVE
    assert held.mode("reaping") is Mode.ENFORCE


def test_action_budget_refills_after_an_hour() -> None:
    held = rules()
    for number in range(3):
        held.evaluate(proposal("reaping", target=f"pid {number}"), 100.0)
        held.evaluate(proposal("reaping", target=f"pid {number}"), 110.0)

    assert held.remaining_count("reaping", 3709.0) == 0
    assert held.remaining_count("reaping", 3710.0) == 3


def test_actions_target_one_gpu_owner_per_ten_minutes() -> None:
    held = rules()

    first = held.evaluate(proposal(target="a", owner="alice"), 100.0)
    same = held.evaluate(proposal(target="b", owner="alice"), 101.0)
    other = held.evaluate(proposal(target="c", owner="bob"), 102.0)
    nobodys = held.evaluate(proposal(target="d"), 103.0)
    later = held.evaluate(proposal(target="c", owner="bob"), 701.0)

    assert [isinstance(one, Execute) for one in (first, same, nobodys, later)] == [True] * 4
    assert reason(other) == "owner"


def test_an_action_without_effect_three_times_in_a_row_is_given_up_for_that_target() -> None:
    held = rules()
    alarms = []
    for now in (100.0, 101.0, 102.0):
        ticket = ticket_of(held.evaluate(proposal(), now))
        alarms.append(held.record_result(ticket, ActionResult.DONE, has_effect=False, now=now))

    given_up = held.evaluate(proposal(), 103.0)
    elsewhere = held.evaluate(proposal(target="gpu GPU-b"), 103.0)
    held.resume("cooling")

    assert alarms[:2] == ["", ""]
    assert "disabled for this target" in alarms[2]
    assert reason(given_up) == "no-effect"
    assert isinstance(elsewhere, Execute)
    assert isinstance(held.evaluate(proposal(), 104.0), Execute)


def test_effective_or_unknown_outcome_prevents_giving_up() -> None:
    held = rules()
    for now, effect in enumerate([False, False, True, False, None, False]):
        ticket = ticket_of(held.evaluate(proposal(), 100.0 + now))
        assert (
            held.record_result(ticket, ActionResult.DONE, has_effect=effect, now=100.0 + now) == ""
        )

    assert isinstance(held.evaluate(proposal(), 110.0), Execute)


def test_unaudited_action_does_not_count_as_done() -> None:
    held = rules()
    ticket = ticket_of(held.evaluate(proposal(), 100.0))

    held.cancel(ticket)

    assert held.remaining_count("cooling", 100.0) == COOLING.per_hour_count
    assert held.skipped["cooling", "no-audit"] == 1
    assert isinstance(held.evaluate(proposal(), 101.0), Execute)


def test_decision_history_is_bounded_and_recent() -> None:
    held = rules(Mode.OBSERVE)
    for number in range(1500):
        held.evaluate(proposal(target=f"gpu {number}"), 100.0 + number)

    assert len(held.state.rule_states) == 1000
    assert [one.word for one in held.recent_verdicts(1599.0, age_seconds=0.0)] == ["would"]


def test_unknown_feature_raises_key_error() -> None:
    with pytest.raises(KeyError):
        Guardrails((REAPING,), now=0.0).evaluate(proposal("cooling"), 100.0)
