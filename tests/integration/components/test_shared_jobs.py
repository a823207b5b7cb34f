"""Shared jobs on one simulated GPU: their memory, their usage and their ends."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from cluster.base.structs import replace
from esnode.control.priority_throttling import PriorityThrottler
from esnode.jobs.cluster.queries.listing import JobLister
from esnode.jobs.cluster.queries.listing_wire import JobListRequest, listed
from esnode.jobs.document import summarize
from esnode.jobs.inventory.gpu_contexts import GpuContexts
from esnode.jobs.inventory.gpu_memory import used_bytes
from esnode.jobs.inventory.workloads import list_workloads
from esnode.jobs.model.records import StopPurpose
from esnode.jobs.model.state import job_of, state_of
from esnode.model.job_states import Phase
from tests.support.builders.calls import decode_job_list, encode_job_list
from tests.support.harness.control.cooling_bench import MOVABLE, OWNER, CoolingBench
from tests.support.harness.views.web_pages import visible_text
from tests.unit.esnode.agent.api.routes.test_view import pages_of
from tests.unit.esnode.views.web.test_job_story import serving

GB = 10**9
SHARED = replace(MOVABLE, gpu_count=1, gpu_memory_bytes=6 * GB, is_gpu_shared=True)
PIDS = (os.getpid(), os.getppid())
"""Real processes, because the agent must be able to read their names."""


class BenchWithProcesses(CoolingBench):
    """Gives the agent the GPUs' processes too, and energy counters that rise at 600 W."""

    def snapshot(self):
        snapshot = super().snapshot()
        gpus = [
            replace(
                state,
                reading=self.driver.read(state.reading.identity),
                energy_joules_total=600.0 * snapshot.taken_at_seconds,
            )
            for state in snapshot.gpus
        ]
        return replace(snapshot, gpus=tuple(gpus))


async def start_two(bench, life, second_bytes):
    """Start two shared jobs on one GPU, of which the first uses 5 GB."""
    life.work.deps.adapter = bench.jobs  # this adapter does not change the GPU's load
    life.work.deps.other_work_on_gpus = GpuContexts(lambda: bench.driver).other_work
    jobs = [(await life.work.submit(SHARED, OWNER)).id for _ in PIDS]
    pids = dict(zip(jobs, PIDS, strict=True))
    look = bench.jobs.look
    bench.jobs.look = lambda job: replace(look(job), pids=(pids[job.id],), main_pid=pids[job.id])
    await bench.run_until(lambda: all(life.work.find(job).is_live for job in jobs), 10)
    (gpu,) = {gpu for job in jobs for gpu in life.work.find(job).gpus}
    sharers = tuple(zip(PIDS, (5 * GB, second_bytes), strict=True))
    bench.driver.set_load(gpu, 1.0, memory_bytes=5 * GB + second_bytes, sharers=sharers)
    return jobs


async def test_only_the_job_above_its_memory_is_stopped(tmp_path: Path, mock_clock: MockClock):
    bench = BenchWithProcesses(tmp_path, mock_clock)
    async with bench.life() as life:
        modest, greedy = await start_two(bench, life, 79 * GB)
        await bench.run(8)
        assert life.work.find(greedy).phase is Phase.RUNNING

        await bench.run_until(lambda: life.work.find(greedy).phase is Phase.ENDED, 60)

        ended = life.work.find(greedy)
        assert (
            "used 73.6 GiB of a shared GPU that was short of memory, but declared 6 GB"
            in ended.reason
        )
        assert "left running" not in ended.reason
        assert life.work.find(modest).phase is Phase.RUNNING
        assert job_of(state_of(ended)) == ended
        summary = summarize(life.work.view(greedy))
        assert summary["peak_gpu_memory_bytes"] == 79 * GB
        assert summary["mean_gpu_utilization_ratio"] is None
        (row,), _ = decode_job_list(encode_job_list([listed(life.work.view(greedy))], 0))
        assert (row.mean_gpu_percent, row.peak_gpu_mebibytes) == (None, round(79 * GB / 2**20))


async def test_a_job_above_its_memory_stays_while_the_gpu_has_enough(tmp_path, mock_clock):
    bench = BenchWithProcesses(tmp_path, mock_clock)
    async with bench.life() as life:
        jobs = await start_two(bench, life, 60 * GB)

        await bench.run(40)

        assert [life.work.find(job).phase for job in jobs] == [Phase.RUNNING] * 2


async def test_the_job_that_causes_a_shortage_is_stopped_and_not_the_largest(tmp_path, mock_clock):
    bench = BenchWithProcesses(tmp_path, mock_clock)
    async with bench.life() as life:
        growing, large = await start_two(bench, life, 60 * GB)
        await bench.run(10)
        (gpu,) = life.work.find(large).gpus
        sharers = tuple(zip(PIDS, (25 * GB + GB // 2, 60 * GB), strict=True))
        bench.driver.set_load(gpu, 1.0, memory_bytes=85 * GB + GB // 2, sharers=sharers)

        await bench.run_until(lambda: life.work.find(growing).phase is not Phase.RUNNING, 60)

        assert life.work.find(large).phase is Phase.RUNNING


async def test_page_gives_the_declared_and_the_used_memory(tmp_path: Path, mock_clock: MockClock):
    bench = BenchWithProcesses(tmp_path, mock_clock)
    async with bench.life() as life:
        modest, _ = await start_two(bench, life, 5 * GB)
        await bench.run(8)
        await life.work.stop(modest, StopPurpose.END, by="alice", reason="stopped")
        await bench.run_until(lambda: life.work.find(modest).phase is Phase.ENDED, 60)
        row = listed(life.work.view(modest))

    text = visible_text(await pages_of(serving(row)).html(f"job={modest}"))

    assert "Shared, with 5.6 GiB declared" in text
    assert "GPU memory 4.7 GiB" in text


async def test_shared_jobs_divide_the_energy(tmp_path: Path, mock_clock: MockClock):
    bench = BenchWithProcesses(tmp_path, mock_clock)
    async with bench.life() as life:
        jobs = await start_two(bench, life, 5 * GB)
        await bench.run(20)

        gpu = life.work.find(jobs[0]).gpus[0]
        (reading,) = [state.reading for state in life.work.snapshot.gpus if state.uuid == gpu]
        views = [life.work.view(job) for job in jobs]
        assert sum(view.power_watts for view in views) == pytest.approx(reading.power_average_watts)
        assert sum(view.run_energy_joules for view in views) == pytest.approx(20 * 600, rel=0.1)


async def test_listing_says_that_a_job_has_neighbours(tmp_path: Path, mock_clock: MockClock):
    bench = BenchWithProcesses(tmp_path, mock_clock)
    async with bench.life() as life:
        await start_two(bench, life, 5 * GB)
        await bench.run(5)

        lister = JobLister(work=life.work, peers=None, clock=trio.current_time)
        rows = lister.own_jobs(JobListRequest(is_all=False)).jobs

        assert [row.why for row in rows] == ["shares its GPU with 1 other job"] * 2


async def test_lower_cpu_weight_is_no_decision_about_the_job_that_gains(tmp_path: Path, mock_clock):
    bench = BenchWithProcesses(tmp_path, mock_clock)
    (tmp_path / "cpu.shares").write_text("1024")
    proposals = []

    async def authorize(proposal):
        proposals.append(proposal)

    executor = SimpleNamespace(restores={}, leases=SimpleNamespace(all=()), authorize=authorize)
    async with bench.life() as life:
        low = replace(MOVABLE, name="low", gpu_count=0, priority=1, is_preemptible=True)
        specs = (low, replace(low, name="high", priority=5))
        jobs = [(await life.work.submit(spec, OWNER)).id for spec in specs]
        await bench.run_until(lambda: all(life.work.find(job).is_live for job in jobs), 10)
        life.work.adapter.groups_of = lambda job: [tmp_path]

        await PriorityThrottler(executor, life.work, share_power=lambda weights: None).reconcile()

    assert [(one.target, one.about) for one in proposals] == [(f"job {jobs[0]}", ("low",))]


async def test_another_shared_job_is_no_escaped_process(tmp_path: Path, mock_clock: MockClock):
    bench = BenchWithProcesses(tmp_path, mock_clock)
    contexts = GpuContexts(lambda: bench.driver)
    bench.driver.set_load(bench.gpus[0], 1.0, sharers=((11, GB), (12, GB)))

    assert await contexts.other_work(bench.gpus, [11, 12]) == ""
    assert "(pid 12) still uses GPU 0" in await contexts.other_work(bench.gpus, [11])


async def test_a_process_beyond_the_listed_ones_keeps_its_job(
    tmp_path: Path, mock_clock: MockClock
):
    bench = BenchWithProcesses(tmp_path, mock_clock)
    async with bench.life() as life:
        jobs = await start_two(bench, life, 4 * GB)
        await bench.run(5)
        snapshot = life.work.snapshot
        state = next(state for state in snapshot.gpus if state.reading.processes)
        first, second = state.reading.processes
        reading = replace(
            state.reading,
            processes=(first,),
            unlisted_process_count=1,
            unlisted_processes=(second,),
        )
        snapshot = replace(snapshot, gpus=(replace(state, reading=reading),))

        workloads = list_workloads(
            snapshot, life.work.live_jobs(), job_of_pid=dict(zip(PIDS, jobs, strict=True))
        )

        assert sorted(used_bytes(workload, reading) for workload in workloads) == [4 * GB, 5 * GB]


async def test_small_jobs_cannot_keep_a_gpu_from_an_earlier_job(
    tmp_path: Path, mock_clock: MockClock
):
    bench = CoolingBench(tmp_path, mock_clock, spec="h100x1")
    async with bench.life() as life:

        async def submit(spec):
            job = await life.work.submit(spec, OWNER)
            await bench.run(3)
            return job.id

        first = await submit(SHARED)
        whole = await submit(replace(SHARED, is_gpu_shared=False))
        later = await submit(SHARED)
        assert "a job ahead in the queue waits" in life.work.view(later).waits[0]

        await life.work.stop(first, StopPurpose.CANCEL, by="alice", reason="enough")

        await bench.run_until(lambda: life.work.find(whole).is_live, 30)
        assert life.work.find(later).phase is Phase.QUEUED


async def test_an_urgent_shared_job_preempts_one_job_of_a_full_gpu(
    tmp_path: Path, mock_clock: MockClock
):
    bench = CoolingBench(tmp_path, mock_clock, spec="h100x1")
    async with bench.life() as life:
        spec = replace(SHARED, gpu_memory_bytes=25 * GB, is_preemptible=True)
        jobs = [(await life.work.submit(spec, OWNER)).id for _ in range(3)]
        await bench.run_until(lambda: len(life.work.live_jobs()) == 3, 10)

        urgent = await life.work.submit(replace(spec, priority=8), OWNER)

        await bench.run_until(lambda: life.work.find(urgent.id).is_live, 60)
        await bench.run(10)
        assert [life.work.find(job).phase for job in jobs].count(Phase.QUEUED) == 1
