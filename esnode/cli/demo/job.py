"""The live demo's job, and the fan failures that make the agents migrate it."""

import contextlib
import random
import secrets
import sys
from pathlib import Path
from typing import Any

from esnode.cli.demo.cluster import DemoNode
from esnode.cli.demo.load import MACHINE_FILE
from esnode.cli.job.client import JOB_SCHEMA, JOBS_SCHEMA, PATH
from esnode.client import AgentRefused, AgentUnreachable, request_document
from esnode.runtime.clock import unix_seconds
from esnode.workloads._model.ids import make_job_id

HEAT_AFTER_SECONDS = 40.0
"""Automatic migration requires 30 s of stable membership."""
COOL_SECONDS = 20.0
"""Delay between the migration and the fan repair."""
BAD_COOLING_RATIO = 0.05
PROGRAM = """
import os, pathlib, signal, time

kept = pathlib.Path("steps")
steps = int(kept.read_text()) if kept.exists() else 0

def save(*_):
    pathlib.Path("steps.new").write_text(str(steps))
    os.replace("steps.new", kept)
    pathlib.Path("saved").write_text("")

signal.signal(signal.SIGUSR1, save)
while True:
    steps += 1
    print(steps, flush=True)
    time.sleep(0.1)
"""


class MigrationScenario:
    """Submits a job and repeatedly overheats the node that runs it."""

    def __init__(self, machines: list[DemoNode], folder: Path) -> None:
        self._machines = machines
        self._program = folder / "counter.py"
        self._job = make_job_id(unix_seconds(), random.Random(secrets.randbits(64)))
        self._is_handed_in = False
        self._at: DemoNode | None = None
        self._since_seconds = 0.0
        """When the job started on its current node."""
        self._hot: DemoNode | None = None
        self.events: list[str] = []

    def play(self, now: float) -> None:
        """Advance the scenario: submit the job, track it, and fail or repair fans."""
        if not self._is_handed_in:
            self._is_handed_in = self._hand_in(self._machines[0])
            return
        at, document = self._find()
        if at is None:
            return
        if at is not self._at:
            self._arrive(at, document, now)
        lasts = now - self._since_seconds
        if self._hot is not None and self._hot is not at and lasts >= COOL_SECONDS:
            _cool(self._hot, 1.0)
            self.events.append(f"the fans of {self._hot.name} are repaired")
            self._hot = None
        elif self._hot is None and lasts >= HEAT_AFTER_SECONDS:
            _cool(at, BAD_COOLING_RATIO)
            self.events.append(f"the fans of {at.name} fail, where job counter runs")
            self._hot = at

    def _arrive(self, at: DemoNode, document: dict[str, Any], now: float) -> None:
        epoch = document["epoch"]
        if self._at is None:
            self.events.append(f"job counter is running on {at.name}")
        else:
            first = _first_step(at, self._job)
            self.events.append(
                f"job counter migrated from {self._at.name} to {at.name} and resumed at step "
                f"{first} (generation {epoch})"
            )
        self._at = at
        self._since_seconds = now

    def _hand_in(self, machine: DemoNode) -> bool:
        self._program.write_text(PROGRAM)
        spec = {
            "name": "counter",
            "command": [sys.executable, str(self._program)],
            "devices": {"gpu": 1},
            "checkpoint": {"class": "app", "ready": "saved"},
            "stop": {"grace": "2s"},
        }
        with contextlib.suppress(AgentRefused, AgentUnreachable):
            request_document(
                machine.endpoint, PATH, schema=JOB_SCHEMA, order={"job": self._job, "spec": spec}
            )
            return True
        return False

    def _find(self) -> tuple[DemoNode | None, dict[str, Any]]:
        for machine in self._machines:
            document = machine.ask(PATH, JOBS_SCHEMA) if machine.is_running else None
            for job in () if document is None else document["jobs"]:
                if job["id"] == self._job and job["state"] == "running":
                    return machine, job
        return None, {}


def _first_step(machine: DemoNode, job: str) -> str:
    """Read the step at which the job resumed from its log."""
    try:
        lines = (machine.folder / "jobs" / job / "output.log").read_text().splitlines()
    except OSError:
        return "?"
    return lines[0] if lines else "?"


def _cool(machine: DemoNode, ratio: float) -> None:
    from esnode.drivers.simulated.machine import CoolingSet
    from esnode.drivers.simulated.store import Store

    store = Store(machine.folder / MACHINE_FILE)
    store.change(
        lambda found: [CoolingSet(gpu=gpu.uuid, cooling_ratio=ratio) for gpu in found.gpus],
        cause="demo",
    )
