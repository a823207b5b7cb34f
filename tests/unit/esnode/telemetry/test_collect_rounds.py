"""Each collector runs at fixed times, which do not drift however long a read takes."""

import pytest
import trio
from trio.testing import MockClock

from cluster.base.structs import replace
from esnode.telemetry.scheduler import CollectionPlan, CollectorScheduler
from esnode.telemetry.worker import Call, InlineWorkerPool
from tests.support.fakes.sources import Fan, Single, collect_for, plan_of, virtual


async def test_each_source_is_read_at_its_own_interval(autojump_clock: MockClock) -> None:
    fast, slow = Single("cpu"), Single("memory")
    collection = virtual()

    await collect_for(collection, plan_of(fast, slow, intervals={"memory": 10.0}), 19.9)

    assert fast.reads == pytest.approx([0.0, 5.0, 10.0, 15.0])
    assert slow.reads == pytest.approx([0.0, 10.0])
    reading = collection.reading()
    assert reading.cpu is not None
    assert reading.cpu.stale_after_seconds == 17.0
    assert reading.disabled == ("app",)


@pytest.mark.parametrize("interval", [0.1, 0.3, 0.7, 1.0])
async def test_reads_happen_once_at_each_fixed_time(
    autojump_clock: MockClock, interval: float
) -> None:
    await trio.sleep(1234.567)
    start = trio.current_time()
    source = Single("cpu")

    await collect_for(virtual(), plan_of(source, interval=interval), interval * 20.5)

    assert [at - start for at in source.reads] == pytest.approx(
        [interval * turn for turn in range(21)]
    )


async def test_missed_read_is_skipped(autojump_clock: MockClock) -> None:
    class LateOnce(InlineWorkerPool):
        is_late = True

        async def run(self, calls) -> None:  # type: ignore[no-untyped-def]
            await super().run(calls)
            if self.is_late:
                self.is_late = False
                await trio.sleep(2.5)

    source = Single("cpu")
    collection = CollectorScheduler(clock=trio.current_time, crew=LateOnce())

    await collect_for(collection, plan_of(source, interval=1.0), 5.5)

    # The read that was due at 1 s is late, and the following ones are on time again.
    assert source.reads == pytest.approx([0.0, 2.5, 3.0, 4.0, 5.0])


async def test_a_target_that_is_found_late_is_read_at_once_and_then_with_the_others(
    autojump_clock: MockClock,
) -> None:
    reads: list[float] = []
    fan = Fan("filesystem", {})

    async def mount() -> None:
        await trio.sleep(3.2)  # found at the next listing, at second 5
        fan.targets["/new"] = lambda: reads.append(trio.current_time())

    source = Single("cpu")
    plan = plan_of(source, fan, intervals={"cpu": 4.0, "filesystem": 4.0})
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mount)
        await collect_for(virtual(), plan, 20.5)

    assert source.reads == pytest.approx([0.0, 4.0, 8.0, 12.0, 16.0, 20.0])
    assert reads == pytest.approx([5.0, 8.0, 12.0, 16.0, 20.0])


async def test_rounds_run_just_before_each_tick(
    autojump_clock: MockClock,
) -> None:
    await trio.sleep(0.3)
    source = Single("cpu")
    collection = CollectorScheduler(
        clock=trio.current_time, crew=InlineWorkerPool(), before_beat_seconds=0.1
    )

    await collect_for(collection, plan_of(source, interval=1.0), 3.0)

    assert source.reads == pytest.approx([0.3, 0.9, 1.9, 2.9])


async def test_slow_source_gets_its_own_thread_until_it_is_fast_again(
    autojump_clock: MockClock,
) -> None:
    alone: list[float] = []
    takes_seconds = 0.0

    class Watched(InlineWorkerPool):
        def start(self, call: Call) -> None:
            alone.append(trio.current_time())
            super().start(call)

    clock_skew = [0.0]

    def answer() -> object:
        clock_skew[0] += takes_seconds
        return "value"

    collection = CollectorScheduler(
        clock=lambda: trio.current_time() + clock_skew[0], crew=Watched()
    )
    plan = plan_of(Single("ipmi", answer), interval=1.0)
    slow = CollectionPlan(collectors=tuple(replace(one, is_slow=True) for one in plan.collectors))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(collect_for, collection, slow, 5.5)
        await trio.sleep(2.5)
        takes_seconds = 0.01
    assert alone == pytest.approx([0.0, 4.0, 5.0], abs=0.05)
