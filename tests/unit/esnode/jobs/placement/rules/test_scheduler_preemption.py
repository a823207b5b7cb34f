"""Which jobs are preempted, in which order, and when preemption is not allowed."""

from dataclasses import replace
from typing import Any

import pytest

from esnode.jobs.placement.rules.machine import NodeCapacity, PowerCapacity, RunningJob
from esnode.jobs.placement.rules.preemption import (
    Preemption,
    PreemptionHistory,
    PreemptionPlan,
    PreemptionPolicy,
    plan,
)
from esnode.jobs.placement.rules.preemption_levels import STEP_OF, STEPS
from tests.support.builders.placing_places import GIB, gpus, machine, need, running, with_jobs

NOW = 100_000.0
POLICY = PreemptionPolicy()


def full(*jobs: RunningJob, **values: Any) -> NodeCapacity:
    """Return a node with four GPUs, held by these jobs and by jobs that are not preemptible."""
    taken = [uuid for job in jobs for uuid in job.gpus]
    rest = [index for index in range(4) if f"g{index}" not in taken]
    others = [running(f"other{index}", index, is_preemptible=False) for index in rest]
    return with_jobs(machine(places=gpus(4), **values), *jobs, *others)


def victims(made: PreemptionPlan | None) -> list[tuple[str, str]]:
    return [] if made is None else [(one.job, one.level) for one in made.victims]


def started(job: str, *indexes: int, ago: float = 100.0, **values: Any) -> RunningJob:
    return running(job, *indexes, started_at_seconds=NOW - ago, **values)


def test_fitting_job_preempts_nothing() -> None:
    place = with_jobs(machine(), running("a", 0))

    assert plan(need(priority=9), place, PreemptionHistory(), POLICY, NOW) is None


@pytest.mark.parametrize(
    "values",
    [
        pytest.param({"is_preemptible": False}, id="not preemptible"),
        pytest.param({"priority": 5}, id="of the same priority"),
        pytest.param({"started_priority": 5}, id="as important when it was started"),
        pytest.param({"is_stopping": True}, id="already on its way"),
        pytest.param({"gang": "g", "gang_count": 2}, id="its gang is elsewhere too"),
        pytest.param({"has_checkpoint": False}, id="it would be lost for good"),
    ],
)
def test_protected_jobs_are_never_victims(values: dict[str, Any]) -> None:
    place = full(started("a", 0, **values))
    fresh = need(priority=5, waiting_since_seconds=NOW)

    assert plan(fresh, place, PreemptionHistory(), POLICY, NOW) is None


def test_aged_priority_does_not_allow_preemption() -> None:
    aged = need(priority=2, waiting_since_seconds=0.0)

    assert plan(aged, full(started("a", 0)), PreemptionHistory(), POLICY, NOW) is None


@pytest.mark.parametrize(
    "wanted",
    [
        pytest.param({"nodes": ("n2",)}, id="another machine is wanted"),
        pytest.param({"gpu_models": ("b200",)}, id="another model is wanted"),
        pytest.param({"gpu_count": 5}, id="more GPUs than there are"),
    ],
)
def test_no_preemption_if_the_job_would_still_not_fit(wanted: dict[str, Any]) -> None:
    place = full(started("a", 0), started("b", 1))

    assert plan(need(priority=5, **wanted), place, PreemptionHistory(), POLICY, NOW) is None


@pytest.mark.parametrize(
    ("first", "second"),
    [
        pytest.param({"priority": 1}, {"priority": 2, "ago": 1.0}, id="lower priority"),
        pytest.param({"ago": 50.0}, {"ago": 60.0}, id="less lost work"),
        pytest.param(
            {"ago": 500.0, "saved_at_seconds": NOW - 10}, {"ago": 60.0}, id="a recent checkpoint"
        ),
        pytest.param({"ago": 0.0}, {"ago": 0.0}, id="id"),
    ],
)
def test_victims_are_chosen_in_preference_order(
    first: dict[str, Any], second: dict[str, Any]
) -> None:
    place = full(started("b", 1, **second), started("a", 0, **first))

    assert victims(plan(need(priority=5), place, PreemptionHistory(), POLICY, NOW)) == [("a", "L4")]


def test_equal_loss_preempts_the_job_with_fewer_gpus() -> None:
    place = full(started("a", 0, 1, ago=0.0), started("b", 2, ago=0.0))

    assert victims(plan(need(priority=5), place, PreemptionHistory(), POLICY, NOW)) == [("b", "L4")]


def test_unneeded_victim_is_dropped_from_the_plan() -> None:
    place = full(started("small", 0, ago=10.0), started("large", 1, 2, ago=20.0))

    made = plan(need(gpu_count=2, priority=5), place, PreemptionHistory(), POLICY, NOW)

    assert victims(made) == [("large", "L4")]


def test_gang_is_preempted_as_a_whole() -> None:
    place = full(
        started("rank0", 0, gang="g", gang_count=2, ago=1.0),
        started("rank1", 1, gang="g", gang_count=2, ago=1.0),
        started("alone", 2, ago=500.0),
    )

    made = plan(need(priority=5), place, PreemptionHistory(), POLICY, NOW)

    assert victims(made) == [("rank0", "L4"), ("rank1", "L4")]


def test_a_victim_is_stopped_by_the_mildest_step_that_it_allows() -> None:
    place = full(
        started("saves", 0),
        started("repeats", 1, has_checkpoint=False, is_idempotent=True),
        started("neither", 2, has_checkpoint=False),
    )

    made = plan(need(gpu_count=2, priority=5), place, PreemptionHistory(), POLICY, NOW)
    allowed = plan(
        need(gpu_count=3, priority=5),
        place,
        PreemptionHistory(),
        PreemptionPolicy(is_stopping_allowed=True),
        NOW,
    )

    assert victims(made) == [("repeats", "L6"), ("saves", "L4")]
    assert made is not None
    assert made.level == "L6"
    assert ("neither", "L6") in victims(allowed)


def test_plan_reports_lost_work_grace_period_and_resume_time() -> None:
    place = full(started("a", 0, 1, ago=300.0, saved_at_seconds=NOW - 60, grace_seconds=45.0))

    made = plan(need(priority=5), place, PreemptionHistory(), POLICY, NOW)

    assert made is not None
    (victim,) = made.victims
    assert victim.lost_gpu_seconds == 120.0
    assert victim.grace_seconds == 45.0
    assert victim.promised_at_seconds == NOW + POLICY.promise_seconds
    assert made.lines() == (
        "a is preempted for new on n1: L4 (checkpoint, stop and requeue) frees CPU: yes, GPU: "
        "yes, GPU memory: yes, memory: yes; lost work: since the checkpoint (120 GPU seconds), "
        "grace 45 s",
    )


def watts_short(*jobs: RunningJob) -> NodeCapacity:
    power = PowerCapacity(draw_watts=2000.0, obtainable_watts=2050.0, supply_efficiency_ratio=1.0)
    return with_jobs(machine(power=power), *jobs)


def test_power_shortage_only_lowers_the_victims_power_share() -> None:
    place = watts_short(started("a", 0), started("b", 1, ago=10.0))

    made = plan(need(priority=5), place, PreemptionHistory(), POLICY, NOW)

    assert victims(made) == [("b", "L1")]
    assert made is not None
    assert made.lost_gpu_seconds == 0.0
    assert made.victims[0].promised_at_seconds is None


def test_power_share_reduction_is_exempt_from_the_preemption_limit() -> None:
    none = PreemptionPolicy(preemptions_per_hour=0)

    made = plan(need(priority=5), watts_short(started("a", 0)), PreemptionHistory(), none, NOW)

    assert victims(made) == [("a", "L1")]


@pytest.mark.parametrize("memory_bytes", [GIB, 900 * GIB])
def test_cpu_job_is_stopped_not_suspended(memory_bytes: int) -> None:
    batch = started("batch", cpu_count=60, memory_bytes=memory_bytes)

    made = plan(
        need(gpu_count=0, cpu_count=32, priority=5), full(batch), PreemptionHistory(), POLICY, NOW
    )

    assert victims(made) == [("batch", "L4")]


def test_gpu_job_is_never_suspended_even_for_a_short_job() -> None:
    wanted = need(priority=5, gpu_memory_bytes=8 * GIB, runs_for_seconds=60.0)

    made = plan(wanted, full(started("a", 0)), PreemptionHistory(), POLICY, NOW)

    assert victims(made) == [("a", "L4")]


def test_preemptions_per_node_and_hour_are_limited() -> None:
    place = full(started("a", 0))
    recent = tuple(
        Preemption(job=f"x{number}", node="n1", at_seconds=NOW - 10 * number)
        for number in range(POLICY.preemptions_per_hour)
    )
    older = (replace(recent[0], at_seconds=NOW - 3600.0), *recent[1:])
    elsewhere = (replace(recent[0], node="n2"), *recent[1:])

    def made(history: tuple[Preemption, ...]) -> list[tuple[str, str]]:
        return victims(
            plan(need(priority=5), place, PreemptionHistory(preemptions=history), POLICY, NOW)
        )

    assert made(recent) == []
    assert made(older) == [("a", "L4")]
    assert made(elsewhere) == [("a", "L4")]


@pytest.mark.parametrize(
    ("times", "since_start", "is_victim"),
    [
        pytest.param(0, 1.0, True, id="never before"),
        pytest.param(1, 3599.0, False, id="once, and not yet its hour since"),
        pytest.param(1, 3600.0, True, id="once, and an hour since"),
        pytest.param(2, 7199.0, False, id="twice, and not yet two hours"),
        pytest.param(2, 7200.0, True, id="twice, and two hours"),
        pytest.param(9, 8 * 3600.0, True, id="eight hours at most"),
    ],
)
def test_preempted_job_is_temporarily_immune(
    times: int, since_start: float, is_victim: bool
) -> None:
    place = full(started("a", 0, ago=since_start))
    history = PreemptionHistory(
        preemptions=tuple(
            Preemption(job="a", node="n2", at_seconds=NOW - 40_000.0 - number)
            for number in range(times)
        )
    )

    assert bool(victims(plan(need(priority=5), place, history, POLICY, NOW))) is is_victim


def test_future_timestamps_do_not_extend_preemption_immunity() -> None:
    later = NOW + 86_400.0
    ahead = tuple(
        Preemption(job="a", node="n1", at_seconds=later) for _ in range(POLICY.preemptions_per_hour)
    )
    place = full(started("a", 0, ago=-86_400.0), started("b", 1, saved_at_seconds=later))

    made = plan(need(priority=5), place, PreemptionHistory(preemptions=ahead), POLICY, NOW)

    assert victims(made) == [("a", "L4")]


def test_preemption_ladder_lists_what_each_step_frees() -> None:
    assert [step.level for step in STEPS] == ["L1", "L2", "L3", "L4", "L5", "L6"]
    assert STEP_OF["L2"].frees_gpu_memory == "no"
    assert STEP_OF["L2"].frees_memory == "no"
    assert [step.level for step in STEPS if step.is_taken_here] == ["L1", "L4", "L6"]
