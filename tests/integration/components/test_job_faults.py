"""An unexpected exception in the handling of one job affects neither the agent nor other jobs."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from cluster.base.ids import NodeId
from esnode.jobs import manager
from esnode.jobs.inventory.metering import JobMeter
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration import outbound_manager as moving
from esnode.jobs.migration.outbound import CheckpointProvider, OutboundMigration
from esnode.jobs.migration.outbound_manager import OutboundManager
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import StopPurpose, StopRequested
from esnode.jobs.placement.decisions import ScheduledStart, SchedulingResult
from esnode.jobs.process.adapters import JobAllocation
from esnode.model.job_states import Phase
from esnode.power.gate import PowerGate
from tests.support.builders.job_records import JOB, NOW, starting, submitted
from tests.support.builders.workload_dependencies import dependencies_without_agent
from tests.support.fakes.memory_jobs import MemoryJobs
from tests.support.harness.cluster.hosts import until

OTHER = NodeId(b"o" * 16)


@asynccontextmanager
async def working(folder: Path, scheduler: Any) -> AsyncIterator[WorkloadManager]:
    """Run a workload manager that has one queued job."""
    unused: Any = None
    journal = JobJournal(folder, lambda: NOW)
    journal.load()
    await journal.add(submitted())
    dependencies = dependencies_without_agent(
        journal=journal,
        adapter=MemoryJobs(),
        scheduler=scheduler,
        gate=PowerGate(reason=""),
        room_rules=unused,
        meter=JobMeter(),
        drain=unused,
        unix_clock=lambda: NOW,
        rng=random.Random(1),
        read_boot_id=lambda: "b1",
    )
    work = WorkloadManager(dependencies)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work.run)
        with trio.fail_after(10):
            await work.started.wait()
            yield work
        nursery.cancel_scope.cancel()


async def test_placement_exception_is_reported_and_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manager, "READ_AGAIN_SECONDS", 0.1)
    faults = [ZeroDivisionError()]

    def decide(*_: object) -> SchedulingResult:
        if faults:
            raise faults.pop()
        return SchedulingResult(waits={JOB: ("there is no room",)})

    async with working(
        tmp_path, SimpleNamespace(standing_of=lambda *_: None, decide=decide)
    ) as work:
        await until(lambda: work.waits == {JOB: ("internal scheduler error: ZeroDivisionError",)})
        await until(lambda: work.waits == {JOB: ("there is no room",)})


async def test_failed_migration_task_resumes_from_the_journal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(moving, "FAULT_SECONDS", 0.01)
    begun: list[OutboundMigration] = []

    async def run(trip: OutboundMigration) -> None:
        begun.append(trip)
        if len(begun) == 1:
            raise ZeroDivisionError
        await trio.sleep_forever()

    monkeypatch.setattr(OutboundMigration, "run", run)
    journal = JobJournal(tmp_path, lambda: NOW)
    journal.load()
    moved = StopRequested(
        job=JOB,
        epoch=1,
        at_unix_seconds=NOW,
        purpose=StopPurpose.MOVE,
        by="alice",
        reason="to be elsewhere",
        to_node=OTHER.hex(),
        decision="d",
    )
    for record in (submitted(), starting(), moved):
        await journal.add(record)
    woken: list[None] = []
    work: Any = SimpleNamespace(
        job_table=journal.table, started=trio.Event(), wake=lambda: woken.append(None), error=""
    )
    peers: Any = SimpleNamespace(name_of=lambda node: "n2")
    mover = OutboundManager(
        work=work,
        peers=peers,
        clock=trio.current_time,
        unix_clock=lambda: NOW,
        checkpoint_of=CheckpointProvider(),
        notify=lambda *_: None,
    )
    work.started.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mover.run, work.started)
        with trio.fail_after(10):
            await until(lambda: len(begun) == 2)
        nursery.cancel_scope.cancel()

    first, second = begun
    assert first.reserved.is_set()
    assert (second.departure.plan.to, mover.migrations) == (OTHER, {JOB: second})


async def test_job_that_is_still_being_restored_does_not_start_once_the_agent_stops(tmp_path):
    restoring, restored = trio.Event(), trio.Event()
    starts = []

    async def lay_out(job):
        restoring.set()
        await restored.wait()

    def decide(*_):
        return SchedulingResult(starts=tuple(starts))

    async with working(
        tmp_path, SimpleNamespace(standing_of=lambda *_: None, decide=decide, freed=lambda *_: None)
    ) as work:
        work.deps.cluster.restore_checkpoint = lay_out
        starts.append(ScheduledStart(job=JOB, given=JobAllocation(boot_id="b1", gpus=())))
        await restoring.wait()

        work.stop_starting("the agent is stopping")
        restored.set()

        await until(lambda: work.deps.adapter.starts or JOB not in work.runners)
        assert work.deps.adapter.starts == []
        assert work.find(JOB).phase is Phase.QUEUED


async def test_cancellations_in_a_long_queue_share_one_scheduling_pass(tmp_path, mock_clock):
    queue_lengths = []

    def decide(*_):
        queued = list(work.job_table.held(Phase.QUEUED))
        queue_lengths.append(len(queued))
        return SchedulingResult(waits={job.id: ("there is no room",) for job in queued})

    scheduler = SimpleNamespace(standing_of=lambda *_: None, decide=lambda *_: SchedulingResult())
    job_ids = [f"{number:026}" for number in range(manager.LONG_QUEUE_COUNT + 20)]
    async with working(tmp_path, scheduler) as work:
        await work.deps.journal.add_made(lambda: [submitted(job_id) for job_id in job_ids])
        scheduler.decide = decide
        work.wake()
        mock_clock.rate = 1  # only while the test waits, so that a deadline can expire
        await until(lambda: bool(work.waits))
        mock_clock.rate = 0
        await wait_all_tasks_blocked()
        queued_count = queue_lengths.pop()
        queue_lengths.clear()

        for job_id in job_ids[:10]:
            await work.stop(job_id, StopPurpose.CANCEL, by="alice", reason="")
        assert queue_lengths == []

        mock_clock.jump(2 * manager.DECIDE_SECONDS)
        await wait_all_tasks_blocked()
        assert queue_lengths == [queued_count - 10]
