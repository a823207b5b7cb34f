"""On a node without a cluster, a job on an overheating GPU may restart on another GPU.

Tests which jobs do so, on a virtual clock.
"""

import socket
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from cluster.migration.causes import Cause
from cluster.migration.policy import MigrationCause, NodeConditions
from esnode.control.guardrails.types import Mode
from esnode.jobs.cluster.evacuation import evacuation
from esnode.jobs.cluster.evacuation.drain_plan import effect_of_move
from esnode.jobs.cluster.evacuation.evacuation import Evacuator
from esnode.jobs.cluster.evacuation.local_restarts import LocalRestarts
from esnode.jobs.document import summarize
from esnode.jobs.migration.outbound import CheckpointProvider
from esnode.jobs.migration.outbound_manager import OutboundManager
from esnode.jobs.placement.decisions import JobActionPermit
from tests.support.harness.control.cooling_bench import MOVABLE, CoolingBench

TRAINING = replace(MOVABLE, is_preemptible=False)
UNSAVED = replace(TRAINING, checkpoint="none")
SERVER = replace(UNSAVED, adapter="engine", engine="vllm")


class Guardrails:
    def __init__(self):
        self.refusal = ""
        self.results = []

    async def ask(self, proposal, job, to):
        return JobActionPermit(refusal=self.refusal)

    async def record(self, permit, outcome, *, has_moved):
        self.results.append(has_moved)


@pytest.fixture
def bench(tmp_path, mock_clock):
    return CoolingBench(tmp_path, mock_clock, mode=Mode.OFF)


@pytest.fixture
def refusing_url():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{unused.getsockname()[1]}"


@asynccontextmanager
async def evacuating(bench, hot):
    """Run the controller that moves jobs off bad GPUs, on a node without a cluster.

    `hot` holds the overheating GPUs.
    """
    async with bench.life() as life, trio.open_nursery() as nursery:
        scheduler = life.work.deps.scheduler
        scheduler.queue.cluster.excluded_gpus = lambda: hot
        rules = Guardrails()
        common = {
            "work": life.work,
            "clock": trio.current_time,
            "unix_clock": life.work.deps.unix_clock,
        }
        peers = SimpleNamespace(own=lambda: None, has_others=lambda: False)
        evacuator = Evacuator(
            outbound=OutboundManager(
                peers=peers, checkpoint_of=CheckpointProvider(), notify=None, **common
            ),
            scheduler=None,
            condition=lambda: NodeConditions(hot=hot),
            rules=rules,
            restarts=LocalRestarts(life.work, scheduler, rules),
            **common,
        )
        nursery.start_soon(evacuator.run)
        yield evacuator
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("spec", [TRAINING, SERVER, replace(UNSAVED, is_idempotent=True)])
async def test_movable_job_restarts_up_to_the_daily_limit(bench, mock_clock, spec, refusing_url):
    if spec.adapter == "engine":
        spec = replace(spec, engine_url=refusing_url)
    hot = {}
    async with evacuating(bench, hot) as evacuator:
        job = await bench.submit(spec)
        visited = []
        for _ in range(4):
            visited.append(bench.on(job))
            hot.clear()
            hot[bench.gpus[bench.on(job)]] = "too hot"
            await bench.run(15)

        assert visited in ([0, 1, 0, 1], [1, 0, 1, 0])
        assert evacuator.rules.results == [True] * 3
        assert "3 times within a day" in evacuator.why_held(job)
        assert not evacuator.work.deps.scheduler.kept


@pytest.mark.parametrize(
    ("spec", "guardrail", "reason"),
    [
        (UNSAVED, "", "would lose its work"),
        (replace(TRAINING, is_pinned=True), "", "pinned"),
        (replace(TRAINING, gpu_count=2), "", "cannot restart on this node"),
        (TRAINING, "only observing", "only observing"),
    ],
)
async def test_held_job_keeps_running_with_a_reason(bench, mock_clock, spec, guardrail, reason):
    hot = {}
    async with evacuating(bench, hot) as evacuator:
        evacuator.rules.refusal = guardrail
        job = await bench.submit(spec)
        hot[evacuator.work.find(job).gpus[0]] = "too hot"
        await bench.run(10)

        assert reason in evacuator.why_held(job)
        assert job in bench.jobs.running()
        assert len(bench.jobs.starts) == 1


async def test_job_that_could_not_start_again_leaves_a_drained_gpu_only_once_it_is_hot(
    bench, mock_clock, monkeypatch
):
    async def lacks_a_file(job):
        return "a submitted file was deleted"

    monkeypatch.setattr(evacuation, "why_drain_waits", lacks_a_file)  # it starts a real process
    hot = {}
    async with evacuating(bench, hot) as evacuator:
        job = await bench.submit(TRAINING)
        gpu = bench.gpus[bench.on(job)]
        evacuator.condition = lambda: NodeConditions(hot=hot, drained_gpus={gpu: "repair"})
        await bench.run(30)
        assert "a submitted file was deleted" in evacuator.why_held(job)
        assert len(bench.jobs.starts) == 1

        hot[gpu] = "too hot"
        await bench.run(30)

        assert len(bench.jobs.starts) == 2


async def test_power_shortage_gives_no_reason_without_another_node(bench, mock_clock):
    async with evacuating(bench, {}) as evacuator:
        evacuator.condition = lambda: NodeConditions(short_since_seconds=0.0)
        job = await bench.submit(UNSAVED)
        await bench.run(10)

        assert [blocked.cause for blocked in evacuator.held] == [MigrationCause.SHORT]
        assert evacuator.why_held(job) == ""
        evacuator.outbound.peers.has_others = lambda: True
        assert "would lose its work" in evacuator.why_held(job)


async def test_job_that_exits_after_saving_restarts_once(bench, mock_clock):
    hot = {}
    bench.jobs.exits_after_saving = True
    async with evacuating(bench, hot) as evacuator:
        job = await bench.submit(TRAINING)
        first = bench.on(job)
        hot[bench.gpus[first]] = "too hot"
        await bench.run(15)

        assert bench.on(job) != first
        assert len(bench.jobs.starts) == 2
        assert evacuator.rules.results == [True]


def never_saves(bench):
    look = bench.jobs.look
    bench.jobs.look = lambda job: replace(look(job), saves_on_request=False, run_seconds=600.0)


async def test_job_that_would_start_over_leaves_only_a_gpu_that_no_limit_cools(bench, mock_clock):
    never_saves(bench)
    hot = {}
    async with evacuating(bench, hot) as evacuator:
        job = await bench.submit(TRAINING)
        hot[bench.gpus[bench.on(job)]] = "too hot"
        await bench.run(60)
        assert len(bench.jobs.starts) == 1
        assert "lowest limit does not cool its GPU; it starts over" in evacuator.why_held(job)

        evacuator.uncooled_gpus = lambda: hot
        await bench.run(15)

        assert len(bench.jobs.starts) == 2


@pytest.mark.parametrize(
    ("changes", "held_causes", "effect"),
    [
        ({}, {Cause.HEAT, Cause.SHORTAGE}, "starts over unless the program resumes by itself: "),
        ({"is_preemptible": True}, set(), "starts over unless"),
        ({"is_idempotent": True}, set(), "starts over unless"),
        ({"resume_arguments": "--resume"}, set(), "resumes from its last checkpoint; the work"),
    ],
)
async def test_moves_previews_and_warnings_agree_on_the_loss(
    bench, mock_clock, changes, held_causes, effect
):
    never_saves(bench)
    async with evacuating(bench, {}) as evacuator:
        work = evacuator.work
        job = work.find(await bench.submit(replace(TRAINING, **changes)))
        await bench.run(100)
        work.runners[job.id].saved_unix_seconds = work.unix_now() - 5
        starts_over = effect.startswith("starts over")

        assert {cause for cause in Cause if evacuator._why_loss_too_high(job, cause)} == held_causes
        assert effect_of_move(work, job).startswith(effect)
        assert bool(summarize(work.view(job.id))["resume_warning"]) == starts_over
        assert (work.unsaved_seconds(job) >= 100) == starts_over
        assert (work.saved_at(job.id) is None) == starts_over  # which orders preemptions
