"""The last release reports a newer peer's missing GPU, and opens that peer's state."""

import json

import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow]

FLAGS = ("--hardware=simulated:h100x4", "--cluster-bind=127.0.0.1:0", "--scrape-interval=1s")


def test_missing_gpu_is_seen_by_the_last_release_and_outlasts_a_rollback(tmp_path, release):
    old = release.environment

    def agent(name, **environment):
        return running_agent(tmp_path, *FLAGS, name=name, state_dir=tmp_path / name, **environment)

    def run(name, *words, **environment):
        state = f"--state-dir={tmp_path / name}"
        return run_esnode(tmp_path, state, *words, timeout_seconds=90, **environment)

    def warnings():
        document = json.loads(run("n1", "cluster", "alerts", "--json", **old).stdout)
        return [(one["code"], one["node"]) for one in document["alerts"] if one["node"] == "n2"]

    def gpu_count():
        nodes = first.get("/v1/cluster").json()["nodes"]
        return next(node["gpus"]["total"] for node in nodes if node["name"] == "n2")

    with agent("n1", **old) as first:
        assert release.is_running(first)
        run("n1", "cluster", "init", "lab", "--name=n1", **old).check_returncode()
        with agent("n2") as second:
            token = run("n1", "cluster", "invite", "--rack=r01", **old).stdout.strip()
            run("n2", "cluster", "join", token, "--name=n2").check_returncode()
            levels = tmp_path / "n2/hardware-levels.json"
            wait_until(
                lambda: levels.exists() and json.loads(levels.read_text())["data"]["gpu_best"],
                seconds=30,
                why="the GPUs' links are stored",
            )
            second.end()
        run("n2", "simulated", "fault", "3", "missing").check_returncode()
        run("n2", "simulated", "reboot").check_returncode()

        with agent("n2") as second:
            wait_until(lambda: ("gpu-missing", "n2") in warnings(), seconds=90, why="the alert")
            assert gpu_count() == 4
            assert "GPU 3 is missing" in run("n1", "cluster", "alerts", **old).stdout
            status = run("n1", "cluster", "status", **old)
            assert (status.returncode, "3/4" in status.stdout) == (1, True)
            assert first.get("/metrics").status == first.get("/").status == 200
            assert not first.events("controller_failed")
            second.end()

        record = (tmp_path / "n2/expected-gpus.json").read_bytes()
        with agent("n2", **old) as second:
            assert release.is_running(second)
            wait_until(
                lambda: run("n2", "status", **old).returncode == 0, seconds=30, why="it is healthy"
            )
            assert not second.events("controller_failed")
            second.end()
        assert (tmp_path / "n2/expected-gpus.json").read_bytes() == record
        assert not list((tmp_path / "n2").glob("*.unreadable"))

        with agent("n2"):
            wait_until(lambda: ("gpu-missing", "n2") in warnings(), seconds=90, why="it is back")
