"""The live demo's job, and the fan failures that make the agents migrate it."""

import contextlib
import random
import secrets
import sys
from pathlib import Path
from typing import Any

from esnode.base.clock import unix_seconds
from esnode.cli.demo.cluster import DemoNode
from esnode.cli.demo.load import MACHINE_FILE
from esnode.client import AgentRefused, AgentUnreachable, request_document
from esnode.jobs.model.ids import make_job_id
from esnode.sdk.jobs.jobs import JOB_SCHEMA, JOBS_SCHEMA, PATH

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
"""A job that counts steps, saves the count on SIGUSR1, and resumes from it."""


class MigrationScenario:
    """Submits a job and repeatedly overheats the node that runs it."""

    def __init__(self, machines: list[DemoNode], folder: Path) -> None:
        self._machines = machines
        self._program = folder / "counter.py"
        self._job = make_job_id(unix_seconds(), random.Random(secrets.randbits(64)))
        self._is_submitted = False
        self._owner: DemoNode | None = None
        self._since_seconds = 0.0
        """When the job started on its current node."""
        self._overheated: DemoNode | None = None
        self.events: list[str] = []

    def play(self, now: float) -> None:
        """Advance the scenario: submit the job, track it, and fail or repair fans."""
        if not self._is_submitted:
            self._is_submitted = self._submit(self._machines[0])
            return
        owner, document = self._find()
        if owner is None:
            return
        if owner is not self._owner:
            self._record_arrival(owner, document, now)
        running_seconds = now - self._since_seconds
        if (
            self._overheated is not None
            and self._overheated is not owner
            and running_seconds >= COOL_SECONDS
        ):
            _set_cooling(self._overheated, 1.0)
            self.events.append(f"the fans of {self._overheated.name} are repaired")
            self._overheated = None
        elif self._overheated is None and running_seconds >= HEAT_AFTER_SECONDS:
            _set_cooling(owner, BAD_COOLING_RATIO)
            self.events.append(f"the fans of {owner.name} fail, where job counter runs")
            self._overheated = owner

    def _record_arrival(self, owner: DemoNode, document: dict[str, Any], now: float) -> None:
        epoch = document["epoch"]
        if self._owner is None:
            self.events.append(f"job counter is running on {owner.name}")
        else:
            first = _first_step(owner, self._job)
            self.events.append(
                f"job counter migrated from {self._owner.name} to {owner.name} and resumed at step "
                f"{first} (generation {epoch})"
            )
        self._owner = owner
        self._since_seconds = now

    def _submit(self, machine: DemoNode) -> bool:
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
            for job in document["jobs"] if document else ():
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


def _set_cooling(machine: DemoNode, ratio: float) -> None:
    from esnode.drivers.simulated.machine import CoolingSet
    from esnode.drivers.simulated.store import Store

    store = Store(machine.folder / MACHINE_FILE)
    store.change(
        lambda hardware: [CoolingSet(gpu=gpu.uuid, cooling_ratio=ratio) for gpu in hardware.gpus],
        cause="demo",
    )
