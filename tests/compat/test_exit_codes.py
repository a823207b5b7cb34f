"""In each state, a command exits with the code that every release gave it."""

from contextlib import ExitStack
from functools import partial

import pytest

from tests.compat.exit_codes import HEALTH_CHECKS, OTHER_COMMANDS, ScriptedRack, read_exit_codes
from tests.compat.release import BEFORE_0_7_0, COMMITS
from tests.support.harness.agents import eventually
from tests.support.harness.forked_commands import forked_commands


def expected_codes(state):
    """For a state of the rack, yield each release's version, command, environment variables and
    exit code.
    """
    for version in COMMITS:
        for command, code in read_exit_codes(version)[state].items():
            # The changelog gives this variable to scripts from before 0.7.0.
            ignores_faults = version in BEFORE_0_7_0 and command.startswith("gpus")
            variables = (("ESNODE_GPUS_IGNORE_FAULTS", "1"),) if ignores_faults else ()
            yield version, command, variables, code


def check_state(rack, state):
    found, changed = {}, []
    for version, command, variables, code in expected_codes(state):
        if (command, variables) not in found:
            found[command, variables] = rack.exit_code(command, **dict(variables))
        if found[command, variables] != code:
            changed.append(f"`{command}`: {found[command, variables]}, but {code} in {version}")
    assert not changed, f"{state}: {'; '.join(changed)}"


def test_newest_release_has_a_code_for_every_command():
    """The file with the newest release's exit codes has an entry for every command that is tested.

    The script that writes this file skips commands that the release lacks, so it would also skip a
    mistyped command.
    """
    frozen = read_exit_codes(list(COMMITS)[-1])

    assert {state: set(codes) for state, codes in frozen.items()} == {
        state: {*HEALTH_CHECKS, *commands} for state, commands in OTHER_COMMANDS.items()
    }


@pytest.mark.process
def test_commands_exit_with_the_codes_of_each_release(tmp_path):
    with ExitStack() as stack, forked_commands():
        rack = ScriptedRack(tmp_path, stack)
        for state in rack.states():
            eventually(partial(check_state, rack, state))
