"""The collector scheduler: a hung source delays no other, and targets can come and go."""

import time

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from esnode.base.clock import monotonic_seconds
from esnode.model.readings.sample import SourceStatus
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.scheduler import CollectionPlan, CollectorScheduler
from esnode.telemetry.worker import WorkerPool
from tests.support.fakes.sources import Fan, Hang, Single, collect_for, plan_of, virtual
from tests.support.harness.cluster.hosts import until


def real() -> CollectorScheduler:
    return CollectorScheduler(clock=monotonic_seconds, crew=WorkerPool(patience_seconds=0.01))


def statuses(collection: CollectorScheduler) -> dict[str, SourceStatus]:
    return {status.name: status for status in collection.reading().sources}


def is_in(collection: CollectorScheduler, name: str, state: str) -> bool:
    return any(s.name == name and s.state == state for s in collection.reading().sources)


async def test_a_failing_source_does_not_touch_the_others(autojump_clock: MockClock) -> None:
    def fail() -> object:
        raise CollectFailed("broken")

    def bug() -> object:
        raise KeyError("oops")

    collection = virtual()

    await collect_for(
        collection, plan_of(Single("cpu", fail), Single("memory", bug), Single("disk")), 11.0
    )

    assert {name: status.state for name, status in statuses(collection).items()} == {
        "cpu": "failed",
        "memory": "failed",
        "disk": "ok",
    }
    assert statuses(collection)["cpu"].errors_total == 3


async def test_targets_are_read_one_by_one_and_follow_the_discovery(
    autojump_clock: MockClock,
) -> None:
    fan = Fan("filesystem", {"/": lambda: "root", "/data": lambda: "data"})
    collection = virtual()
    seen: list[set[str]] = []

    async def change() -> None:
        await trio.sleep(1.0)
        seen.append(set(collection.reading().filesystems))
        fan.targets["/new"] = lambda: "new"
        del fan.targets["/data"]
        await trio.sleep(5.0)
        seen.append(set(collection.reading().filesystems))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(change)
        await collect_for(collection, plan_of(fan), 7.0)

    assert seen == [{"/", "/data"}, {"/", "/new"}]
    assert set(statuses(collection)) == {"filesystem", "filesystem:/", "filesystem:/new"}


async def test_discovery_is_infrequent_until_a_target_fails(
    autojump_clock: MockClock,
) -> None:
    looks: list[float] = []
    fan = Fan("gpu", {"one": lambda: "fine", "two": lambda: "fine"})
    fan.look = lambda: looks.append(trio.current_time())

    async def take_away() -> None:
        await trio.sleep(6.5)

        def fail() -> object:
            raise CollectFailed("gone")

        fan.targets["two"] = fail
        await trio.sleep(2.0)
        del fan.targets["two"]

    async with trio.open_nursery() as nursery:
        nursery.start_soon(take_away)
        await collect_for(virtual(), plan_of(fan, interval=1.0), 13.5)

    # The target fails at 7, 8 and 9 s. The discovery at 9 s omits it, which ends the retries.
    assert looks == pytest.approx([0.0, 5.0, 7.0, 8.0, 9.0])


async def test_targets_that_are_known_are_read_while_the_list_cannot_be_had(
    autojump_clock: MockClock,
) -> None:
    fan = Fan("filesystem", {"/": lambda: "root"})
    collection = virtual()

    async def break_it() -> None:
        await trio.sleep(1.0)

        def fail() -> None:
            raise CollectFailed("no mountinfo")

        fan.look = fail

    async with trio.open_nursery() as nursery:
        nursery.start_soon(break_it)
        await collect_for(collection, plan_of(fan), 11.0)

    assert statuses(collection)["filesystem"].state == "failed"
    assert statuses(collection)["filesystem:/"].state == "ok"
    assert fan.reads == ["/", "/", "/"]


async def test_failing_target_omits_only_itself(autojump_clock: MockClock) -> None:
    def lost() -> object:
        raise CollectFailed("GPU is lost")

    fan = Fan("gpu", {"GPU-a": lost, "GPU-b": lambda: "fine"})
    collection = virtual()

    await collect_for(collection, plan_of(fan), 1.0)

    assert set(collection.reading().gpus) == {"GPU-b"}
    assert statuses(collection)["gpu:GPU-a"].reason == "GPU is lost"


async def test_a_new_plan_shows_its_own_collectors_and_keeps_the_targets_of_those_that_stay(
    autojump_clock: MockClock,
) -> None:
    fan = Fan("gpu", {"GPU-a": lambda: "fine", "GPU-b": lambda: "fine"})
    collection = virtual()
    await collect_for(collection, plan_of(fan, Single("cpu")), 1.0)

    del fan.targets["GPU-a"]
    collection._adopt_plan(plan_of(Single("memory"), fan))
    at_once = set(statuses(collection))
    await collect_for(collection, plan_of(Single("memory"), fan), 6.0)

    assert at_once == {"memory", "gpu", "gpu:GPU-a", "gpu:GPU-b"}
    assert set(statuses(collection)) == {"memory", "gpu", "gpu:GPU-b"}
    assert fan.reads.count("GPU-b") == 3
    assert collection.reading().cpu is None


async def test_readings_survive_a_plan_change(
    autojump_clock: MockClock,
) -> None:
    collection = virtual()
    await collect_for(collection, plan_of(Single("cpu")), 1.0)

    collection._adopt_plan(plan_of(Single("cpu")))

    assert collection.reading().cpu is not None


async def test_the_targets_of_a_collector_that_is_turned_off_are_gone(
    autojump_clock: MockClock,
) -> None:
    collection = virtual()
    await collect_for(collection, plan_of(Fan("gpu", {"GPU-a": lambda: "fine"})), 1.0)

    await collect_for(collection, plan_of(Single("cpu")), 1.0)

    assert set(statuses(collection)) == {"cpu"}
    assert collection.reading().gpus == {}


async def test_a_plan_without_collectors_waits_for_the_next(autojump_clock: MockClock) -> None:
    collection = virtual()

    await collect_for(collection, CollectionPlan(disabled=("cpu",)), 60.0)

    assert collection.reading().disabled == ("cpu",)


async def test_stateful_collector_is_closed_at_shutdown(
    autojump_clock: MockClock,
) -> None:
    class Keeper(Single):
        is_closed = False

        def close(self) -> None:
            self.is_closed = True

    keeper = Keeper("cpu")

    await collect_for(virtual(), plan_of(keeper), 1.0)

    assert keeper.is_closed


async def test_a_source_that_hangs_in_its_thread_leaves_the_others_on_time() -> None:
    collection = real()
    other = Single("memory")
    with Hang() as hang:
        async with trio.open_nursery() as nursery:
            plan = plan_of(Single("cpu", hang), other, interval=0.1, deadline=0.05)
            nursery.start_soon(collection.run, plan)
            await until(lambda: len(other.reads) >= 5)
            cpu = statuses(collection)["cpu"]
            nursery.cancel_scope.cancel()

        assert (cpu.state, cpu.stalls_total, hang.calls) == ("stalled", 1, 1)
        assert statuses(collection)["memory"].stalls_total == 0


async def test_one_target_that_hangs_delays_no_other_and_not_the_discovery() -> None:
    collection = real()
    with Hang() as hang:
        fan = Fan("filesystem", {"/dead": hang, "/": lambda: "root"})
        async with trio.open_nursery() as nursery:
            nursery.start_soon(collection.run, plan_of(fan, interval=0.1, deadline=0.05))
            await until(lambda: fan.reads.count("/") >= 4)
            fan.targets["/new"] = lambda: "new"
            await until(lambda: "/new" in collection.reading().filesystems)
            states = {name: status.state for name, status in statuses(collection).items()}
            nursery.cancel_scope.cancel()

        assert states["filesystem:/dead"] == "stalled"
        assert states["filesystem:/"] == states["filesystem"] == "ok"
        assert hang.calls == 1


async def test_hung_target_is_not_called_again_after_replan_or_rediscovery(monkeypatch) -> None:
    monkeypatch.setattr("esnode.telemetry.scheduler.LISTING_SECONDS", 0.2)
    collection = real()
    with Hang() as hang:
        fan = Fan("filesystem", {"/dead": hang, "/": lambda: "root"})
        plan = plan_of(fan, interval=0.1, deadline=0.05)
        for _ in range(3):
            fan.reads.clear()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(collection.run, plan)
                await until(lambda: fan.reads.count("/") >= 2)
                del fan.targets["/dead"]
                await until(lambda: "filesystem:/dead" not in statuses(collection))
                fan.targets["/dead"] = hang
                await until(lambda: "filesystem:/dead" in statuses(collection))
                nursery.cancel_scope.cancel()

        assert (hang.calls, hang.running) == (1, 1)


async def test_a_hung_source_is_counted_once_across_a_change_of_plan() -> None:
    collection = real()
    with Hang() as hang:
        plan = plan_of(Single("cpu", hang), interval=0.1, deadline=0.05)
        for _ in range(3):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(collection.run, plan)
                await until(lambda: is_in(collection, "cpu", "stalled"))
                await trio.sleep(0.15)
                nursery.cancel_scope.cancel()

        assert (statuses(collection)["cpu"].stalls_total, hang.calls) == (1, 1)


async def test_finished_discovery_is_never_shown_without_its_targets(monkeypatch):
    monkeypatch.setattr("esnode.telemetry.scheduler.DISCOVERY_POLL_SECONDS", 600)
    collection, fan = real(), Fan("gpu", {"one": lambda: "fine"})
    async with trio.open_nursery() as nursery:
        with Hang() as fan.look:
            nursery.start_soon(collection.run, plan_of(fan, interval=600, deadline=600))
            await until(lambda: fan.look.calls == 1)
            await trio.sleep(0.2)  # the round stops waiting for the discovery
        await until(lambda: is_in(collection, "gpu", "ok"))
        sources = set(statuses(collection))
        nursery.cancel_scope.cancel()

    assert sources == {"gpu", "gpu:one"}


async def test_late_discovery_result_is_still_applied() -> None:
    collection = real()
    with Hang() as hang:
        fan = Fan("gpu", {"GPU-a": lambda: "fine"}, look=hang)
        async with trio.open_nursery() as nursery:
            # The next round is a minute away, but the discovered targets are read at once.
            nursery.start_soon(collection.run, plan_of(fan, interval=60.0, deadline=0.05))
            await until(lambda: is_in(collection, "gpu", "stalled"))
            hang.release()
            await until(lambda: "GPU-a" in collection.reading().gpus)
            nursery.cancel_scope.cancel()

    assert statuses(collection)["gpu"].stalls_total == 1


async def test_first_round_completes_only_after_discovered_targets_answer() -> None:
    collection = real()
    with Hang() as hang:
        fan = Fan("gpu", {"GPU-a": lambda: "fine"}, look=hang)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(collection.run, plan_of(fan, interval=60.0))
            await until(lambda: hang.running)
            assert not collection.has_answered()
            hang.release()
            ends = time.perf_counter() + 5
            while not is_in(collection, "gpu", "ok") and time.perf_counter() < ends:
                time.sleep(0.001)  # noqa: ASYNC251  # nobody may follow what was found meanwhile
            assert not collection.has_answered()
            await until(collection.has_answered)
            assert "GPU-a" in collection.reading().gpus
            nursery.cancel_scope.cancel()


async def test_known_targets_are_read_though_the_list_hangs_across_a_change_of_plan() -> None:
    collection = real()
    fan = Fan("gpu", {"GPU-a": lambda: "fine"})
    plan = plan_of(fan, interval=0.1, deadline=0.05)
    with Hang() as hang:
        for look in (lambda: None, hang):
            fan.look = look
            fan.reads.clear()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(collection.run, plan)
                await until(lambda: len(fan.reads) >= 3)
                nursery.cancel_scope.cancel()

        assert statuses(collection)["gpu"].state == "stalled"
        assert statuses(collection)["gpu:GPU-a"].state == "ok"


async def test_hung_source_recovers_automatically() -> None:
    collection = real()
    with Hang("late") as hang:
        async with trio.open_nursery() as nursery:
            plan = plan_of(Single("cpu", hang), interval=0.1, deadline=0.05)
            nursery.start_soon(collection.run, plan)
            await until(lambda: is_in(collection, "cpu", "stalled"))
            hang.release()
            await until(lambda: is_in(collection, "cpu", "ok"))
            nursery.cancel_scope.cancel()

    assert collection.reading().cpu is not None
    assert statuses(collection)["cpu"].stalls_total == 1
