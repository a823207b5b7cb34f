"""`job wait` gives the true result from either side of an unfinished upgrade."""

from contextlib import ExitStack

import pytest

from tests.compat.racks import ONE, THREE, TWO, UpgradingRack
from tests.support.harness.agent.agents import run_esnode

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_wait_covers_the_jobs_of_both_releases(tmp_path, release):
    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, release)
        rack.environments |= {ONE: {}, TWO: {}}
        rack.form()
        for name in (TWO, THREE):
            rack.script(name, f"echo {name}", "succeeded", f"--name=good-{name}")
            rack.script(name, f"echo {name}; exit 3", "failed", f"--name=bad-{name}")

        def exit_code(selection, on):
            words = (f"--state-dir={rack.state_dir(on)}", "job", "wait", selection)
            done = run_esnode(tmp_path, *words, timeout_seconds=90, **rack.environments[on])
            assert "Traceback" not in done.stderr
            return done.returncode

        for on in (ONE, THREE):
            assert exit_code("good-*", on) == 0
            assert [exit_code(one, on) for one in (f"bad-{TWO}", f"bad-{THREE}", "--me")] == [1] * 3
