"""The search for a better node for a queued job."""

import random
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from cluster.base.ids import NodeId
from cluster.status.model import NodeState
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queue import cluster_scheduler
from esnode.jobs.cluster.queue.cluster_scheduler import ClusterScheduler, brief_reason
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.migration.machine_wire import encode_machine
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.state import JobTable
from esnode.jobs.placement.rules.filters import BusyGpus
from esnode.jobs.placement.rules.machine import NodeCapacity
from tests.support.builders.job_records import JOB, NOW, OTHER, SPEC, declined, submitted
from tests.support.builders.placing_places import gpus, machine, running, with_jobs
from tests.support.harness.cluster.hosts import until


async def test_unknown_job_gets_no_placement_search() -> None:
    """An operator asks where a job could run, but this node has refused to take that job over.

    The search then returns no nodes, and does not fail.
    """
    unused: Any = None
    peers: Any = SimpleNamespace(own=object)
    scheduler = ClusterScheduler(
        work=unused,
        local_scheduler=unused,
        peers=peers,
        outbound=unused,
        clock=lambda: 0.0,
        unix_clock=lambda: 0.0,
        rng=random.Random(1),
        why_closed=lambda: "",
    )
    job = JobTable([declined()]).get(JOB)
    assert job is not None

    assert await scheduler.rank_nodes(job) == []


@dataclass
class Bench:
    """A node with a queued job, and a peer that it can ask for capacity."""

    spec: JobSpec
    there: NodeCapacity
    here: NodeCapacity
    now: float = NOW + 60.0
    free_count: int = 0
    asked_count: int = 0
    is_silent: bool = False
    is_ready: bool = True
    more: tuple[NodeCapacity, ...] = ()
    """The capacities of further peers."""
    is_refused_there: bool = False
    """If set, the peer refuses each migration.

    Otherwise, each migration fails before the peer is asked.
    """
    sent: list[bool] = field(default_factory=list)
    """For each migration that began, whether it asked the peer to preempt jobs."""
    sent_to: list[int] = field(default_factory=list)
    """The destination of each migration, as the first byte of its node ID."""
    avoided: dict[int, str] = field(default_factory=dict)
    """The reason for not asking a peer, by the first byte of its node ID."""

    async def begin(
        self, _: object, to: NodeId, *, is_room_wanted: bool = False, **__: object
    ) -> Any:
        self.sent.append(is_room_wanted)
        self.sent_to.append(to[0])
        if not self.is_refused_there:
            raise JobRefused("only tried")
        reserved = trio.Event()
        reserved.set()
        return SimpleNamespace(reserved=reserved, departure=SimpleNamespace(is_over=True))

    async def ask(self, node_id: NodeId, *_: object) -> bytes:
        self.asked_count += 1
        if self.is_silent:
            raise PeerRequestFailed("it does not answer")
        return encode_machine((self.there, *self.more)[node_id[0] - 2])

    def others(self) -> tuple[PeerNode, ...]:
        state = NodeState(agent_version="1", gpu_count=8, gpu_busy_count=8 - self.free_count)
        return tuple(
            PeerNode(node_id=NodeId(bytes([number]) * 16), name=name, rack="r1", state=state)
            for number, name in enumerate(("other", "third", "fourth")[: 1 + len(self.more)], 2)
        )

    def scheduler(self) -> ClusterScheduler:
        own = PeerNode(node_id=NodeId(b"\x01" * 16), name="own", rack="r1")
        begun = trio.Event()
        begun.set()
        job_table = JobTable([submitted(spec=self.spec)])
        work: Any = SimpleNamespace(
            job_table=job_table, snapshot=object(), error="", started=begun, waits={}
        )
        work.wake = lambda: None
        peers: Any = SimpleNamespace(
            own=lambda: own,
            others=self.others,
            has_others=lambda: True,
            why_not_now=lambda: "",
            ask=self.ask,
        )
        local_scheduler: Any = SimpleNamespace(
            machine_with_yields=lambda *_: self.here, busy_reasons={}
        )
        outbound: Any = SimpleNamespace(
            refusal_reason=lambda job: "",
            why_avoided=lambda job, node: self.avoided.get(node[0], ""),
            begin=self.begin,
            is_ready=self.is_ready,
        )
        return ClusterScheduler(
            work=work,
            local_scheduler=local_scheduler,
            peers=peers,
            outbound=outbound,
            clock=lambda: self.now,
            unix_clock=lambda: self.now,
            rng=random.Random(1),
            why_closed=lambda: "",
        )


PATIENT = replace(SPEC, gpu_count=1, load="compute", patience_seconds=600.0)
SLOW = machine((b"\x01" * 16).hex(), gpus(model="NVIDIA L40S"))
FAST = machine("n2", gpus(model="NVIDIA B200"))


@pytest.mark.parametrize(
    "there",
    [
        pytest.param(with_jobs(FAST, running("a", *range(8))), id="they are busy"),
        pytest.param(FAST, id="they are free, and another job gets them"),
    ],
)
async def test_waiting_job_gets_a_speed_estimate_for_other_nodes(
    there: NodeCapacity,
) -> None:
    bench = Bench(spec=PATIENT, there=there, here=SLOW)
    scheduler = bench.scheduler()
    assert "checking other nodes" in scheduler.why_held_back()[JOB]  # before the first search
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scheduler.run)
        await until(lambda: not scheduler.why_held_back())
        pace = scheduler.pace_elsewhere(JOB)
        assert (pace.work > 0.0, pace.name) == (True, "other")

        bench.is_silent = True  # for a moment
        bench.now += 30.0
        asked_count = bench.asked_count
        scheduler.wake()
        await until(lambda: bench.asked_count > asked_count)
        await trio.testing.wait_all_tasks_blocked()
        assert scheduler.pace_elsewhere(JOB) == pace
        nursery.cancel_scope.cancel()


async def test_job_goes_to_the_next_node_if_the_best_keeps_refusing_it() -> None:
    third = machine("n3", gpus(model="NVIDIA H100"))
    full = with_jobs(SLOW, running("a", *range(8)))
    bench = Bench(spec=replace(SPEC, gpu_count=1), there=FAST, here=full, more=(third,))
    bench.free_count = 8
    bench.avoided = {2: "refused the job 5 times"}
    scheduler = bench.scheduler()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scheduler.run)
        await until(lambda: bench.sent_to)
        nursery.cancel_scope.cancel()

    assert bench.sent_to == [3]
    assert "refused the job 5 times" in [one.reason for one in scheduler.looked_for(JOB).options]


async def test_waiting_job_is_not_held_long_by_silent_nodes() -> None:
    bench = Bench(spec=PATIENT, there=FAST, here=SLOW)
    scheduler = bench.scheduler()
    assert JOB in scheduler.why_held_back()

    bench.now += 15.0

    assert not scheduler.why_held_back()


async def test_waiting_job_is_held_until_its_first_search() -> None:
    """A job that may wait for faster GPUs does not start locally before the other nodes have been
    asked.

    After a reboot, that takes longer, because the node must first confirm that it still owns its
    jobs.
    """
    bench = Bench(spec=PATIENT, there=FAST, here=SLOW, is_ready=False)
    scheduler = bench.scheduler()
    bench.now += 120.0
    assert JOB in scheduler.why_held_back()

    scheduler.outbound.is_ready = True  # type: ignore[misc]

    assert JOB in scheduler.why_held_back()
    bench.now += 15.0
    assert not scheduler.why_held_back()


async def test_waiting_job_is_held_while_a_restarted_node_rejoins():
    bench = Bench(spec=PATIENT, there=FAST, here=SLOW)
    scheduler = bench.scheduler()
    scheduler.peers.own = lambda: None
    scheduler.outbound.refusal_reason = lambda job: "the job's node is not in a cluster"

    assert JOB in scheduler.why_held_back()
    bench.now += 15.0
    assert not scheduler.why_held_back()


async def test_refused_preemption_falls_through_to_other_nodes() -> None:
    full = with_jobs(machine("n2"), running("a", *range(8)))
    there, third, fourth = (
        replace(full, gpus=tuple(replace(gpu, yields_above=above) for gpu in full.gpus))
        for above in (0, 1, 2)
    )
    bench = Bench(
        spec=replace(SPEC, gpu_count=1, priority=5),
        there=there,
        more=(third, fourth),
        here=with_jobs(machine((b"\x01" * 16).hex()), running("b", *range(8))),
        is_refused_there=True,
    )
    scheduler = bench.scheduler()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scheduler.run)
        await until(lambda: scheduler.looked_for(JOB) is not None)
        bench.now += 10.0
        scheduler.wake()
        await until(lambda: len(bench.sent_to) == 3)
        nursery.cancel_scope.cancel()

    assert bench.sent_to == [2, 3, 4]


async def test_only_queried_nodes_are_listed_as_silent() -> None:
    full = with_jobs(machine("n2"), running("a", *range(8)))
    bench = Bench(spec=replace(SPEC, gpu_count=1), there=full, here=full, is_silent=True)
    scheduler = bench.scheduler()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scheduler.run)
        await until(lambda: scheduler.looked_for(JOB) is not None)
        first = scheduler.looked_for(JOB)
        bench.free_count = 1
        scheduler.wake()
        await until(lambda: scheduler.looked_for(JOB) is not first)
        then = scheduler.looked_for(JOB)
        nursery.cancel_scope.cancel()

    assert first is not None
    assert then is not None
    assert (first.silent, first.not_asked_count) == ((), 1)
    assert (then.silent, then.not_asked_count) == (("other",), 0)


async def test_freed_remote_gpus_trigger_a_search_immediately() -> None:
    """GPUs that become free on a peer trigger a search at once.

    The clock stands still here, so the periodic search cannot be the cause.
    """
    full = with_jobs(machine("n2"), running("a", *range(8)))
    bench = Bench(spec=replace(SPEC, gpu_count=1), there=full, here=full)
    scheduler = bench.scheduler()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scheduler.run)
        await until(lambda: scheduler.looked_for(JOB) is not None)
        assert bench.asked_count == 0  # gossip shows that the peer is full

        bench.free_count = 1
        scheduler.wake()
        await until(lambda: bench.asked_count == 1)

        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("yields", "priority", "is_sent"),
    [
        pytest.param((2, None), 5, True, id="it comes first there"),
        pytest.param((2, None), 2, False, id="it comes no sooner"),
        pytest.param((None, None), 9, False, id="nobody would go"),
        pytest.param((2, 2), 5, False, id="somebody here makes room"),
    ],
)
async def test_unplaced_job_goes_to_a_node_that_can_preempt(
    yields: tuple[int | None, int | None], priority: int, is_sent: bool
) -> None:
    there, here = (
        replace(capacity, gpus=tuple(replace(gpu, yields_above=above) for gpu in capacity.gpus))
        for capacity, above in zip(
            (
                with_jobs(machine("n2"), running("a", *range(8))),
                with_jobs(machine((b"\x01" * 16).hex()), running("b", *range(8))),
            ),
            yields,
            strict=True,
        )
    )
    bench = Bench(spec=replace(SPEC, gpu_count=1, priority=priority), there=there, here=here)
    scheduler = bench.scheduler()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scheduler.run)
        await until(lambda: scheduler.looked_for(JOB) is not None)
        assert not bench.sent  # another node may still have a free GPU
        bench.now += 10.0
        scheduler.wake()
        await until(lambda: bench.asked_count == 1)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()

    assert bench.sent == ([True] if is_sent else [])


@pytest.mark.slow
async def test_search_error_for_one_job_does_not_stop_the_scheduler(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An exception in the search for one job does not stop the scheduler.

    A peer's invalid capacity report could cause one.
    """
    bench = Bench(spec=replace(SPEC, gpu_count=1), there=FAST, here=SLOW, free_count=8)
    scheduler = bench.scheduler()

    def fail(*_: object) -> None:
        raise ZeroDivisionError

    async with trio.open_nursery() as nursery:
        with monkeypatch.context() as broken:
            broken.setattr(cluster_scheduler, "rank", fail)
            nursery.start_soon(scheduler.run)
            await until(lambda: bench.asked_count == 1)
            await until(lambda: not scheduler.why_held_back())
        bench.now += 10.0
        scheduler.wake()
        await until(lambda: scheduler.looked_for(JOB) is not None)
        nursery.cancel_scope.cancel()


async def test_free_node_goes_to_the_oldest_job_with_the_same_needs() -> None:
    spec = replace(SPEC, gpu_count=1)
    bench = Bench(spec, FAST, with_jobs(SLOW, running("a", *range(8))), free_count=8)
    scheduler = bench.scheduler()
    offered = []
    scheduler.work.job_table.apply(submitted(OTHER, spec=replace(spec, name="later"), at=NOW + 1))

    async def begin(job: Any, *_: object, **__: object) -> None:
        offered.append(job.id)
        raise JobRefused("only tried")

    scheduler.outbound.begin = begin  # type: ignore[method-assign,assignment]
    await scheduler._search(OTHER, trio.CapacityLimiter(1))  # the later job's timer fires first

    assert offered == [JOB]


async def test_nodes_outside_the_placement_are_not_counted_as_skipped() -> None:
    full = with_jobs(machine("n2"), running("a", *range(8)))
    scheduler = Bench(
        spec=replace(SPEC, gpu_count=1, nodes=("n9",)), there=full, here=full
    ).scheduler()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scheduler.run)
        await until(lambda: scheduler.looked_for(JOB) is not None)
        nursery.cancel_scope.cancel()

    assert scheduler.looked_for(JOB).not_asked_count == 0


@pytest.mark.parametrize(
    "start", ["n1 cannot start the job: ", "job starts are blocked on the node: "]
)
def test_wait_reason_is_short_and_does_not_repeat_the_node(start: str) -> None:
    reason = f"{start}GPU-ce12f2b0-1111-2222-3333-444455556666: the driver refused a limit"

    assert brief_reason("n1", reason) == "GPU-ce12f2b0: the driver refused a limit"
    assert len(brief_reason("n1", reason * 5)) <= 120


@pytest.mark.parametrize(
    ("is_fine", "healthy", "reason"), [(False, 2, "degraded"), (True, 0, "0 of 2 GPUs are healthy")]
)
async def test_wait_reason_names_a_skipped_node(is_fine, healthy, reason) -> None:
    bench = Bench(spec=replace(SPEC, gpu_count=1, nodes=("other",)), there=SLOW, here=SLOW)
    state = NodeState(agent_version="1", gpu_count=2, gpu_healthy_count=healthy, gpu_busy_count=0)
    scheduler = bench.scheduler()
    scheduler.peers.others = lambda: [replace(bench.others()[0], is_healthy=is_fine, state=state)]
    scheduler.local_scheduler.node = lambda: SimpleNamespace(id="01", name="own", rack="r1")
    await scheduler._search(JOB, trio.CapacityLimiter(1))
    scheduler._sought[JOB].feasibility = SimpleNamespace(able=["other"], unable={})

    assert f"other: {reason}" in scheduler.wait_reason(scheduler.work.job_table.get(JOB), "")


@pytest.mark.parametrize(
    ("needs", "reason"),
    [
        ({}, "waiting for its turn, with 6 of the cluster's 16 GPUs free"),
        ({"gpu_models": ("L40S",)}, ""),
        ({"gpu_memory_bytes": 40 << 30}, ""),
    ],
)
def test_free_gpus_are_counted_only_for_a_job_that_can_use_any(needs, reason) -> None:
    """The reason shown for a waiting job mentions the cluster's free GPUs only if the job could use
    any GPU.

    Otherwise, it shows the reason why the job cannot start on its own node.
    """
    scheduler = Bench(spec=replace(SPEC, gpu_count=1, **needs), there=FAST, here=SLOW).scheduler()
    scheduler.queue = SimpleNamespace(
        peers={"n2": None},
        place_of=lambda job: None,
        is_starting=lambda job: False,
        is_kept_out=lambda job: False,
        describe_free_gpus=lambda: "6 of the cluster's 16 GPUs free",
        describe_leaving_ahead=lambda job, now: "",
    )
    job = scheduler.work.job_table.get(JOB)
    local_reason = "needs 1 GPU, and 0 of 8 are free: 8 are allocated to a"
    scheduler.local_scheduler.busy_reasons = {local_reason: BusyGpus(0, 8)}

    found = scheduler.wait_reason(job, local_reason)

    assert found == reason
