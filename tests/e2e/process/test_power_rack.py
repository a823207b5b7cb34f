"""A rack of real agents keeps its budget from its creation, through load, kills and restarts."""

import json
import os
import shlex
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import REPOSITORY, run_esnode, samples, wait_until
from tests.support.harness.power.power_racks import (
    NAMES,
    PowerRack,
    all_of,
    boottime_seconds,
    kinds,
)

pytestmark = pytest.mark.process


@pytest.fixture
def rack(tmp_path: Path) -> Iterator[PowerRack]:
    with ExitStack() as stack:
        yield PowerRack(tmp_path, stack)


def test_a_rack_keeps_its_budget_while_work_moves_and_agents_die(rack: PowerRack) -> None:
    rack.form()
    before = rack.power("gpu-01")
    assert before["state"] == "ungoverned"
    assert before["gate"]["is_open"]

    rack.create_budget()
    assert all_of(lambda name: rack.power(name)["state"] == "enforcing")
    assert all_of(lambda name: rack.power(name)["gate"]["is_open"])
    even = rack.cap("gpu-01")

    rack.load("gpu-03", 1.0)
    wait_until(
        lambda: rack.cap("gpu-03") > even + 0.6 * (even - rack.floor_watts),
        seconds=20,
        why="the watts of idle nodes come to the one that works",
    )
    assert rack.check_budget().violation_count == 0

    killed = rack.agents.pop("gpu-03")
    killed.end(signal.SIGKILL)
    for name in NAMES[:2]:
        rack.load(name, 1.0)
    wait_until(
        lambda: "silent" in json.dumps(rack.power("gpu-02")["currencies"]),
        seconds=20,
        why="the others notice",
    )
    stranded = rack.power("gpu-02")["currencies"][0]["stranded_watts"]
    assert stranded > 0
    assert rack.check_budget().violation_count == 0

    rack.load("gpu-03", 0.0)
    rack.start("gpu-03")
    wait_until(
        lambda: all(rack.cap(name) > even + 30 for name in NAMES[:2]),
        seconds=30,
        why="what the killed node held is traded again",
    )
    assert rack.check_budget().violation_count == 0
    assert {"cap", "given", "gate"} <= kinds(rack.audit("gpu-03"))
    assert {"taken", "complied", "opened"} <= kinds(rack.audit("gpu-02"))
    page = rack.agents["gpu-02"].get("/metrics").text
    assert samples(page, "esnode_rack_power_budget_watts") == {
        '{currency="rack:r01"}': rack.budget_watts
    }
    cluster = rack.agents["gpu-02"].get("/v1/cluster").json()
    assert cluster["racks"][0]["power"]["budget_watts"]["value"] == rack.budget_watts  # type: ignore[index]
    for agent in rack.agents.values():
        assert "Traceback" not in agent.log_path.read_text()


def test_rack_obeys_a_budget_cut_and_a_rebooted_node_waits_for_its_cap(
    rack: PowerRack,
) -> None:
    rack.form()
    rack.create_budget(shared_ratio=0.8)
    for name in NAMES:
        rack.load(name, 1.0)
    before = {}

    def is_balanced() -> bool:  # the node that was loaded last has lent its watts to the others
        before.update({name: rack.cap(name) for name in NAMES})
        return max(before.values()) - min(before.values()) <= 100

    wait_until(is_balanced, seconds=60, why="equally loaded nodes have equal caps")

    lower = rack.budget_watts - 600
    rack.run("power", "budget", "set", "r01", f"{lower}W", "--yes")
    wait_until(
        lambda: all(
            (rack.power(name)["currencies"][0]["caps_watts"] or 1e9) <= lower for name in NAMES
        ),
        seconds=20,
        why="everybody obeys the cut",
    )
    rack.budget_watts, rack.since_seconds = lower, boottime_seconds()
    assert rack.check_budget().violation_count == 0
    assert all_of(lambda name: rack.cap(name) < before[name])

    with rack.paused("gpu-03"):  # or it might set its cap before the second command has started
        rack.run("simulated", "reboot", on="gpu-03")
        refused = rack.run("simulated", "load", "all", "1.0", on="gpu-03", code=1)
    load = ("simulated", "load", "all", "1.0", "--state-dir", str(rack.state_dir("gpu-03")))
    wait_until(
        lambda: run_esnode(rack.folder, *load).returncode == 0, seconds=30, why="the gate opens"
    )

    assert rack.power("gpu-03")["gate"]["is_open"]
    assert refused == ""
    assert rack.cap("gpu-03") < before["gpu-03"]
    assert {"gate", "alarm"} <= kinds(rack.audit("gpu-03"))


def run_stop_command(folder: Path, pid: int, system_state: str) -> None:
    """Run the unit's `ExecStop` with a `systemctl` that reports this state."""
    unit = (REPOSITORY / "deploy/systemd/esnode.service").read_text()
    line = unit.partition("ExecStop=-+")[2].splitlines()[0].replace("$$", "$")
    (folder / "systemctl").write_text(f"#!/bin/sh\necho {system_state}\nexit 1\n")
    (folder / "systemctl").chmod(0o755)
    environment = {"PATH": f"{folder}:{os.environ['PATH']}", "MAINPID": str(pid)}
    subprocess.run(shlex.split(line), env=environment, check=True)


@pytest.mark.slow
def test_system_shutdown_returns_the_watts_of_a_busy_node(rack: PowerRack, tmp_path: Path) -> None:
    rack.form()
    rack.create_budget()
    even = rack.cap("gpu-01")
    agent = rack.agents["gpu-03"]
    run_stop_command(tmp_path, agent.pid, "degraded")
    rack.load("gpu-03", 1.0)
    wait_until(lambda: rack.cap("gpu-03") > even + 200, seconds=30, why="the busy node gains")

    run_stop_command(tmp_path, agent.pid, "stopping")
    agent.end()

    assert agent.process.returncode == 0
    wait_until(
        lambda: sum(map(rack.cap, NAMES[:2])) >= 2 * (even - 5), seconds=30, why="the watts return"
    )
    assert rack.check_budget().violation_count == 0
