"""`esnode power site` and the reconciler, on whole agents in virtual time."""

import subprocess
import sys

import pytest

from tests.support.harness.agents import REPOSITORY
from tests.support.harness.slow_cases import slow_cases

SLOW = slow_cases(["move", "upgrade", "meter", "reset", "replace_row"])


@pytest.mark.parametrize("scenario", ["operate", "divide", "reconcile", *SLOW])
def test_site_file_keeps_the_limits_within_every_budget(scenario):
    command = [sys.executable, "-m", "tests.simulation.site_life", scenario]

    done = subprocess.run(command, capture_output=True, text=True, cwd=REPOSITORY, check=False)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
