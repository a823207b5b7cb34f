"""Compares what the agents do to jobs, and record of them, with what the jobs' processes did."""

from collections import defaultdict
from functools import partial

import trio

from esnode.jobs.model.job import Job
from esnode.jobs.model.records import Result
from esnode.model.job_states import Phase
from simulations.life.cluster import Cluster
from simulations.life.hardware import MODEL, Process, label_of
from simulations.life.server import Server

_FRESH_SAVE_SECONDS = 4.0
"""A checkpoint of this age need not be repeated before a stop."""
_LATE_STOP_SECONDS = 8.0
"""An agent has saved and stopped a job this long after its time limit."""
_ADOPTION_SECONDS = 10.0
_CRASHES_BEFORE_HOLD = 3


class JobChecks:
    """Watches the job processes and job tables of one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._jobs = cluster.expected.jobs
        self._attempts: dict[str, list[Process]] = defaultdict(list)
        cluster.loop.start(self._run)

    def watch(self, server: Server) -> None:
        """Follow a server's processes."""
        server.hardware.on_stop = self._check_stop
        server.hardware.on_end = partial(self._note_end, server)

    def check_start(self, server: Server, process: Process) -> None:
        """No job starts on a node that is shutting down, or on a drained GPU."""
        self._attempts[process.name].append(process)
        if self._cluster.now > server.shutdown_seconds:
            self._cluster.fail("shutdown", f"{server.name} starts {process.name} while it stops")
        if any(map(self._cluster.expected.drained_gpus.get, process.gpus)):
            self._cluster.fail("drained-gpu", f"{process.name} starts on a drained GPU")
        self._check_sharing(server, process)

    def _check_sharing(self, server: Server, process: Process) -> None:
        """Only shared jobs meet on a GPU, and their declared memory fits."""
        sharers = [
            other for other in server.hardware.running if set(other.gpus) & set(process.gpus)
        ]
        if not sharers:
            return
        declared = [other.shared_bytes for other in (process, *sharers)]
        names = f"{process.name} joins {', '.join(other.name for other in sharers)}"
        self._cluster.trace(names)
        if not all(declared):
            self._cluster.fail("exclusive-gpu", f"{names}, but not all of them share their GPU")
        elif sum(declared) > MODEL.memory_total_bytes:
            self._cluster.fail("gpu-memory", f"{names}, and they declare {sum(declared)} bytes")

    def _check_stop(self, process: Process) -> None:
        """A job that can save gets its stop signal only once it has saved."""
        if process.checkpoint and process.saved_seconds < self._cluster.now - _FRESH_SAVE_SECONDS:
            self._cluster.fail("lost-work", f"{process.name} is stopped before it has saved")

    def _note_end(self, server: Server, process: Process) -> None:
        job = self._jobs[process.name]
        job.has_finished = job.has_finished or process.has_finished
        job.has_failed = job.has_failed or process.has_failed
        if job.is_stop_requested:
            job.stopped_seconds = self._cluster.now
        if process.has_finished or process.has_failed or not job.may_restart:
            job.ended_on = server.name
            job.ended_seconds = self._cluster.now

    async def _run(self) -> None:
        while True:
            await trio.sleep(1)
            for server in self._cluster.servers.values():
                if server.agent is not None:
                    self._check_server(server)

    def _check_server(self, server: Server) -> None:
        assert server.agent is not None
        age_seconds = self._cluster.now - server.started_seconds
        for job in server.agent.work.job_table:
            process = server.hardware.processes.get(job.id)
            if job.phase is Phase.ENDED:
                self._check_result(job)
            elif process and job.is_live and age_seconds > _ADOPTION_SECONDS:
                self._check_attempt(server, job, process)

    def _check_attempt(self, server: Server, job: Job, process: Process) -> None:
        cluster = self._cluster
        if process.attempt == job.attempt and process.started_seconds < server.booted_seconds:
            cluster.fail("lost-job", f"{job.name} is held back since {server.name} has booted")
        limit = self._jobs[label_of(job)].time_limit_seconds
        run_seconds = sum(
            attempt.recorded_seconds(cluster.now) for attempt in self._attempts[label_of(job)]
        )
        is_settled = not process.end and cluster.now - process.started_seconds > _LATE_STOP_SECONDS
        # A backup does not know how long its job has run.
        if is_settled and run_seconds > limit + _LATE_STOP_SECONDS and not cluster.destroyed:
            cluster.fail(
                "time-limit", f"{job.name} has run for {run_seconds:.0f} s of {limit:.0f} s"
            )

    def _check_result(self, job: Job) -> None:
        cluster = self._cluster
        expected = self._jobs[label_of(job)]
        attempts = self._attempts[label_of(job)]
        if job.result is Result.SUCCEEDED:
            if not expected.has_finished:
                cluster.fail("true-result", f"{job.name} has not finished, but is succeeded")
        elif job.result is Result.FAILED:
            if not (expected.has_failed or (expected.has_predecessor and not attempts)):
                cluster.fail("true-result", f"{job.name} did not fail by itself: {job.reason}")
        elif attempts and attempts[-1].has_finished:
            cluster.fail("true-result", f"{job.name} has finished, but is {job.result}")
        elif job.reason.startswith("time limit"):
            seconds = sum(
                min(attempt.ended_seconds, cluster.now) - attempt.started_seconds
                for attempt in attempts
            )
            if seconds < expected.time_limit_seconds:
                cluster.fail("time-limit", f"{job.name} ran for {seconds:.0f} s: {job.reason}")
            expected.is_excused = True
        elif "held after" in job.reason:
            # A recovery cannot know whether the job was running when its server was destroyed.
            crashes = sum(attempt.end == "lost" for attempt in attempts) + len(cluster.destroyed)
            if crashes < _CRASHES_BEFORE_HOLD:
                cluster.fail("lost-job", f"{job.name} is held after {crashes} crashes")
            expected.is_held = True
        elif expected.may_restart and not expected.is_stop_requested:
            cluster.fail("lost-job", f"{job.name} is {job.result} for good: {job.reason}")
