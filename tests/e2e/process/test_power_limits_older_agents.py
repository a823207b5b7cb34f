"""An operator sets a temporary power limit in a rack where one agent runs release 0.2.0.

That agent does not know such limits, so the other node draws less to make up for it. The old agent
also rejects operator keys with limited rights, but still applies later commands.
"""

from contextlib import ExitStack

import pytest

from tests.compat.release import install
from tests.support.harness.agents import run_esnode, wait_until
from tests.support.harness.power_racks import PowerRack
from tests.support.harness.temporary_limits import is_within, loaded_rack

pytestmark = pytest.mark.process
NEW, OLD = "gpu-01", "gpu-02"


@pytest.mark.slow
def test_older_agent_is_covered_rejects_restricted_keys_and_keeps_following_the_log(tmp_path):
    (tmp_path / "release").mkdir()
    release = install(tmp_path / "release", "0.2.0")
    with ExitStack() as stack:
        rack = loaded_rack(PowerRack(tmp_path, stack, (NEW, OLD)))
        rack.agents.pop(OLD).end()
        assert release.is_running(rack.start(OLD, **release.environment))
        keys = ("--operator-dir", str(tmp_path / "ada"), "--yes")
        rack.run("cluster", "operator", "add", "ada", "--role=operator", "--to", keys[1])
        budget, watts = rack.budget_watts, int(0.9 * rack.budget_watts)
        raise_budget = ("power", "budget", "set", "r01", str(2 * budget), *keys)

        limit = ("r01", f"--to={watts}", "--for=1h", "--reason=test", "--wait=0s")
        rack.run("power", "limit", "add", *limit, *keys)
        wait_until(lambda: is_within(rack, watts), seconds=60, why="the new agent covers")

        mean = rack.run("power", "limit", "add", *limit, "--mean", *keys, code=2, with_stderr=True)
        assert f"upgrade {OLD} first, or leave out --mean" in mean
        assert "older than 0.3.0" in rack.run(*raise_budget, code=2, with_stderr=True)
        state = ("--state-dir", str(rack.state_dir(OLD)))
        old_command = run_esnode(tmp_path, *raise_budget, *state, **release.environment)
        assert "certificate kind is unknown" in old_command.stderr
        rack.run("power", "budget", "set", "r01", str(budget - 1), "--yes", "--wait=0s")
        wait_until(
            lambda: rack.power(OLD)["currencies"][0]["budget_watts"] == budget - 1,
            seconds=60,
            why="the older agent applies a record that follows the restricted key's",
        )

        versions = rack.state_dir(NEW) / "member-versions.json"
        wait_until(
            lambda: versions.exists() and "[0, 1]" in versions.read_text(),
            seconds=60,
            why="the new agent has stored the version that 0.2.0 reports",
        )
        rack.agents.pop(OLD).end()
        rack.agents.pop(NEW).end()
        rack.start(NEW)
        wait_until(lambda: rack.grade(NEW), seconds=60, why="the new agent is back")

        assert "older than 0.3.0" in rack.run(*raise_budget, code=2, with_stderr=True)
        removal = rack.run("power", "budget", "remove", "r01", "--yes", code=2, with_stderr=True)
        assert f"upgrade {OLD} first" in removal
