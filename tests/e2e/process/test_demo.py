"""`esnode demo` shows a steady machine or a one-line error, and always cleans up."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import REPOSITORY, clean_environment, run_esnode, wait_until
from tests.support.harness.programs import dies

pytestmark = pytest.mark.process


def started_demo(folder: Path, *arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "esnode", "demo", "--once", *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=REPOSITORY,
        env=clean_environment(folder, TMPDIR=str(folder)),
    )


def test_demo_once_prints_settled_state_and_cleans_up(tmp_path: Path) -> None:
    output, errors = started_demo(tmp_path, "--hardware", "h100x2", "--json").communicate(
        timeout=60
    )

    document = json.loads(output)
    assert errors == ""
    assert [gpu["util_percent"] for gpu in document["gpus"]] == [100.0, 80.0]
    assert all(gpu["power_watts"] > 100 for gpu in document["gpus"])
    assert document["node_power"]["source"] == "simulated"
    assert list(tmp_path.iterdir()) == []


def agent_under_load(folder: Path) -> int:
    """Wait until the demo has loaded its GPUs, and return the PID of its agent."""

    def has_load() -> bool:
        histories = folder.glob("esnode-demo-*/*.history")
        return any('"cause": "demo"' in history.read_text() for history in histories)

    wait_until(has_load, seconds=20, why="the demo has put load on its GPUs")
    (announced,) = folder.glob("esnode-demo-*/agent.json")
    return int(json.loads(announced.read_text())["pid"])


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
def test_signal_stops_the_demo_and_its_agent(tmp_path: Path, number: signal.Signals) -> None:
    demo = started_demo(tmp_path)
    agent = agent_under_load(tmp_path)

    demo.send_signal(number)
    demo.communicate(timeout=20)

    assert dies(agent)
    assert list(tmp_path.iterdir()) == []


def test_killed_agent_ends_the_demo_with_one_line_error(tmp_path: Path) -> None:
    demo = started_demo(tmp_path)
    os.kill(agent_under_load(tmp_path), signal.SIGKILL)
    _, errors = demo.communicate(timeout=60)

    assert demo.returncode == 1
    assert len(errors.splitlines()) == 1
    assert errors.startswith("esnode: demo failed: no agent answers at http://127.0.0.1:")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_the_default_demo_migrates_a_job_off_a_hot_gpu_within_the_budget(tmp_path_factory):
    folder = tmp_path_factory.mktemp("demo")
    done = run_esnode(folder, "demo", timeout_seconds=400, TMPDIR=str(folder))

    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    assert "overheating" in done.stdout
    assert re.search(r"resumed on n\d at step [1-9]\d+", done.stdout)
    assert list(folder.iterdir()) == []
