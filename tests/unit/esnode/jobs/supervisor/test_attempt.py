"""The supervisor's state machine, over every pair of a reachable state and an event."""

import itertools

import pytest

from esnode.jobs.supervisor.attempt import (
    STEPS_WITH_PROCESSES,
    Attempt,
    Command,
    Effect,
    Event,
    Reason,
    Step,
    advance,
)

TIMER_EFFECTS = {
    Step.LINGERING: Effect.LINGER,
    Step.STOPPING: Effect.SEND_STOP_SIGNAL,
    Step.KILLING: Effect.KILL,
    Step.SETTLING: Effect.SETTLE,
    Step.BACKING_OFF: Effect.BACK_OFF,
}
STOPS = (Event.STOP, Event.AGENT_STOP, Event.KILL, Event.FENCE)


def reachable(start, events=tuple(Event)):
    states = [start]
    for state in states:  # the list grows during the loop
        states += {advance(state, event)[0] for event in events} - set(states)
    return states


STATES = reachable(Attempt())
PAIRS = [
    (state, event, *advance(state, event)) for state, event in itertools.product(STATES, Event)
]


def after(*events):
    state = Attempt()
    for event in (Event.START, Event.EXECUTED, *events):
        state, _ = advance(state, event)
    return state


def test_every_step_reason_and_effect_occurs():
    assert {state.step for state in STATES} == set(Step)
    assert {state.reason for state in STATES} == set(Reason)
    assert {effect for *_, effects in PAIRS for effect in effects} == set(Effect)


def test_attempt_ends_or_restarts_only_once_no_process_remains():
    for state, event, following, _ in PAIRS:
        if state.step in STEPS_WITH_PROCESSES and following.step not in STEPS_WITH_PROCESSES:
            assert event in (Event.ALL_EXITED, Event.START_FAILED), (state, event)


def test_end_is_recorded_once_with_a_reason_and_is_final():
    for state, event, following, effects in PAIRS:
        has_just_ended = following.step is Step.ENDED and state.step is not Step.ENDED
        assert (Effect.RECORD_END in effects) == has_just_ended, (state, event)
        assert following.reason or not has_just_ended, (state, event)
        if state.step is Step.ENDED:
            assert (following, effects) == (state, ())


def test_step_starts_its_timer_and_only_the_kill_is_repeated():
    for state, event, following, effects in PAIRS:
        for step, effect in TIMER_EFFECTS.items():
            is_entered = following.step is step and state.step is not step
            if is_entered or step is not Step.KILLING:
                assert (effect in effects) == is_entered, (state, event)
        if state.step is Step.KILLING and event is Event.TIMER:
            assert effects == (Effect.KILL,)


def test_command_never_starts_again_after_a_stop():
    for state, event, following, _ in PAIRS:
        if event in STOPS and (state.step, event) != (Step.SETTLING, Event.KILL):
            for later, next_event in itertools.product(reachable(following), Event):
                assert Effect.START_COMMAND not in advance(later, next_event)[1], (state, event)


def test_timers_alone_lead_from_any_stop_to_a_kill():
    for state, event, following, _ in PAIRS:
        is_too_late = event is Event.AGENT_STOP and state.reason is Reason.EXITED
        if event in STOPS and following.step in STEPS_WITH_PROCESSES and not is_too_late:
            assert reachable(following, [Event.TIMER])[-1].step is Step.KILLING, (state, event)


def test_fence_never_grants_a_grace_period():
    for _, event, following, _ in PAIRS:
        if event is Event.FENCE:
            assert following.step in (Step.KILLING, Step.ENDED)


def test_every_state_can_end():
    for state in STATES:
        assert any(later.step is Step.ENDED for later in reachable(state)), state


FINISHED = (Event.COMMAND_FINISHED, Event.ALL_EXITED)
CRASHED = (Event.COMMAND_WANTS_RESTART, Event.ALL_EXITED)


@pytest.mark.parametrize(
    ("events", "reason"),
    [
        ((*FINISHED, Event.TIMER), "exited"),
        (
            (Event.COMMAND_FINISHED, Event.TIMER, Event.TIMER, Event.ALL_EXITED, Event.TIMER),
            "exited",
        ),
        ((*FINISHED, Event.AGENT_STOP, Event.TIMER), "exited"),
        ((*FINISHED, Event.KILL, Event.TIMER), "exited"),
        ((*FINISHED, Event.TIME_UP, Event.TIMER), "exited"),
        ((*FINISHED, Event.STOP), "stopped"),
        ((Event.AGENT_STOP, *FINISHED), "stopped"),
        ((Event.TIME_UP, *CRASHED), "stopped"),
        ((*CRASHED, Event.AGENT_STOP, Event.TIMER), "stopped"),
        ((*CRASHED, Event.TIMER, Event.AGENT_STOP), "stopped"),
        ((*CRASHED, Event.TIMER, Event.FENCE), "fenced"),
        ((Event.AGENT_STOP, Event.TIMER, *FINISHED), "killed"),
        ((Event.FENCE, Event.STOP, Event.KILL, *FINISHED), "fenced"),
        ((Event.COMMAND_WANTS_RESTART, Event.EXEC_FAILED, Event.ALL_EXITED), "refused"),
    ],
)
def test_reason_of_the_end(events, reason):
    state = after(*events)

    assert (state.phase, state.reason) == ("ended", reason)


@pytest.mark.parametrize(
    ("events", "phase"),
    [
        ((), "running"),
        ((Event.COMMAND_FINISHED, Event.TIMER), "running"),
        ((Event.AGENT_STOP,), "stopping"),
        ((*CRASHED, Event.TIMER), "waiting"),
        ((*CRASHED, Event.TIMER, Event.TIMER), "starting"),
    ],
)
def test_phase_in_the_state_file(events, phase):
    assert after(*events).phase == phase


def test_time_limit_counts_unless_the_command_has_finished():
    for state, event, following, _ in PAIRS:
        if event is Event.TIME_UP and state.step is not Step.ENDED and not state.is_time_up:
            assert following.is_time_up == (state.command is not Command.FINISHED), state
