"""One scheduling pass: which jobs start where, which wait and why, and which are preempted."""

from dataclasses import replace
from typing import Any

import pytest

from esnode.jobs.placement.rules.decide import (
    Decision,
    Placed,
    Preempt,
    Waiting,
    decide,
    explain_places,
)
from esnode.jobs.placement.rules.filters import BusyGpus
from esnode.jobs.placement.rules.machine import NodeCapacity, PowerCapacity, release
from esnode.jobs.placement.rules.preemption import Preemption, PreemptionHistory, PreemptionPolicy
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.model.coded_reasons import Why, WhyCode
from tests.support.builders.placing_places import gpus, machine, need, running, with_jobs

NOW = 50_000.0


def passed(
    needs: list[ResourceRequest],
    *machines: NodeCapacity,
    history: PreemptionHistory | None = None,
    **options: Any,
) -> dict[str, Decision]:
    made = decide(needs, machines, history or PreemptionHistory(), NOW, **options)
    assert [one.job for one in made] == list(dict.fromkeys(one.job for one in made))
    return {one.job: one for one in made}


def come(job: str, gpu_count: int = 1, *, waited: float = 0.0, **values: Any) -> ResourceRequest:
    return need(job, gpu_count, waiting_since_seconds=NOW - waited, **values)


def test_no_gpu_is_assigned_twice_in_a_pass() -> None:
    needs = [come(f"j{number}", 3) for number in range(4)]

    made = passed(needs, machine("n1"), machine("n2"))

    placed = [one for one in made.values() if isinstance(one, Placed)]
    taken = [(one.node, uuid) for one in placed for uuid in one.gpus]
    assert len(placed) == 4
    assert len(taken) == len(dict.fromkeys(taken)) == 12


def test_jobs_are_placed_in_queue_order() -> None:
    needs = [come("low", 8, priority=3), come("high", 8, priority=6)]

    made = passed(needs, machine())

    assert isinstance(made["high"], Placed)
    assert made["low"] == Waiting(
        job="low",
        priority=3,
        lines=("needs 8 GPUs, and 0 of 8 are free: 8 are allocated to high",),
        kept_on="n1",
        busy=BusyGpus(free_count=0, total_count=8),
        why=Why.of(WhyCode.NEEDS_GPUS, needed=8, free=0, total=8),
    )


def test_rack_watts_are_allocated_only_once() -> None:
    power = PowerCapacity(
        draw_watts=2000.0,
        obtainable_watts=2200.0,
        transferable_watts=200.0,
        supply_efficiency_ratio=1.0,
    )
    machines = [machine("n1", power=power), machine("n2", power=power)]
    elsewhere = machine("n3", rack="r2", power=power)

    made = passed([come("a"), come("b"), come("c")], *machines, elsewhere)

    kinds = [type(made[job]).__name__ for job in ("a", "b", "c")]
    assert sorted(kinds) == ["Placed", "Placed", "Waiting"]
    nodes = [one.node for one in made.values() if isinstance(one, Placed)]
    assert "n3" in nodes


def test_waiting_reasons_are_counted_across_nodes() -> None:
    machines = [
        machine("n1", is_draining=True),
        with_jobs(machine("n2"), *(running(f"a{index}", index) for index in range(8))),
        machine("n3", gpus(2)),
    ]

    made = passed([come("new", 4, priority=1)], *machines)

    waiting = made["new"]
    assert isinstance(waiting, Waiting)
    assert waiting.lines[0].startswith("2 of 3 machines: needs 4 GPUs, and 0 of 8 are free")
    assert waiting.lines[1] == "1 of 3 machines: n1 is draining"


def test_job_waits_with_a_reason_when_there_are_no_nodes() -> None:
    assert passed([come("new")]) == {
        "new": Waiting(job="new", priority=4, lines=("no machine is known",))
    }


def half_full(**values: Any) -> NodeCapacity:
    """Return a node on which a job that cannot be preempted holds four of the eight GPUs."""
    job = running("long", 0, 1, 2, 3, is_preemptible=False, **values)
    return with_jobs(machine(), job)


def test_smaller_job_cannot_use_a_blocked_jobs_reservation() -> None:
    made = passed([come("large", 8, waited=10.0), come("small", 1)], half_full())

    assert isinstance(made["large"], Waiting)
    assert made["large"].kept_on == "n1"
    small = made["small"]
    assert isinstance(small, Waiting)
    assert small.lines[-1] == "capacity is reserved for large, ahead in the queue"


def test_smaller_job_starts_on_an_unreserved_node() -> None:
    other = machine("n2", gpus(2))

    made = passed([come("large", 8, waited=10.0), come("small", 1)], half_full(), other)

    small = made["small"]
    assert isinstance(small, Placed)
    assert (small.node, small.has_passed) == ("n2", False)


def test_smaller_job_uses_gpus_the_blocked_job_cannot() -> None:
    mixed = machine(places=[*gpus(4), *(replace(one, model="L40S") for one in gpus(8)[4:])])
    place = with_jobs(mixed, running("long", 0, is_preemptible=False))
    large = come("large", 4, waited=10.0, gpu_models=("h100",))

    made = passed([large, come("small", 1)], place)

    assert isinstance(made["large"], Waiting)
    small = made["small"]
    assert isinstance(small, Placed)
    assert small.gpus[0] in ("g4", "g5", "g6", "g7")


@pytest.mark.parametrize(
    ("runs_for", "kind"),
    [
        pytest.param(1000.0, Placed, id="over in time"),
        pytest.param(1001.0, Waiting, id="too long"),
        pytest.param(None, Waiting, id="nobody knows"),
    ],
)
def test_short_job_backfills_if_it_ends_before_the_reservation(
    runs_for: float | None, kind: type[Decision]
) -> None:
    place = half_full(ends_at_seconds=NOW + 1000.0)
    small = come("small", 1, runs_for_seconds=runs_for)

    made = passed([come("large", 8, waited=10.0), small], place)

    assert isinstance(made["small"], kind)
    if isinstance(made["small"], Placed):
        assert made["small"].has_passed


def test_backfilled_jobs_get_distinct_gpus() -> None:
    place = half_full(ends_at_seconds=NOW + 1000.0)
    small = [come(f"small{number}", 1, runs_for_seconds=60.0) for number in range(6)]

    made = passed([come("large", 8, waited=10.0), *small], place)

    gpus_taken = [uuid for one in made.values() if isinstance(one, Placed) for uuid in one.gpus]
    assert sorted(gpus_taken) == ["g4", "g5", "g6", "g7"]


def test_only_queue_head_reserves_until_other_jobs_have_aged() -> None:
    places = [half_full(), replace(half_full(), node="n2", name="n2")]

    def kept(waited: float) -> list[str]:
        needs = [come("first", 8, waited=waited + 10), come("second", 8, waited=waited)]
        made = passed(needs, *places)
        return [one.kept_on for one in made.values() if isinstance(one, Waiting)]

    assert kept(60.0) == ["n1", ""]
    assert kept(1000.0) == ["n1", "n2"]


def test_higher_priority_job_triggers_one_preemption() -> None:
    place = with_jobs(machine(places=gpus(2)), running("a", 0), running("b", 1))
    needs = [come("first", priority=8), come("second", priority=8), come("third", priority=8)]

    made = passed(needs, place)

    preempts = [one for one in made.values() if isinstance(one, Preempt)]
    assert [(one.job, one.victims[0].job) for one in preempts] == [("first", "a"), ("second", "b")]
    assert isinstance(made["third"], Waiting)
    assert preempts[0].lines[0].startswith("a is preempted for first on n1: L4")


def test_preempted_capacity_is_not_given_to_a_later_job() -> None:
    place = with_jobs(machine(places=gpus(4)), running("a", 0, 1))
    needs = [come("large", 4, priority=8), come("small", 1, priority=1)]

    made = passed(needs, place)

    assert isinstance(made["large"], Preempt)
    assert isinstance(made["small"], Waiting)


def test_preemption_in_progress_prevents_further_victims() -> None:
    place = with_jobs(machine(places=gpus(2)), running("a", 0, is_stopping=True), running("b", 1))

    made = passed([come("first", priority=8)], place)

    assert made["first"] == Waiting(
        job="first",
        priority=8,
        lines=("preemption in progress on n1: waiting for a to yield",),
        kept_on="n1",
    )


def test_power_reduction_in_progress_prevents_further_victims() -> None:
    power = PowerCapacity(draw_watts=2000.0, obtainable_watts=2050.0, supply_efficiency_ratio=1.0)
    jobs = (running("a", 0), running("b", 1))
    before = with_jobs(machine(power=power), *jobs)
    after = replace(before, running=(replace(jobs[0], is_pressed=True), jobs[1]))

    first = passed([come("new", priority=8)], before)["new"]
    second = passed([come("new", priority=8)], after)["new"]

    assert isinstance(first, Preempt)
    assert [(one.job, one.level) for one in first.victims] == [("a", "L1")]
    assert isinstance(second, Waiting)
    assert second.lines == ("preemption in progress on n1: waiting for a to yield",)


def test_node_preemption_limit_holds_within_a_pass() -> None:
    place = with_jobs(machine(places=gpus(2)), running("a", 0), running("b", 1))
    policy = PreemptionPolicy(preemptions_per_hour=1)

    made = passed([come("first", priority=8), come("second", priority=8)], place, policy=policy)

    assert isinstance(made["first"], Preempt)
    assert isinstance(made["second"], Waiting)


def test_preemption_picks_the_node_with_least_lost_work() -> None:
    costly = with_jobs(machine("n1", gpus(1)), running("a", 0, started_at_seconds=NOW - 500))
    cheap = with_jobs(machine("n2", gpus(1)), running("b", 0, started_at_seconds=NOW - 5))

    made = passed([come("new", priority=8)], costly, cheap)

    new = made["new"]
    assert isinstance(new, Preempt)
    assert new.node == "n2"


def test_once_the_victim_is_gone_the_job_is_placed_and_the_victim_waits() -> None:
    before = with_jobs(machine(places=gpus(1)), running("a", 0))
    history = PreemptionHistory(preemptions=(Preemption(job="a", node="n1", at_seconds=NOW),))
    needs = [come("new", priority=8), come("a", priority=2)]

    made = passed(needs, release(before, ["a"]), history=history)

    assert isinstance(made["new"], Placed)
    assert isinstance(made["a"], Waiting)


def test_decisions_are_independent_of_input_order() -> None:
    needs = [come(f"j{number}", 1 + number % 4, priority=number % 5) for number in range(20)]
    machines = [machine(f"n{number}", gpus(4)) for number in range(5)]

    one = decide(needs, machines, PreemptionHistory(), NOW)
    other = decide(needs[::-1], machines[::-1], PreemptionHistory(), NOW)

    assert one == other


def test_score_terms_are_available_for_each_placement() -> None:
    rows = explain_places(come("new"), [machine("n1"), machine("n2", is_paused=True)], NOW)

    assert {row.node for row in rows} == {"n1"}
