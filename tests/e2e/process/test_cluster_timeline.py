"""The cluster's timeline of events, merged from real agents, shows no repeated event or false
failure.
"""

import json
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = pytest.mark.process
ONE, TWO, THREE = "gpu-01", "gpu-02", "gpu-03"


@pytest.mark.slow
def test_timeline_has_no_replays_steps_or_false_failures(tmp_path: Path) -> None:
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack)
        rack.form()

        def timeline(*words: str) -> str:
            at = f"--state-dir={rack.state_dir(ONE)}"
            return run_esnode(tmp_path, at, "cluster", "events", "--since=1h", *words).stdout

        def has_failed(name: str, on: str) -> bool:
            nodes = rack.agents[on].get("/v1/cluster").json().get("nodes", ())
            return any((node["name"], node["state"]) == (name, "failed") for node in nodes)

        job = rack.submit(ONE, f"placement: {{nodes: [{ONE}, {TWO}]}}\n")
        source = rack.wait_for(job, ONE, TWO)
        rack.wait_for_runs(1)
        rack.run("migrate", "counter", "--to", TWO if source == ONE else ONE, on=source)
        assert "moving" not in timeline()
        assert "moving" in timeline("--steps")
        assert "job counter moved" in timeline("--type=migration").splitlines()[-1]

        rack.agents[THREE].end(signal.SIGTERM)
        wait_until(lambda: has_failed(THREE, ONE), seconds=60, why="the agent is missed")
        rack.start("gpu-04")
        rack.run("cluster", "join", "--name=gpu-04", f"--token-file={tmp_path}/token", on="gpu-04")
        wait_until(lambda: has_failed(THREE, "gpu-04"), seconds=60, why="the new node knows")

        seen = rack.agents["gpu-04"].get("/v1/cluster/events").json()["events"]
        assert [event for event in seen if event["after"] in ("suspect", "failed")] == []
        assert [event for event in seen if event["kind"] == "operator"] == []
        members = json.loads(timeline("--type=member", "--json"))["events"]
        assert [event["after"] for event in members if event["node"] == THREE] == ["stopped"]
