"""Adding equipment to a rack's budget is refused while an agent of that rack runs an old release.

An old agent in another rack does not prevent the change.
"""

import signal
from contextlib import ExitStack

import pytest

from tests.support.harness.agents import wait_until
from tests.support.harness.power_racks import PowerRack

pytestmark = pytest.mark.process


@pytest.mark.slow
def test_an_old_agent_blocks_changes_in_its_own_rack_only(tmp_path, release):
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, names=("gpu-01", "gpu-02"))
        rack.form()
        rack.create_budget()

        def restart(is_old):
            rack.agents["gpu-02"].end(signal.SIGTERM)
            agent = rack.start("gpu-02", **(release.environment if is_old else {}))
            assert release.is_running(agent) == is_old
            wait_until(lambda: support() == [not is_old, True], seconds=60, why="gpu-02 reports")

        def support():
            return sorted(rack.power("gpu-01")["currencies"][0]["layout_support"].values())

        def records(name):
            return rack.agents[name].get("/v1/cluster/operator-log").json()["records"]

        assert release.is_running(rack.start("other", **release.environment))
        token = tmp_path / "other-token"
        token.write_text(rack.run("cluster", "invite", "--rack", "r02"))
        rack.run("cluster", "join", "--name", "other", "--token-file", str(token), on="other")
        add = ("power", "slot", "add", "r01", "switch", "--static", "200W", "--yes")

        restart(is_old=True)
        count = len(records("gpu-01"))
        for name in rack.names:
            assert "Upgrade gpu-02" in rack.run(*add, on=name, code=1, with_stderr=True)
        assert len(records("gpu-01")) == count

        restart(is_old=False)
        rack.run(*add)
        wait_until(
            lambda: len(records("other")) == count + 2,
            seconds=60,
            why="the old agent in r02 stores and serves both new records",
        )

        restart(is_old=True)
        assert "upgrade gpu-02" in rack.run("power", "status", code=1)
        assert rack.check_budget().violation_count == 0
