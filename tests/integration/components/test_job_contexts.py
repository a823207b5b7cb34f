"""A job does not count as ended while the driver still lists one of its processes on a GPU."""

import os
import threading
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from esnode.jobs.inventory.gpu_contexts import GpuContexts
from esnode.jobs.model.records import StopPurpose
from esnode.model.job_states import Phase
from tests.support.harness.control.cooling_bench import MOVABLE, OWNER, CoolingBench

PID = 4242


async def test_driver_reports_which_gpu_still_lists_a_process(tmp_path: Path):
    bench = CoolingBench(tmp_path, MockClock())
    contexts = GpuContexts(lambda: bench.driver)
    bench.driver.set_load(bench.gpus[1], 1.0, owner_pid=PID)

    assert await contexts.why_left(bench.gpus, [PID, 7]) == (
        "GPU 1 still lists pid 4242, which has ended: if that lasts, reset the GPU"
    )
    assert await contexts.why_left(bench.gpus[:1], [PID]) == ""
    assert await contexts.why_left(bench.gpus, [7]) == ""
    assert await contexts.why_left(bench.gpus, []) == ""


async def test_hung_driver_check_is_inconclusive_and_holds_one_thread(mock_clock: MockClock):
    hangs, began = threading.Event(), []

    def make():
        began.append(None)
        hangs.wait(20)
        raise AssertionError("not reached in time")

    contexts, lines = GpuContexts(make), []

    async def ask():
        lines.append(await contexts.why_left(["GPU-1"], [PID]))

    try:
        for _ in range(3):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(ask)
                await wait_all_tasks_blocked()
                while not began:
                    await trio.lowlevel.checkpoint()
                mock_clock.jump(5.1)
    finally:
        hangs.set()

    assert lines == ["the GPU driver has not answered for 5 s"] * 3
    assert len(began) == 1


async def test_job_is_not_ended_until_its_gpu_contexts_close(tmp_path: Path, mock_clock: MockClock):
    bench = CoolingBench(tmp_path, mock_clock)
    listed = {PID}
    asked = []

    async def why_left(gpus, pids):
        asked.append((tuple(gpus), tuple(pids)))
        await trio.lowlevel.checkpoint()
        return f"GPU 0 still lists pid {PID}" if listed & set(pids) else ""

    async with bench.life() as life:
        life.work.deps.why_left_on_gpus = why_left
        job = await bench.submit()
        gpus = life.work.find(job).gpus
        await life.work.stop(job, StopPurpose.CANCEL, by="alice", reason="enough")
        await bench.run(10)

        assert life.work.find(job).phase is Phase.STOPPING
        assert (
            life.work.view(job).error
            == "the job has not released its GPUs: GPU 0 still lists pid 4242"
        )
        assert set(asked) == {(gpus, (PID,))}

        listed.clear()
        await bench.run_until(lambda: life.work.find(job).phase is Phase.ENDED, 10)


@pytest.mark.parametrize("purpose", [StopPurpose.REQUEUE, StopPurpose.CANCEL])
async def test_escaped_work_is_named_and_keeps_the_job_from_running_again(
    tmp_path: Path, mock_clock: MockClock, purpose
):
    bench = CoolingBench(tmp_path, mock_clock)
    async with bench.life() as life:
        life.work.deps.adapter = bench.jobs  # this adapter does not change the GPU's load
        life.work.deps.other_work_on_gpus = GpuContexts(lambda: bench.driver).other_work
        job = await bench.submit()
        (gpu,) = life.work.find(job).gpus
        bench.driver.set_load(gpu, 1.0, owner_pid=os.getpid())
        named = f"(pid {os.getpid()}) still uses GPU"

        await life.work.stop(job, purpose, by="alice", reason="enough")

        if purpose is StopPurpose.CANCEL:
            await bench.run_until(lambda: life.work.find(job).phase is Phase.ENDED, 30)
            assert named in life.work.find(job).reason
            return
        await bench.run_until(lambda: named in life.work.view(job).error, 30)
        await bench.run(60)
        assert (life.work.find(job).phase, len(bench.jobs.starts)) == (Phase.STOPPING, 1)
        bench.driver.set_load(gpu, 0.0)
        await bench.run_until(lambda: len(bench.jobs.starts) == 2, 60)


async def test_unsaved_time_counts_unless_the_job_is_known_to_save(
    tmp_path: Path, mock_clock: MockClock
):
    bench = CoolingBench(tmp_path, mock_clock)
    async with bench.life() as life:
        job = await bench.submit()
        await bench.run(20)
        assert life.work.unsaved_seconds(life.work.find(job)) == 0

        look = bench.jobs.look
        bench.jobs.look = lambda job: replace(look(job), saves_on_request=False)
        await bench.run(10)

        assert life.work.unsaved_seconds(life.work.find(job)) >= 30


async def test_request_during_journal_load_is_accepted(tmp_path: Path, mock_clock: MockClock):
    bench = CoolingBench(tmp_path, mock_clock)
    work = bench._make().work
    taken = []

    async def submit():
        taken.append(await work.submit(MOVABLE, OWNER))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(submit)
        await wait_all_tasks_blocked()
        nursery.start_soon(work.run)
        while not taken:
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()

    assert taken[0].name == "movable"
