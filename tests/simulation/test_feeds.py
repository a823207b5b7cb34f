"""Runs the scenarios of `feed_life`."""

import subprocess
import sys

import pytest

from tests.support.harness.agents import REPOSITORY
from tests.support.harness.slow_cases import slow_cases


@pytest.mark.parametrize(
    "scenario",
    [
        "lost_feed",
        "silent_meter_and_agent",
        "commands",
        *slow_cases(["restart_then_stuck_meter", "agents_beyond_cover", "signer", "row"]),
    ],
)
def test_fallback_follows_the_feeds(scenario):
    command = [sys.executable, "-m", "tests.simulation.feed_life", scenario]

    done = subprocess.run(command, capture_output=True, text=True, cwd=REPOSITORY, check=False)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
