"""Racks of real agents that migrate jobs, and a job that reports its node."""

import json
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import Any

from tests.support.harness.agent.agents import AgentProcess, run_esnode, wait_until
from tests.support.harness.jobs.job_agents import end_all
from tests.support.harness.power.power_racks import NAMES, PowerRack
from tests.support.harness.third_party.peer_processes import free_port
from tests.support.programs.faulty_agent import arm

FAULTY = (sys.executable, "-m", "tests.support.programs.faulty_agent")
COUNTER = """
import os, pathlib, signal, sys, time

kept = pathlib.Path("count")
count = int(kept.read_text()) if kept.exists() else 0
epoch = os.environ["ESNODE_JOB_EPOCH"]

def save(*_):
    pathlib.Path("count.new").write_text(str(count))
    os.replace("count.new", kept)
    pathlib.Path("saved").write_text("")

signal.signal(signal.SIGUSR1, save)
while True:
    count += 1
    with open(sys.argv[1], "a") as output:
        output.write(f"{epoch} {count} {os.getpid()} {time.monotonic():.3f}\\n")
    time.sleep(0.05)
"""


class MovingRack(PowerRack):
    """Agents that run and migrate jobs. Each keeps its address across restarts."""

    def __init__(self, folder: Path, stack: ExitStack, flags: Sequence[str] = ()) -> None:
        super().__init__(folder, stack, NAMES, ("--jobs-from-peers", "all", *flags))
        self._ports = {name: free_port() for name in NAMES}
        self.output = folder / "output"
        """The file to which the counting jobs write, on whichever node they run."""
        (folder / "counter.py").write_text(COUNTER)
        for name in NAMES:
            stack.callback(end_all, self.state_dir(name))

    def flags_of(self, name: str) -> tuple[str, ...]:
        return (*super().flags_of(name), f"--cluster-bind=127.0.0.1:{self._ports.get(name, 0)}")

    def start(self, name: str, **more: object) -> AgentProcess:
        return super().start(name, **{"within": FAULTY} | more)

    def submit(self, name: str, more: str = "") -> str:
        """Submit a job that counts, and resumes from its checkpoint. Return its ID."""
        spec = self.folder / "counter.yaml"
        command = [sys.executable, str(self.folder / "counter.py"), str(self.output)]
        spec.write_text(
            f"name: counter\ncommand: {json.dumps(command)}\ndevices: {{gpu: 1}}\n"
            f"stop: {{grace: 2s}}\n{more}"
            + ("" if "checkpoint" in more else "checkpoint: {class: app, ready: saved}\n")
        )
        return str(json.loads(self.run("job", "submit", "--json", str(spec), on=name))["id"])

    def migrate_until_death(self, source: str, destination: str, victim: str) -> None:
        """Request the migration until the agent `victim` dies.

        A restarted agent refuses at first.
        """
        dead = self.agents[victim]
        output = ""
        ends = time.perf_counter() + 60.0
        while dead.process.poll() is None:
            assert time.perf_counter() < ends, f"{victim} lives: {output}"
            words = ("migrate", "counter", "--no-wait", "--to", destination)
            done = run_esnode(self.folder, "--state-dir", str(self.state_dir(source)), *words)
            output = done.stdout + done.stderr
            assert "Traceback" not in output
            time.sleep(0.5)
        assert dead.process.returncode == -signal.SIGKILL

    def job(self, name: str, job: str) -> dict[str, Any]:
        """Return a node's record of a job; empty if it never had the job, or does not answer."""
        try:
            found: Any = self.agents[name].get("/v1/jobs").json()["jobs"]
        except OSError:
            return {}
        return next((row for row in found if row["id"] == job), {})

    def sees_all(self, name: str) -> bool:
        """Whether this node counts every node of the rack as an active member."""
        return self._members(name) == len(NAMES)

    def running_at(self, job: str) -> list[str]:
        up = [name for name in NAMES if self.agents[name].process.poll() is None]
        return [name for name in up if self.job(name, job).get("state") == "running"]

    def wait_for(self, job: str, *names: str, seconds: float = 30.0) -> str:
        """Wait until the job runs on one of these nodes, and return that node's name."""
        wanted = names or NAMES
        running: list[str] = []

        def is_running() -> bool:
            running[:] = self.running_at(job)
            return any(name in wanted for name in running)

        wait_until(
            is_running,
            seconds=seconds,
            why=f"the job runs at {wanted}; it is {[self.job(node, job) for node in NAMES]}",
        )
        (found,) = running
        return found

    def power_off(self, name: str) -> None:
        """Kill a node's agent and jobs, and make its next start look like a new boot."""
        self.agents[name].end(signal.SIGKILL)
        end_all(self.state_dir(name))
        (self.state_dir(name) / "jobs" / "boot").write_text("an earlier one\n")

    def arm(self, name: str, kind: str, when: str) -> Path:
        return arm(self.state_dir(name) / "jobs", kind, when)

    def gaps_seconds(self) -> list[float]:
        """Return the gap in the job's output between each attempt and the next."""
        lines = [line.split() for line in self.output.read_text().splitlines()]
        return [
            float(after[3]) - float(before[3])
            for before, after in pairwise(lines)
            if before[2] != after[2]
        ]

    def wait_for_runs(self, count: int, *, seconds: float = 30.0) -> None:
        """Wait until `count` attempts have written output."""
        wait_until(
            lambda: len(self.verified_runs()) >= count, seconds=seconds, why=f"{count} runs write"
        )

    def verified_runs(self) -> list[tuple[int, int]]:
        """Check from the job's output that no two copies ran at once, and that each resumed the
        count.

        For each copy, return its ownership epoch (a number that rises when the job moves) and its
        last count.
        """
        runs: dict[tuple[int, int], list[int]] = {}
        order: list[tuple[int, int]] = []
        for line in self.output.read_text().splitlines():
            epoch, count, pid = map(int, line.split()[:3])
            if (epoch, pid) not in runs:
                order.append((epoch, pid))
            assert order[-1] == (epoch, pid), f"two copies wrote at once: {line}"
            runs.setdefault((epoch, pid), []).append(count)
        epochs = [epoch for epoch, _ in order]
        assert epochs == sorted(epochs), "an epoch came back"
        firsts = [runs[key][0] for key in order]
        assert firsts == sorted(firsts), f"what was saved was lost: {runs}"
        return [(key[0], runs[key][-1]) for key in order]
