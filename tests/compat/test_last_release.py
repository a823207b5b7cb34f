"""Running an old release's tests against newer code detects a change in behaviour.

Here, the tests of 0.7.0 notice that 0.8.0 changed a job's working directory.
"""

import subprocess
import sys

import pytest

from tests.compat.release import install
from tests.support.harness.agent.agents import REPOSITORY

PRIVATE_DIRECTORY = (
    "tests/e2e/process/test_job_outcomes.py"
    "::test_job_show_names_the_private_directory_and_hides_a_secret"
)


@pytest.mark.slow
@pytest.mark.parametrize(("code", "result"), [("0.7.0", "1 passed"), ("0.8.0", "'/work (private'")])
def test_tests_of_0_7_0_find_the_working_directory_of_0_8_0(tmp_path, code, result):
    install(tmp_path, "0.7.0")  # skips without the history
    command = [sys.executable, "-m", "tests.compat.last_release", "--tests=0.7.0", f"--code={code}"]

    done = subprocess.run(
        [*command, PRIVATE_DIRECTORY], cwd=REPOSITORY, capture_output=True, text=True, check=False
    )

    assert done.returncode == (code == "0.8.0"), done.stdout + done.stderr
    assert result in done.stdout
