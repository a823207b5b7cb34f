"""At a shutdown, the agent records on disk that it is stopping its jobs, and lets them save.

It waits no longer than the stop timeout of the shipped systemd units.
"""

import random
import re
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from cluster.base.durable import StorageError
from cluster.base.structs import replace
from esnode.jobs.inventory.metering import JobMeter
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import StopPurpose
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.model.stored_spec import encode_stored_spec
from esnode.jobs.placement.decisions import SchedulingResult
from esnode.power.gate import PowerGate
from tests.support.builders.job_records import JOB, NOW, starting, submitted
from tests.support.builders.workload_dependencies import dependencies_without_agent
from tests.support.fakes.memory_jobs import MemoryJobs, Run
from tests.support.harness.agent.agents import REPOSITORY

SPEC = spec_of(
    {"name": "train", "command": ["true"], "checkpoint": {"class": "app"}, "stop": {"grace": "1h"}}
)


@pytest.fixture(autouse=True)
def no_threads(monkeypatch):
    async def run_sync(function, *arguments, **_):
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)


async def restarted_manager(folder, adapter):
    """Return a restarted workload manager, which has yet to adopt a job that is still running."""
    journal = JobJournal(folder, lambda: NOW)
    journal.load()
    start = starting()
    await journal.add(replace(submitted(), spec=encode_stored_spec(SPEC)), start)
    adapter.runs[JOB] = Run(gpus=start.gpus, attempt=1)
    scheduler = SimpleNamespace(
        standing_of=lambda *_: None, decide=lambda *_: SchedulingResult(), freed=lambda *_: None
    )
    return WorkloadManager(
        dependencies_without_agent(
            journal=journal,
            adapter=adapter,
            scheduler=scheduler,
            gate=PowerGate(reason=""),
            room_rules=None,
            meter=JobMeter(),
            drain=None,
            unix_clock=lambda: NOW,
            rng=random.Random(1),
            read_boot_id=lambda: start.boot_id,
        )
    )


@asynccontextmanager
async def running_job(folder, adapter):
    work = await restarted_manager(folder, adapter)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work.run)
        await work.started.wait()
        await trio.sleep(1)
        yield work
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("is_stopping", [False, True])
async def test_job_that_never_saves_or_stops_leaves_the_units_time(
    tmp_path, autojump_clock, is_stopping
):
    adapter, signalled = MemoryJobs(saves=False), []
    adapter.stop = lambda job: signalled.append(trio.current_time())
    async with running_job(tmp_path, adapter) as work:
        if is_stopping:
            await work.stop(JOB, StopPurpose.END, by="alice", reason="enough")
        await trio.sleep(5)
        began = trio.current_time()
        await work.shut_down()
        ended = trio.current_time()

    assert began + 60 < signalled[0] < ended - 10
    for name in ("esnode.service", "esnode-shutdown.service"):
        unit = (REPOSITORY / "deploy/systemd" / name).read_text()
        assert ended - began + 10 < int(re.findall(r"TimeoutStopSec=(\d+)s", unit)[0])
    journal = JobJournal(tmp_path, lambda: NOW)
    journal.load()
    stop = journal.table.get(JOB).stop
    assert stop.purpose is (StopPurpose.END if is_stopping else StopPurpose.REQUEUE)
    assert stop.shutdown_monotonic_seconds is not None


async def test_job_saves_at_a_shutdown_although_the_disk_is_full(
    tmp_path, autojump_clock, monkeypatch
):
    def fail(records):
        raise StorageError("No space left on device")

    adapter = MemoryJobs()
    async with running_job(tmp_path, adapter) as work:
        monkeypatch.setattr(work.deps.journal._file, "append", fail)
        await work.shut_down()

    assert (adapter.runs[JOB].saves_count, adapter.runs[JOB].end) == (1, "stopped")


async def test_job_that_is_adopted_during_a_shutdown_saves_and_is_requeued(
    tmp_path, autojump_clock
):
    adapter = MemoryJobs()
    work = await restarted_manager(tmp_path, adapter)

    async def start_late():
        await trio.sleep(1)
        await work.run()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(start_late)
        await work.shut_down()
        nursery.cancel_scope.cancel()

    assert adapter.runs[JOB].saves_count == 1
    assert work.find(JOB).phase == "queued"
