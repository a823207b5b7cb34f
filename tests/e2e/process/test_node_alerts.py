"""What an operator sees of a hot GPU, a failed node, and a removed member."""

import json

import pytest

from tests.support.harness.agent.agents import eventually, run_esnode, running_agent, wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow]

FLAGS = ("--hardware=simulated:h100x2", "--cluster-bind=127.0.0.1:0", "--scrape-interval=1s")


def agent(folder, name):
    return running_agent(folder, *FLAGS, name=name, state_dir=folder / name)


def run(folder, name, words):
    return run_esnode(folder, f"--state-dir={folder / name}", *words.split(), timeout_seconds=90)


def test_removed_member_is_degraded_until_it_rejoins(tmp_path):
    def join():
        token = run(tmp_path, "n1", "cluster invite --rack r01").stdout.strip()
        run(tmp_path, "n2", f"cluster join {token} --name n2").check_returncode()

    def is_degraded():
        status = run(tmp_path, "n2", "status")
        assert (status.returncode, "DEGRADED" in status.stdout) == (1, True)
        assert "esnode cluster join TOKEN" in " ".join(status.stdout.split())

    with agent(tmp_path, "n1"):
        run(tmp_path, "n1", "cluster init lab --name n1").check_returncode()
        with agent(tmp_path, "n2"):
            join()
            run(tmp_path, "n1", "cluster revoke n2 --yes").check_returncode()
            eventually(is_degraded)
        with agent(tmp_path, "n2") as second:
            eventually(is_degraded)
            join()
            wait_until(
                lambda: all(
                    one["kind"] != "cluster_fault" for one in second.status()["conditions"]
                ),
                seconds=30,
                why="the warning ends",
            )


def test_metrics_name_a_failed_member(tmp_path):
    with agent(tmp_path, "n1") as first, agent(tmp_path, "n2") as second:
        run(tmp_path, "n1", "cluster init lab --name n1").check_returncode()
        token = run(tmp_path, "n1", "cluster invite --rack r01").stdout.strip()
        run(tmp_path, "n2", f"cluster join {token} --name n2").check_returncode()
        assert first.samples("esnode_cluster_member_failed") == {}

        second.process.kill()

        line = 'esnode_cluster_member_failed{member="n2"} 1'
        wait_until(lambda: line in first.get("/metrics").text, seconds=40, why=line)


def test_hot_gpu_is_one_line(tmp_path):
    def codes():
        alerts = json.loads(run(tmp_path, "n1", "cluster alerts --json").stdout)["alerts"]
        return {alert["code"] for alert in alerts}

    with agent(tmp_path, "n1") as first:
        run(tmp_path, "n1", "cluster init lab --name n1").check_returncode()
        run(tmp_path, "n1", "simulated load 0 1").check_returncode()
        run(tmp_path, "n1", "simulated heat 0 --cooling-ratio 0.3").check_returncode()
        expected = {"gpu-overheating", "gpu-throttle", "gpu-too-hot", "controller-observing"}
        wait_until(lambda: codes() >= expected, seconds=40, why=str(expected))

        text = run(tmp_path, "n1", "cluster alerts").stdout
        page = first.get("/?node=n1", Accept="text/html").text

    rows = [line for line in text.splitlines() if line.startswith(("critical", "warning", "info"))]
    assert len(rows) == 1, text
    assert "GPU 0 is overheating" in rows[0]
    assert "GPU 0 is overheating" in page
    assert "as intended" not in page
