"""In each state, a command exits with the code that the last release gave it."""

from contextlib import ExitStack
from functools import partial

import pytest

from tests.compat.exit_codes import HEALTH_CHECKS, OTHER_COMMANDS, ScriptedRack, read_exit_codes
from tests.compat.release import LAST_RELEASE
from tests.support.harness.agent.agents import eventually
from tests.support.harness.agent.forked_commands import forked_commands


def check_state(rack, state):
    expected = read_exit_codes(LAST_RELEASE)[state]

    assert {command: rack.exit_code(command) for command in expected} == expected, state


def test_last_release_has_a_code_for_every_command():
    frozen = read_exit_codes(LAST_RELEASE)

    assert {state: set(codes) for state, codes in frozen.items()} == {
        state: {*HEALTH_CHECKS, *commands} for state, commands in OTHER_COMMANDS.items()
    }


@pytest.mark.process
def test_commands_exit_with_the_codes_of_the_last_release(tmp_path):
    with ExitStack() as stack, forked_commands():
        rack = ScriptedRack(tmp_path, stack)
        for state in rack.states():
            eventually(partial(check_state, rack, state))
