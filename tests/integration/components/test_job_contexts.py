"""A job has not gone while the driver still lists a process of it on its GPUs."""

import threading
from pathlib import Path

import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from esnode.workloads.gpu_contexts import GpuContexts
from esnode.workloads.job import Phase
from esnode.workloads.records import StopPurpose
from tests.support.harness.cooling_bench import MOVABLE, OWNER, CoolingBench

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
            life.work.view(job).trouble
            == "the job has not released its GPUs: GPU 0 still lists pid 4242"
        )
        assert set(asked) == {(gpus, (PID,))}

        listed.clear()
        await bench.run_until(lambda: life.work.find(job).phase is Phase.ENDED, 10)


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
