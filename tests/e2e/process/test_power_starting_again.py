"""A rack of real agents reaches full enforcement of its budget from two starting points.

One is shadow mode. In the other, all nodes distrust their stored shares of the budget, until an
operator runs `power reset`.
"""

import json
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.power.power_racks import PowerRack
from tests.support.harness.views.html_pages import read_page

pytestmark = pytest.mark.process
NAMES = ("gpu-01", "gpu-02")


def has_shadow_report(rack):
    path = rack.folder / "report.html"
    words = f"--state-dir={rack.state_dir(NAMES[0])}", "report", "--json", f"--html={path}"
    done = run_esnode(rack.folder, *words, timeout_seconds=120)
    if done.returncode:
        return False
    texts = read_page(path.read_text()).texts
    return (
        any(one["slowdown_ratio"] is not None for one in json.loads(done.stdout)["predictions"])
        and any(text.startswith("PREDICTED for rack r01") for text in texts)
        and {"Draw", "Budget in shadow mode, not enforced"} <= set(texts)
    )


@pytest.mark.slow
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
        rack.load("gpu-01", 1.0)
        wait_until(lambda: has_shadow_report(rack), seconds=120, why="a prediction and its chart")
        rack.load("gpu-01", 0.0)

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
