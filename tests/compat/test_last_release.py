"""Running the last release's tests against newer code detects a change in behaviour.

One of those tests expects the release's own version number from a command that it starts.
"""

import subprocess
import sys

import pytest

from esnode import __version__
from tests.compat.release import LAST_RELEASE, install
from tests.support.harness.agent.agents import REPOSITORY

EXPECTS_ITS_VERSION = "tests/e2e/process/test_core_command.py::test_commands_work_as_in_esnode"


def run_released_test(*options):
    command = [sys.executable, "-m", "tests.compat.last_release", *options, EXPECTS_ITS_VERSION]
    return subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_released_test_passes_with_its_own_code_and_notices_this_checkout(tmp_path):
    install(tmp_path, LAST_RELEASE)  # skips without the history

    released = run_released_test(f"--code={LAST_RELEASE}")
    current = run_released_test()

    assert released.returncode == 0, released.stdout + released.stderr
    assert "1 passed" in released.stdout
    assert current.returncode == 1, current.stdout + current.stderr
    assert __version__ in current.stdout
