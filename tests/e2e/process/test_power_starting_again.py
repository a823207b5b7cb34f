"""Real agents: from observing to enforcing, and out of a quarantine of the whole rack."""

from contextlib import ExitStack

import pytest

from tests.support.harness.agents import wait_until
from tests.support.harness.power_racks import PowerRack

pytestmark = pytest.mark.process
NAMES = ("gpu-01", "gpu-02")


def test_rack_reaches_grade_a_after_observing_and_after_a_reset(tmp_path, monkeypatch):
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, NAMES)
        flags_of = rack.flags_of

        def wait_for(state, grade):
            wait_until(
                lambda: all(
                    (rack.power(name)["state"], rack.grade(name)) == (state, grade)
                    for name in NAMES
                ),
                seconds=60,
                why=f"every node is {state} at grade {grade}",
            )

        with monkeypatch.context() as patched:
            patched.setattr(
                rack, "flags_of", lambda name: (*flags_of(name), "--control-mode=observe")
            )
            rack.form()
        rack.run("power", "budget", "set", "r01", "3500W", "--yes", "--wait=0s")
        wait_for("observing", "C")

        for name in NAMES:
            rack.agents.pop(name).end()
            rack.start(name)
        wait_for("enforcing", "A")

        for name in NAMES:
            rack.agents.pop(name).end()
            rack.ledger_path(name).unlink()
        for name in NAMES:
            rack.start(name)
        wait_for("quarantined", "C")

        rack.run("power", "reset", "r01", "--yes")
        wait_for("enforcing", "A")
        rack.load("gpu-02", 1.0)
        wait_until(
            lambda: rack.cap("gpu-02") > rack.cap("gpu-01") + 500, seconds=60, why="the rack trades"
        )
