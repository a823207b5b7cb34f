"""The default demo: three agents share a power budget, a GPU overheats, and its job migrates.

The demo only submits jobs and breaks a simulated fan; the agents decide the rest. The result is
checked against the job's own progress log and the simulated hardware's history.
"""

import random
import secrets
import shlex
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from cluster.migration.policy import STEADY_SECONDS
from esnode.base.clock import boottime_seconds, monotonic_seconds, unix_seconds
from esnode.base.text import number, watts_text
from esnode.cli.cluster.screen import warnings
from esnode.cli.demo.cluster import DemoCluster, DemoFailed, DemoNode, running_demo, wait_for
from esnode.cli.demo.console import Caption, demo_console
from esnode.cli.demo.load import IDLE, apply_load
from esnode.cli.demo.power import DemoRacks
from esnode.cli.demo.slowdown import slowdown_ratio
from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.text import echo, fitted, terminal_width
from esnode.client import AgentRefused, AgentUnreachable, request_document
from esnode.drivers.simulated.machine import CoolingSet
from esnode.drivers.simulated.store import Store, StoreFailed
from esnode.jobs.model.ids import make_job_id
from esnode.model.documents.cluster import ClusterWarning
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.sdk.jobs.jobs import JOB_SCHEMA, JOBS_SCHEMA, PATH
from esnode.views.text.tables.table import TableStyle
from esnode.views.text.text import table

STEP_TIMEOUT_SECONDS = 120.0
FAILED_FAN_RATIO = 0.2
"""Enough to overheat a busy GPU within seconds, but not to shut it down."""
REBALANCE_SECONDS = 8.0
"""Pause before each table, so that caps have followed the load."""
PROGRAM = """
import pathlib, signal, sys, time

def log(event):
    print(event, step, flush=True)
    with open(sys.argv[1], "a") as progress:
        progress.write(f"{event} {step}\\n")

checkpoint, requests = pathlib.Path("checkpoint"), []
signal.signal(signal.SIGUSR1, lambda *_: requests.append(True))
step = int(checkpoint.read_text()) if checkpoint.exists() else 0
log("start")
while True:
    time.sleep(0.1)
    step += 1
    log("step")
    if requests:
        requests.clear()
        pathlib.Path("checkpoint.new").write_text(str(step))
        pathlib.Path("checkpoint.new").replace(checkpoint)
        log("checkpoint")
        pathlib.Path("saved").touch()
"""
"""A job that counts steps, logs each to the file in its argument, and checkpoints on SIGUSR1."""


def run_tour(folder: Path, *, keep_running: bool) -> None:
    """Run the demo in `folder`, then delete it. Exits non-zero unless every check passed."""
    started = monotonic_seconds()
    echo("esnode demo: 3 real agents on this machine, each with 2 simulated H100 GPUs.")
    echo("It takes about a minute and leaves nothing behind. Ctrl-C stops it.\n")
    has_passed = False
    try:
        with running_demo(
            folder, nodes=3, racks=1, hardware="h100x2", show_progress=lambda _: None
        ) as demo:
            state_dir = demo.machines[0].folder
            echo(f"Watch it in a browser: {demo.machines[0].web_address}\n")
            tour = Tour(demo, folder, started)
            tour.create_budget()  # first, or the console would open on caps above the budget
            with demo_console(state_dir, "power", demo.operator_folder) as caption:
                tour.run(caption)
                has_passed = True
                if caption:
                    hint = "j: jobs, t: events, q: quit."
                    if keep_running:
                        hint = f"Use --state-dir {state_dir} in commands."
                    caption(
                        f"Demo passed: the job resumed and the budget held. {hint}"
                        f" Web view: {demo.machines[0].web_address}"
                    )
                    signal.pause()
            if keep_running:
                echo("\nThe cluster runs until Ctrl-C. In another terminal, try:")
                echo(f"  export ESNODE_STATE_DIR={shlex.quote(str(state_dir))}")
                echo("  esnode cluster status\n  esnode power status\n  esnode jobs")
                echo("  esnode policy status\n  esnode efficiency")
                echo(f"Or open {demo.machines[0].web_address} in a browser.")
                signal.pause()
            else:
                echo("\nTo try commands on such a cluster, run `esnode demo --keep-running`.")
    except (DemoFailed, AgentRefused, AgentUnreachable, StoreFailed) as error:
        fail(f"demo failed: {error}", code=EXIT_DEGRADED)
    except KeyboardInterrupt:
        sys.exit(0 if has_passed else 128 + signal.SIGINT)


def resumed_step(progress: list[tuple[str, int]]) -> int:
    """The step at which a job resumed, given its progress log.

    Raises:
        DemoFailed: the job did not continue from its last checkpoint, as a single copy.
    """
    starts = [index for index, (event, _) in enumerate(progress) if event == "start"]
    if len(starts) != 2:
        raise DemoFailed(f"the job started {len(starts)} times instead of twice")
    _, restart = starts
    before = progress[:restart]
    (_, resumed), *after = progress[restart:]
    if [step for event, step in before if event == "checkpoint"][-1:] != [resumed]:
        raise DemoFailed(f"the job restarted at step {resumed}, not at its last checkpoint")
    steps = [step for event, step in after if event == "step"]
    if not steps or steps != list(range(resumed + 1, resumed + 1 + len(steps))):
        raise DemoFailed("the job did not continue as a single copy after the migration")
    return resumed


class Tour:
    """The steps of the demo, on a cluster whose agents have started.

    `create_budget` prepares the rack. `run` then submits two jobs, breaks a fan under one of them,
    waits until the agents have migrated that job, and checks the result.
    """

    def __init__(self, demo: DemoCluster, folder: Path, started: float) -> None:
        self._caption: Caption | None = None
        self._stable_at = 0.0
        """The monotonic time from which membership has been stable long enough for a migration."""
        self._capped_since = 0.0
        """When the budget took effect, on the clock of the simulated hardware."""
        self._demo = demo
        self._folder = folder
        self._started = started
        self._racks = DemoRacks(demo, None)

    def create_budget(self) -> None:
        """Give the demo's idle racks their first budgets."""
        for machine in self._demo.machines:
            apply_load(machine.folder, IDLE)
        nodes = self._demo.settled()["nodes"]
        self._stable_at = monotonic_seconds() + STEADY_SECONDS
        self._narrate(f"Nodes {', '.join(node['name'] for node in nodes)} formed a cluster.")

        self._racks.create_budgets(lambda _: None)
        self._capped_since = boottime_seconds()
        self._demo.settled(has_budget=True)

    def run(self, caption: Caption | None) -> None:
        """Run the tour: submit two jobs, overheat a GPU, and check the migration and the budget.

        Raises `DemoFailed` if the job does not migrate, or if the limits exceeded the budget.
        """
        self._caption = caption
        machines = self._demo.machines
        (rack,) = self._racks.states()
        nodes = self._demo.settled(has_budget=True)["nodes"]
        uncapped = sum(node["power"]["highest_watts"]["value"] or 0 for node in nodes)
        self._narrate(
            f"Rack {rack.rack} has a {watts_text(rack.budget_watts)} budget. "
            f"Uncapped, it could draw {watts_text(uncapped)}."
        )

        job = self._submit("train", machines[0], gpus=2)
        self._submit("batch", machines[1], gpus=1)
        self._show_nodes("Idle nodes give their unused power to busy ones:")

        self._narrate(
            f"Automatic migration starts once membership is stable for {STEADY_SECONDS:g} s."
        )
        time.sleep(max(0.0, self._stable_at - monotonic_seconds() - REBALANCE_SECONDS))
        source = job["machine"]
        self._overheat(source, job["gpus"][0])

        def restarted() -> dict[str, Any] | None:
            starts = sum(event == "start" for event, _ in self._progress("train"))
            return self._running_jobs().get("train") if starts > 1 else None

        target = self._wait(restarted, "job train did not migrate")["machine"]
        if target is source:
            raise DemoFailed(f"job train restarted on {source.name} instead of migrating")
        self._show_alerts(source)
        self._narrate(f"Job train migrated from {source.name} to {target.name}.")
        self._show_nodes("Power follows the job:")

        step = resumed_step(self._progress("train"))
        verdict = self._racks.conclude()[rack.rack]
        peak = number(verdict.worst_watts, " W")
        # Without any checked instant, nothing has been shown, so that is a failure too.
        if verdict.violation_count or not verdict.instants:
            raise DemoFailed(f"power limits allowed {peak}, not within the budget less its margin")
        echo("Demo passed.")
        echo(f"  Migration  train left the hot GPU and resumed on {target.name} at step {step}.")
        echo(
            f"  Power      Hardware limits peaked at {peak}; the budget is "
            f"{watts_text(rack.budget_watts)}."
        )
        slowdown = slowdown_ratio((node.hardware_path for node in machines), self._capped_since)
        if slowdown is not None:
            echo(f"  Speed      Power limits slowed the simulated GPUs by {slowdown:.0%}.")

    def _submit(self, name: str, machine: DemoNode, *, gpus: int) -> dict[str, Any]:
        program = self._folder / f"{name}.py"
        program.write_text(PROGRAM)
        program.with_suffix(".log").touch()
        spec = {
            "name": name,
            "command": [sys.executable, str(program), str(program.with_suffix(".log"))],
            "devices": {"gpu": gpus},
            "checkpoint": {"class": "app", "ready": "saved"},
            "stop": {"grace": "2s"},
        }
        job_id = make_job_id(unix_seconds(), random.Random(secrets.randbits(64)))
        request_document(
            machine.endpoint,
            PATH,
            schema=JOB_SCHEMA,
            order={"job": job_id, "spec": spec},
            timeout_seconds=STEP_TIMEOUT_SECONDS,
        )
        job = self._wait(lambda: self._running_jobs().get(name), f"job {name} did not start")
        self._narrate(f"Job {name} is running on {job['machine'].name}, on {gpus} of its GPUs.")
        return job

    def _overheat(self, machine: DemoNode, gpu: str) -> None:
        failure = CoolingSet(gpu=gpu, cooling_ratio=FAILED_FAN_RATIO)
        Store(machine.hardware_path).change(lambda _: [failure], cause="demo")
        self._narrate(f"Simulating a fan failure on {machine.name}, under job train.")

        def warning() -> ClusterWarning | None:
            all_warnings = cluster["warnings"] if (cluster := machine.read(CLUSTER_STATUS)) else []
            return next(
                (entry for entry in all_warnings if entry["code"] == "gpu-overheating"), None
            )

        reported = self._wait(warning, "the GPU did not overheat")
        self._narrate(
            "`esnode cluster status` reports:",
            f"A GPU of {machine.name} overheated, so its agent is moving job train",
        )
        text = warnings([reported], TableStyle(width=terminal_width()))
        echo(f"\n{text}\n")

    def _show_alerts(self, machine: DemoNode) -> None:
        for rule in (machine.ask("/v1/policy", "esnode.policy_status/") or {}).get("rules", ()):
            if (rule["action"], rule["state"]) == ("alert", "firing"):
                self._narrate(f"Policy {rule['policy']} raised an alert: {rule['condition']}.")

    def _show_nodes(self, title: str) -> None:
        time.sleep(REBALANCE_SECONDS)
        jobs = self._running_jobs()

        def jobs_on(node_name: str) -> str:
            return ", ".join(
                f"{name} (step {step})"
                for name, job in jobs.items()
                if job["machine"].name == node_name
                for _, step in self._progress(name)[-1:]
            )

        rows = [
            [
                node["name"],
                number(node["power"]["draw_watts"]["value"], " W"),
                number(node["power"]["cap_watts"]["value"], " W"),
                number(node["gpus"]["temperature_max_celsius"]["value"], " C"),
                jobs_on(node["name"]) or "none",
            ]
            for node in self._demo.settled()["nodes"]
        ]
        self._narrate(title)
        echo(f"\n{table(['NODE', 'DRAW', 'CAP', 'GPU TEMP', 'JOBS'], rows, right=(1, 2, 3))}\n")

    def _running_jobs(self) -> dict[str, dict[str, Any]]:
        return {
            job["name"]: job | {"machine": machine}
            for machine in self._demo.machines
            for job in (machine.ask(PATH, JOBS_SCHEMA) or {}).get("jobs", ())
            if job["state"] == "running"
        }

    def _progress(self, job: str) -> list[tuple[str, int]]:
        *lines, _unfinished = (self._folder / f"{job}.log").read_text().split("\n")
        return [(event, int(step)) for event, step in map(str.split, lines)]

    def _wait[Found](self, poll: Callable[[], Found | None], failure: str) -> Found:
        def checked() -> Found | None:
            for machine in self._demo.machines:
                if not machine.is_running:
                    raise DemoFailed(
                        f"the agent of {machine.name} exited: {machine.last_log_line()}"
                    )
            return poll()

        return wait_for(checked, STEP_TIMEOUT_SECONDS, failure)

    def _narrate(self, text: str, caption: str = "") -> None:
        if self._caption:
            address = self._demo.machines[0].web_address
            self._caption(f"Demo: {(caption or text).rstrip(':.')}. Web view: {address}")
        echo(fitted(f"[{monotonic_seconds() - self._started:3.0f}s] {text}", indent=7))
