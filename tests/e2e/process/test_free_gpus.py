"""An agent without root rights cannot run other users' jobs, so its GPUs are not shown as free.

All commands must agree on that.
"""

import json
import os
import subprocess
from contextlib import ExitStack

import pytest

from esnode.cli.demo.cluster import end_jobs
from tests.support.harness.agent.agents import eventually
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.power.power_racks import PowerRack

pytestmark = pytest.mark.process

AS_SERVICE_USER = ("unshare", "--map-user=65534", "--map-group=65534")


@pytest.fixture
def rack(tmp_path):
    if os.geteuid() != 0 or subprocess.run([*AS_SERVICE_USER, "true"], check=False).returncode:
        pytest.skip("agents of two users need root and user namespaces")
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, names=("gpu-01", "gpu-02"))
        rack.within["gpu-02"] = AS_SERVICE_USER
        stack.callback(end_jobs, rack.state_dir("gpu-01"))
        rack.form()
        yield rack


@pytest.mark.slow
@forked_commands()
def test_node_that_runs_no_users_jobs_is_closed_and_warns(rack):
    agent = rack.agents["gpu-01"]
    count = len(agent.status()["gpus"])
    rack.run("job", "submit", "--gpus=1", "--name=train", "--", "sleep", "600")

    def views_agree():
        cluster = agent.get("/v1/cluster").json()
        gpus = cluster["cluster"]["gpus"]
        assert (gpus["free"], gpus["in_use"], gpus["closed"]) == (count - 1, 1, count)
        assert any("accepts no user's jobs" in warning["text"] for warning in cluster["warnings"])
        listed = json.loads(rack.run("gpus", "--free", "--json"))["gpus"]
        assert [gpu["node_name"] for gpu in listed] == ["gpu-01"] * (count - 1)

    eventually(views_agree, seconds=90)
    summary = f"{count - 1} free, 1 in use"
    assert f"{summary}, {count} closed to jobs" in rack.run("cluster", "status", code=1)
    listing = rack.run("gpus", "--filter", "state=closed", with_stderr=True)
    assert f"GPUs: {summary} (root 1), {count} closed to jobs" in listing
    assert "Closed on gpu-02: the node accepts no user's jobs" in listing
    assert "gpu-01" not in listing
    assert summary in agent.get("/?view=gpus", Accept="text/html").text
