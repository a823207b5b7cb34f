"""Every real agent lists the jobs of all nodes."""

import json
import signal
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = pytest.mark.process
ONE, TWO, THREE = "gpu-01", "gpu-02", "gpu-03"


def listed(rack: MovingRack, *words: str, on: str) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(
        run_esnode(
            rack.folder, f"--state-dir={rack.state_dir(on)}", "jobs", "--json", *words
        ).stdout
    )
    return document


@pytest.mark.slow
def test_jobs_of_all_nodes_are_listed_once_each_where_they_are(tmp_path: Path) -> None:
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack)
        rack.form()
        moved = rack.submit(ONE, "placement: {nodes: [gpu-01, gpu-02]}\n")
        rack.wait_for(moved, ONE)
        rack.run("migrate", "counter", "--to", TWO)
        rack.wait_for(moved, TWO)
        stays = rack.submit(THREE, "placement: {pinned: true}\n")
        rack.wait_for(stays, THREE)

        for name in (ONE, THREE):
            found = listed(rack, on=name)["jobs"]
            assert [(one["id"], one["node_name"]) for one in found] == [
                (moved, TWO),
                (stays, THREE),
            ]
        assert json.loads(rack.run("job", "show", moved, "--json"))["node_name"] == TWO

        rack.agents[THREE].process.send_signal(signal.SIGSTOP)
        stack.callback(rack.agents[THREE].process.send_signal, signal.SIGCONT)
        wait_until(
            lambda: "held" in [job["state"] for job in listed(rack, on=ONE)["jobs"]],
            seconds=30,
            why="the cached listing expires",
        )
        output = rack.run("jobs", code=1, with_stderr=True)

        assert moved[-8:] in output
        rows = {words[0]: words[1:4] for words in map(str.split, output.splitlines())}
        assert rows[stays[-8:]] == ["counter", THREE, "unreachable"]
        assert f"jobs of {THREE} are listed from their backups: " in output
        assert f"jobs that wait on {THREE} cannot start" in output
        assert f"is on {THREE}, which is unreachable" in rack.run("why", stays)

        rack.agents[THREE].process.send_signal(signal.SIGCONT)
        wait_until(
            lambda: [job["state"] for job in listed(rack, on=ONE)["jobs"]] == ["running"] * 2,
            seconds=30,
            why="both jobs are listed by their own nodes again",
        )
