"""Jobs combine the queue's options, through failures, corrections and faults.

Whenever the cluster is connected and quiet, who runs is compared with `central_scheduler`.
"""

import random
import re
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from math import inf

from simulations.life import claims, operations
from simulations.life.central_scheduler import SHARES_GIB, Gpu, Queue, Request
from simulations.life.cluster import Cluster, Outcome, Skip
from simulations.life.expectations import Job
from simulations.life.hardware import Process
from simulations.life.maintenance_operations import drain, undrain
from simulations.life.mixed_jobs import MixedJob, State, draw_jobs
from simulations.life.operations import NODES, operation, wait
from simulations.life.queue_operations import is_at_the_queues_disposal
from simulations.life.server import Server

_FAULTS = ("restart", "agent-down", "partition", "drain", "recover")
_TURNS = 10
_QUIET_SECONDS = 4
_START_SECONDS = 10
"""A job starts this soon after its turn has come."""
_AFTER_FAULT_SECONDS = 75
"""The same after a fault, during which a job may have been passed over for a minute."""
_SILENT_SECONDS = 20
_ROUNDS = count(1)


@operation("pipelines", 1, node=NODES, draw=range(100), fault=("none", *_FAULTS, "all"))
def mixed_queue(life: Cluster, node: str, draw: int, fault: str) -> None:
    """Submit jobs with drawn options on all nodes. End, fail and update them, beside a fault."""
    run = _Run(life, life.running(node), random.Random(f"{life.seed}/{draw}/mixed"))
    faults = {"none": (), "all": _FAULTS}.get(fault, (fault,))
    due = dict(zip(range(1, _TURNS, 2), faults, strict=False))
    with run:
        run.submit()
        for turn in range(_TURNS):
            if life.violations:
                return
            if turn in due:
                with suppress(Skip):
                    run.disturb(due[turn])
            run.end_job()
            run.update_job()


class _Run:
    """The jobs of one operation, which are compared while nothing else interferes."""

    def __init__(self, life: Cluster, login: Server, rng: random.Random) -> None:
        self._life = life
        self._login = login
        self._rng = rng
        self._prefix = f"mix{next(_ROUNDS)}"
        self._jobs: dict[str, MixedJob] = {}
        self._drained = ""
        self._is_comparable = True
        """False once anything but this operation affects which jobs can start."""
        self._on_start = {server: server.hardware.on_start for server in life.servers.values()}
        self._started: list[Process] = []
        # At the last comparison:
        self._compared_count = 0
        self._ends_count = 0
        self._admitted: list[Request] = []
        self._note_interference()
        if len(life.servers) < 2 or life.unrecovered or life.expected.drained:
            raise Skip

    def __enter__(self) -> None:
        for server in self._on_start:
            server.hardware.on_start = partial(self._check_start, server)

    def __exit__(self, *_: object) -> None:
        """Cancel what is left, so that no later step finds a job in its way."""
        life = self._life
        for server, on_start in self._on_start.items():
            server.hardware.on_start = on_start
        if life.violations:
            return
        life.trace("every start was compared" if self._is_comparable else "other events interfered")
        for state in ("queued", "queued", "stopped"):  # a job can be on its way to another node
            life.run(self._login, f"job cancel --state {state} {self._prefix}-*")
            wait(life, 2)
            for name in self._jobs:
                with suppress(Skip):
                    operations.finish(life, name)
        with suppress(Skip):
            undrain(life, self._drained, self._login.name)

    # What the user and the operator do

    def submit(self) -> None:
        life = self._life
        servers = list(life.servers.values())
        sweep_server = self._rng.choice(servers)
        for job in draw_jobs(self._rng, self._prefix):
            self._jobs[job.name] = job
            # The comparison says which jobs must run. The others are cancelled.
            life.expected.jobs[job.name] = Job(
                limit_watts=None,
                time_limit_seconds=job.time_limit_seconds or inf,
                has_predecessor=job.needs_success,
                is_excused=True,
                is_stop_requested=True,
            )
            server = sweep_server if "-run" in job.name else self._rng.choice(servers)
            outcome = self._command(f"job submit --json {job.options()} -- {job.command}", server)
            job.id = outcome.document.get("id", "")
            wait(life, 1)
        self._compare(is_after_fault=True)

    def end_job(self) -> None:
        """Let a running job succeed or fail."""
        if not (running := self._in_state(State.RUNNING)):
            return
        job = self._rng.choice(running)
        server, process = self._life.process(job.name)
        if self._rng.random() < (0.7 if job.retries else 0.3):
            self._life.trace(f"job {job.name} fails, with {job.retries} retries left")
            server.hardware.fail(process)
            if job.retries:
                job.retries -= 1
                job.is_retried = True
                self._allow_another_start(job)
        else:
            self._life.trace(f"job {job.name} succeeds")
            server.hardware.finish(process)
        self._compare()

    def update_job(self) -> None:
        """Perhaps correct a waiting job, or a failed one that is then resumed as printed."""
        jobs = self._in_state(State.HELD, State.READY)
        if not self._life.destroyed:  # a failed job may have been lost with its server
            jobs += (job for job in self._in_state(State.FAILED) if job.process)
        if jobs and self._rng.random() < 0.4 and not self._life.violations:
            self._update(self._rng.choice(jobs))
            self._compare()

    def _update(self, job: MixedJob) -> None:
        has_failed = job.state(self._life.now) is State.FAILED
        before = job.request, job.version
        options = ""
        if job.request.share_gib and self._rng.random() < 0.5:
            job.request = replace(job.request, share_gib=self._rng.choice(SHARES_GIB))
            options = f"--gpu-memory {job.request.share_gib}GiB"
        job.version += 1
        outcome = self._command(f"job update {job.id} {options} -- {job.command}")
        if outcome.exit_code:
            job.request, job.version = before
        elif has_failed:
            job.process = None
            self._resume_as_printed(outcome.stdout)

    def _resume_as_printed(self, text: str) -> None:
        for command in re.findall(r"esnode (job resume .*)", text):
            for job in self._jobs.values():
                if job.id in command:
                    self._allow_another_start(job)
            self._command(command)

    def _allow_another_start(self, job: MixedJob) -> None:
        expected = self._life.expected.jobs[job.name]
        expected.ended_on, expected.ended_seconds = "", inf

    def disturb(self, fault: str) -> None:
        """Cause a fault on a node that runs a job, and compare once the cluster has settled."""
        life = self._life
        running = self._in_state(State.RUNNING)
        if not running:
            raise Skip
        limited = [job for job in running if job.request.at_most and fault == "agent-down"]
        node = self._rng.choice(limited or running).gpu.node
        life.trace(f"{fault} strikes {node}")
        if fault == "restart":
            operations.restart(life, node, self._rng.choice(("stop", "kill")))
        elif fault == "agent-down":
            operations.down(life, node, "stop")
            wait(life, _SILENT_SECONDS)
            operations.up(life, node)
        elif fault == "partition":
            operations.isolate(life, node)
            wait(life, _SILENT_SECONDS)
            operations.heal(life)
        elif fault == "drain":
            drain(life, node)
            self._drained = node
        else:
            self._recover(life.server(node))
        wait(life, _SILENT_SECONDS)
        self._compare(is_after_fault=True)

    def _recover(self, lost: Server) -> None:
        """Lose a server just after an update of one of its jobs, and resume as printed."""
        life = self._life
        if len(life.servers) < 3 or life.destroyed or lost.agent is None:
            raise Skip
        with suppress(Skip):
            undrain(life, self._drained, self._login.name)
            self._drained = ""
            self._compare(is_after_fault=True)
        held = {job.id for job in lost.agent.work.job_table if job.is_held}
        if waiting := [job for job in self._in_state(State.HELD, State.READY) if job.id in held]:
            self._update(self._rng.choice(waiting))
        operations.destroy(life, lost.name, "server")
        self._login = next(iter(life.servers.values()))
        wait(life, _SILENT_SECONDS)
        command = f"cluster recover {lost.name} --powered-off --yes --timeout 20s"
        outcome = life.sign(self._login, command)
        claims.check_recovery(life, outcome)
        self._is_comparable &= not life.unrecovered
        # A job that had ended before the loss stays as it is.
        lines = re.findall(r"(?m)^.*(?:, interrupted\. |no recorded start\. ).*$", outcome.stdout)
        self._resume_as_printed("\n".join(lines))

    def _command(self, command: str, server: Server | None = None) -> Outcome:
        outcome = self._life.run(server or self._login, command)
        if outcome.exit_code:
            self._fail("queue-command", f"`{command}` fails: {outcome.error}")
        return outcome

    # The checks

    def _check_start(self, server: Server, process: Process) -> None:
        """These rules hold during faults too."""
        life = self._life
        self._on_start[server](process)
        if (job := self._jobs.get(process.name)) is None:
            return
        state = job.state(life.now)
        limited = [one.name for one in self._in_state(State.RUNNING) if one.request.at_most]
        is_handed_over = job.gpu.node == self._drained  # a drain does not wait for a retry
        if process.command != job.command:
            life.fail("superseded", f"`{process.command}` starts instead of `{job.command}`")
        elif state is not State.READY and not (state is State.DELAYED and is_handed_over):
            self._fail("early-start", f"{job.name} starts, but is {state.name.lower()}")
        elif 0 < job.request.at_most <= len(limited) and self._is_comparable:
            life.fail("at-most", f"{job.name} joins {limited}, with --at-most {len(limited)}")
        job.process, job.gpu, job.is_retried = process, Gpu(server.name, process.gpus[0]), False
        self._started.append(process)

    def _in_state(self, *states: State) -> list[MixedJob]:
        return [job for job in self._jobs.values() if job.state(self._life.now) in states]

    def _queue(self, started: list[MixedJob]) -> Queue:
        """Return the queue as it would be without these starts."""
        running = [job for job in self._in_state(State.RUNNING) if job not in started]
        leaving = [job for job in running if job.saves and job.gpu.node == self._drained]
        return Queue(
            gpus=[
                Gpu(name, gpu.uuid)
                for name, server in self._life.servers.items()
                for gpu in server.hardware.gpus
                if name != self._drained
            ],
            running={job.request: job.gpu for job in running},
            waiting=[job.request for job in (*self._in_state(State.READY), *started, *leaving)],
            delayed=[job.request for job in self._in_state(State.DELAYED)],
        )

    def _compare(self, *, is_after_fault: bool = False) -> None:
        """Wait until the cluster is quiet. No job may then be due, or have started out of turn."""
        life = self._life
        seconds = _AFTER_FAULT_SECONDS if is_after_fault else _START_SECONDS
        states = None
        while states != (states := self._states()) and not life.violations:
            life.wait_for(lambda: not self._queue([]).difference({}), seconds=seconds)
            wait(life, _QUIET_SECONDS)
            self._note_interference()
        if difference := self._queue([]).difference({}):
            life.run(self._login, "jobs --wide")  # for the trace
            self._fail("starvation", difference)
        ends_count = sum(bool(process.end) and not _has_moved(process) for process in self._started)
        # After two ends, a job may have had its turn on the first GPU or on the second.
        if not is_after_fault and ends_count - self._ends_count <= 1:
            self._compare_order()
        self._ends_count = ends_count
        self._compared_count = len(self._started)
        self._admitted = self._queue([]).admitted()

    def _states(self) -> list[tuple[State, Gpu]]:
        return [(job.state(self._life.now), job.gpu) for job in self._jobs.values()]

    def _compare_order(self) -> None:
        new = self._started[self._compared_count :]
        jobs = [job for job in self._in_state(State.RUNNING) if job.process in new]
        started = {job.request: job.gpu for job in jobs}
        queue = self._queue(jobs)
        # The news of a release, or of a free place of --at-most, can arrive after that of the room.
        late = [job for job in queue.waiting if job not in (*self._admitted, *started)]
        without_late = replace(queue, waiting=[job for job in queue.waiting if job not in late])
        if queue.difference(started, late) and (difference := without_late.difference(started)):
            self._fail("queue-order", f"{difference}; started: {[job.name for job in started]}")

    def _fail(self, invariant: str, detail: str) -> None:
        self._note_interference()
        if self._is_comparable:
            self._life.trace(f"the central scheduler's view: {self._queue([])}")
            self._life.fail(invariant, detail)

    def _note_interference(self) -> None:
        life = self._life
        self._is_comparable &= not (life.network.isolated or life.network.udp_blocked)
        for name, server in life.servers.items():
            agent = server.agent
            if agent is None or server.old_version:
                self._is_comparable = False
                continue
            peers = agent.migration.peers.others()
            known = {peer.name for peer in peers if peer.is_live and peer.is_healthy}
            is_usable = name == self._drained or is_at_the_queues_disposal(server, self._jobs)
            self._is_comparable &= is_usable and known == life.servers.keys() - {name}


def _has_moved(process: Process) -> bool:
    return process.checkpoint is not None and process.end == "stopped"
