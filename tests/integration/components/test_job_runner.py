"""A job is cancelled, migrated or hit by a fault at the moment of its start.

That is after the agent has persisted its decision to start the job, but before the process runs.
"""

import json
import subprocess
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from cluster.base.durable import StorageError
from esnode.base.oom import count_oom_kills
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.inventory.metering import JobUsage
from esnode.jobs.model import retention
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.outcome import attempt_end_record
from esnode.jobs.model.records import AnyRecord, ReclaimedByPeer, Result, StopPurpose
from esnode.jobs.process import expiry, launch, local, runner
from esnode.jobs.process.adapters import AttemptStatus, JobAllocation
from esnode.jobs.process.expiry import run_retention
from esnode.jobs.process.local import LocalProcesses
from esnode.jobs.process.runner import JobRunner, RunnerDependencies
from esnode.jobs.stopping import StopRequest, stop_record
from esnode.model.job_states import Phase
from esnode.power.gate import PowerGate
from tests.support.builders.job_records import (
    JOB,
    NOW,
    OTHER,
    SPEC,
    ended,
    starting,
    stop_asked,
    submitted,
)
from tests.support.fakes.memory_jobs import MemoryJobs
from tests.support.harness.cluster.hosts import until
from tests.support.harness.jobs.job_processes import bench

GIVEN = JobAllocation(boot_id="b1")
ELSEWHERE = ReclaimedByPeer(job=JOB, epoch=7, at_unix_seconds=NOW, to_node="ab" * 16, to_name="n2")


@pytest.fixture
async def journal(tmp_path: Path) -> JobJournal:
    journal = JobJournal(tmp_path, lambda: NOW)
    journal.load()
    await journal.add(submitted())
    await journal.add(starting())
    return journal


async def nothing(*_: object) -> None:
    pass


async def nobody(*_: object) -> str:
    return ""


def job_runner_for(
    journal: JobJournal,
    adapter: Any,
    lay_out: Any = nothing,
    gate: PowerGate | None = None,
    job: JobId = JOB,
) -> JobRunner:
    dependencies = RunnerDependencies(
        journal=journal,
        adapter=adapter,
        gate=gate or PowerGate(reason=""),
        unix_clock=lambda: NOW,
        read_boot_id=lambda: "b1",
        drain=nothing,
        lay_out=lay_out,
        use_of=lambda job: JobUsage(),
        why_left_on_gpus=nobody,
        other_work_on_gpus=nobody,
    )
    return JobRunner(dependencies, job)


async def test_job_transferred_during_restore_is_not_started_here(
    journal: JobJournal,
) -> None:
    async def lay_out(job: Job) -> None:
        await journal.add(ELSEWHERE)

    jobs = MemoryJobs()
    with trio.fail_after(10):
        await job_runner_for(journal, jobs, lay_out).run(GIVEN)

    assert jobs.starts == []


class TransferringAdapter(MemoryJobs):
    """A fake job runner that migrates the job to another node at the very moment of its start."""

    def __init__(self, journal: JobJournal) -> None:
        super().__init__()
        self.journal = journal

    def start(self, job: Job, given: JobAllocation) -> AttemptStatus:
        trio.from_thread.run(self.journal.add, ELSEWHERE)
        return super().start(job, given)


async def test_job_transferred_during_start_is_ended_here(
    journal: JobJournal,
) -> None:
    jobs = TransferringAdapter(journal)
    with trio.fail_after(10):
        await job_runner_for(journal, jobs).run(GIVEN)

    assert jobs.starts
    assert not jobs.running()


async def test_job_cancelled_during_restore_is_not_started(
    journal: JobJournal,
) -> None:
    async def lay_out(job: Job) -> None:
        await journal.add(stop_asked())

    jobs = MemoryJobs()
    with trio.fail_after(10):
        await job_runner_for(journal, jobs, lay_out).run(GIVEN)

    assert jobs.starts == []
    job = journal.table.get(JOB)
    assert job is not None
    assert job.result is Result.STOPPED


async def test_cancel_on_a_full_disk_stops_the_job_and_is_persisted_later(
    journal: JobJournal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "RETRY_SECONDS", 0.01)
    add, is_full = journal.add, True

    async def refuse(*records: AnyRecord) -> None:
        if is_full:
            raise StorageError("journal.log: No space left on device")
        await add(*records)

    monkeypatch.setattr(journal, "add", refuse)
    jobs = MemoryJobs()
    run = job_runner_for(journal, jobs)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run.run, GIVEN)
        with trio.fail_after(10):
            await until(lambda: bool(jobs.running()))
            is_done = run.stop_without_record(stop_asked(), "No space left on device")
            reported = run.error
            await until(lambda: not jobs.running() and "exit is not persisted yet" in run.error)
            is_full = False

    job = journal.table.get(JOB)
    assert job is not None
    assert is_done
    assert reported == "the stop request is not persisted yet: No space left on device"
    assert (job.result, job.reason) == (Result.STOPPED, "enough (alice)")


async def test_requeue_is_not_executed_before_it_is_persisted(
    journal: JobJournal,
) -> None:
    assert not job_runner_for(journal, MemoryJobs()).stop_without_record(
        stop_asked(purpose=StopPurpose.REQUEUE), "full"
    )


async def test_job_is_not_started_if_the_cap_was_lost_during_restore(
    journal: JobJournal,
) -> None:
    gate = PowerGate(reason="")

    async def lay_out(job: Job) -> None:
        gate.close("its power cap is not set")

    jobs = MemoryJobs()
    with trio.fail_after(10):
        await job_runner_for(journal, jobs, lay_out, gate).run(GIVEN)

    assert jobs.starts == []
    job = journal.table.get(JOB)
    assert job is not None
    assert (job.phase, job.reason) == (Phase.QUEUED, "its power cap is not set")


async def test_start_prevented_by_agent_shutdown_leaves_the_job_queued(
    journal: JobJournal,
) -> None:
    """A job stays queued if the agent's shutdown prevents its start.

    The job is not restartable, but it never ran, so it may still start later.
    """
    with trio.fail_after(10):
        await job_runner_for(journal, LocalProcesses(journal.folder)).run(None)

    job = journal.table.get(JOB)
    assert job is not None
    assert (job.phase, job.reason) == (Phase.QUEUED, "the job had not started yet")


async def test_job_handed_to_its_supervisor_counts_as_possibly_started(
    journal: JobJournal, tmp_path: Path
) -> None:
    with bench(journal.folder, "none") as made:
        job = journal.table.get(JOB)
        assert job is not None
        made.prepare(job)
        made.supervisor_command(job)  # writes the launch file; the command is never run
        with trio.fail_after(10):
            await job_runner_for(journal, made.adapter).run(None)

    job = journal.table.get(JOB)
    assert job is not None
    assert job.result is Result.INTERRUPTED


async def test_time_limit_stops_a_job_while_no_agent_runs(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(launch, "_TIME_LIMIT_MARGIN_SECONDS", 0.0)
    with bench(tmp_path, "none") as made:
        job = made.job("sleep", "600", time_limit="1h", idempotent=True)
        job = replace(job, limit_used_seconds=3599.9)
        made.adapter.start(job, GIVEN)
        end = runner.end_of(made.wait_for_end(job), job)

    record = attempt_end_record(job, end, now_unix_seconds=NOW)
    assert (record.result, record.reason) == (Result.STOPPED, "time limit of 1:00:00 reached")


@pytest.mark.parametrize("file", ["memory.events", "memory.oom_control"])
@pytest.mark.parametrize("kills", [0, 1])
def test_out_of_memory_kill_names_the_memory_limit(tmp_path: Path, file: str, kills: int) -> None:
    (tmp_path / file).write_text(f"oom_kill_disable 0\noom_kill {kills}\n")
    status = AttemptStatus(
        is_supervised=False, is_running=False, is_ended=True, exit_signal=9, end="exited",
        is_out_of_memory=count_oom_kills([tmp_path]) > 0,
    )  # fmt: skip
    job = Job(id=JOB, epoch=1, phase=Phase.RUNNING, spec=replace(SPEC, memory_bytes=100 * 2**20))

    suffix = ": out of memory under its memory limit of 100 MiB; raise --mem" * kills
    assert runner.end_of(status, job).reason == f"ended by signal 9{suffix}"


def run_with_oom_counter(tmp_path: Path, script: str, **fields) -> tuple[AttemptStatus, list[str]]:
    """Run a script that can write its cgroup's OOM counter at `$0`. Return its end and its log."""
    group = tmp_path / "cgroup"
    group.mkdir()
    with bench(tmp_path / "jobs", "none") as made:
        job = made.job("sh", "-c", script, f"{group}/memory.events", **fields)
        made.prepare(job)
        command = made.supervisor_command(job)
        document = json.loads(Path(command[-1]).read_text())
        document["cgroup"]["paths"] = [str(group)]
        Path(command[-1]).write_text(json.dumps(document))
        subprocess.run(command, check=True)
        return made.wait_for_end(job), made.output(job).splitlines()


@pytest.mark.parametrize("kills", [0, 1])
def test_log_names_a_killed_process_although_the_code_is_0(tmp_path: Path, kills: int) -> None:
    status, (first, *warnings) = run_with_oom_counter(
        tmp_path, f"echo trained; echo oom_kill {kills} > $0"
    )

    assert (status.exit_code, status.is_out_of_memory, first) == (0, bool(kills), "trained")
    assert not status.may_survive_oom_kill
    assert [line.startswith("esnode: out of memory") for line in warnings] == [True] * kills


@pytest.mark.parametrize("kills", [1, 2])
def test_kill_before_a_restart_does_not_count(tmp_path: Path, kills: int) -> None:
    script = f"[ -e $0 ] || {{ echo oom_kill 1 > $0; exit 137; }}; echo oom_kill {kills} > $0"

    status, log = run_with_oom_counter(
        tmp_path, script, restart={"policy": "on-failure", "backoff": "1s"}
    )

    assert (status.restarts, status.exit_code, status.is_out_of_memory) == (1, 0, kills == 2)
    assert len(log) == kills


async def test_requeue_does_not_override_a_users_stop(journal: JobJournal) -> None:
    await journal.add(stop_asked(purpose=StopPurpose.END))
    request = StopRequest(purpose=StopPurpose.REQUEUE, by="esnode", reason="overheating")

    with pytest.raises(JobRefused, match="is being stopped"):
        stop_record(journal.table.get(JOB), request, NOW)


async def test_supervisor_start_timeout_is_retried_without_penalty(
    journal: JobJournal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the helper process that starts a job takes too long, the job is requeued without a
    penalty.

    A stalled disk can cause that, and is not the job's fault.
    """
    slow = journal.folder / "slow.py"
    slow.write_text("import time; time.sleep(60)")
    monkeypatch.setattr(local, "SUPERVISOR", slow)
    monkeypatch.setattr(local, "START_SECONDS", 0.2)
    with bench(journal.folder, "none") as made, trio.fail_after(20):
        await job_runner_for(journal, made.adapter).run(GIVEN)

    job = journal.table.get(JOB)
    assert job is not None
    assert job.phase is Phase.QUEUED
    assert "did not start within 0.2 s" in job.reason


async def test_self_initiated_checkpoints_are_tracked(journal: JobJournal) -> None:
    jobs = MemoryJobs(saved_at=NOW + 60.0)
    spec = replace(SPEC, checkpoint="app")
    await journal.add(submitted(OTHER, spec=spec))
    await journal.add(starting(OTHER))
    one = job_runner_for(journal, jobs, job=OTHER)

    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one.run, GIVEN)
            await until(lambda: one.saved_unix_seconds == NOW + 60.0)
            nursery.cancel_scope.cancel()


async def test_exception_in_a_job_runner_ends_neither_agent_nor_runner(
    journal: JobJournal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "FAULT_SECONDS", 0.01)
    faults = [RuntimeError("dictionary changed size during iteration")] * 2

    class Faulty(MemoryJobs):
        def look(self, job: Job) -> AttemptStatus:
            if self.starts and faults:
                raise faults.pop()
            return super().look(job)

    jobs = Faulty()
    with trio.fail_after(10), capture_logs():  # rendering a traceback takes seconds
        async with trio.open_nursery() as nursery:
            nursery.start_soon(job_runner_for(journal, jobs).run, GIVEN)
            await until(lambda: not faults)
            jobs.runs[JOB].end = "exited"

    assert len(jobs.starts) == 1
    job = journal.table.get(JOB)
    assert job is not None
    assert job.phase is Phase.ENDED


async def test_a_fault_after_a_job_was_queued_again_does_not_end_it(
    journal: JobJournal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "FAULT_SECONDS", 0.01)
    cleaned: list[Phase] = []

    class Faulty(MemoryJobs):
        def clean(self, job: Job) -> None:
            cleaned.append(job.phase)
            if len(cleaned) == 1:
                raise RuntimeError("can't start new thread")

    jobs = Faulty()
    with trio.fail_after(10), capture_logs():  # rendering a traceback takes seconds
        async with trio.open_nursery() as nursery:
            one = job_runner_for(journal, jobs)
            nursery.start_soon(one.run, GIVEN)
            await until(lambda: jobs.starts)
            await journal.add(stop_asked(purpose=StopPurpose.REQUEUE))
            one.wake()

    assert len(cleaned) == 2
    job = journal.table.get(JOB)
    assert job is not None
    assert job.phase is Phase.QUEUED


async def test_a_job_is_not_forgotten_while_its_run_is_still_cleaned_up(
    journal: JobJournal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(expiry, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(retention, "ENDED_KEPT_SECONDS", -1.0)
    await journal.add(ended())
    busy = {JOB: None}

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_retention, journal, lambda: 2 * NOW, busy)
        await trio.sleep(0.1)
        assert journal.table.get(JOB) is not None
        del busy[JOB]
        await until(lambda: journal.table.get(JOB) is None)
        nursery.cancel_scope.cancel()


class Supervised(MemoryJobs):
    """A fake job runner that starts a real process in place of each job's supervisor.

    A supervisor is the small process that starts and watches one job. This one exits when its input
    is closed.
    """

    def __init__(self, supervisor: subprocess.Popen) -> None:
        super().__init__()
        self.supervisor = supervisor

    def look(self, job: Job) -> AttemptStatus:
        if not self.supervisor.stdin.closed:
            return replace(super().look(job), supervisor_pid=self.supervisor.pid)
        ending = {"is_ended": True, "end": "exited", "exit_code": 0}
        return AttemptStatus(is_supervised=False, is_running=False, **ending)


@pytest.fixture
def supervisor():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        yield process


async def test_exit_of_a_job_is_noticed_before_the_next_poll(
    journal: JobJournal, supervisor: subprocess.Popen, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "FAST_POLL_SECONDS", 3600)
    with trio.fail_after(60):
        jobs = Supervised(supervisor)
        job_runner = job_runner_for(journal, jobs)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(job_runner.run, GIVEN)
            await until(lambda: job_runner.seen and job_runner.seen.supervisor_pid)
            await trio.testing.wait_all_tasks_blocked()
            supervisor.stdin.close()

    assert journal.table.get(JOB).result is Result.SUCCEEDED
