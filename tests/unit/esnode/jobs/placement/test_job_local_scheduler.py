"""Tests the scheduler that starts queued jobs on one node.

The tests cover which GPUs it considers free, and how it carries out its decisions.
"""

from dataclasses import replace

import pytest

from esnode.jobs.model.ids import JobId
from esnode.jobs.model.records import StopPurpose
from esnode.jobs.model.state import JobTable
from esnode.jobs.placement.decisions import JobActionPermit
from esnode.jobs.placement.local_scheduler import LocalScheduler
from esnode.jobs.placement.machine import NodeName, PowerHeadroom, extra_watts
from esnode.jobs.placement.rules.patience import NodeSpeed
from esnode.jobs.placement.rules.preemption import Preemption, PreemptionPolicy
from esnode.model.job_states import Phase
from esnode.model.readings.gpu import GpuProcess
from esnode.model.readings.gpu_detail import GpuDetail, GpuNeighbour
from esnode.model.readings.host import CpuReading, CpuTimes
from esnode.model.readings.snapshot import CpuUsage, GpuState
from tests.support.builders.gpu_machines import gpu, machine
from tests.support.builders.job_records import (
    JOB,
    NOW,
    OTHER,
    SPEC,
    ended,
    starting,
    stopped,
    submitted,
)

WAITER = replace(SPEC, name="waiter", priority=8)
VICTIM = replace(SPEC, name="victim", priority=2, is_preemptible=True, is_idempotent=True)


def make_scheduler(*, power: PowerHeadroom | None = None, **more) -> LocalScheduler:
    return LocalScheduler(
        node=lambda: NodeName(id="ab", name="n1", rack="r01"),
        power=lambda: power or PowerHeadroom(),
        boot_id=lambda: "b1",
        **more,
    )


def job_table(*records) -> JobTable:
    return JobTable(records)


def waits_of(decided, job=JOB) -> str:
    return "; ".join(decided.waits[job])


def test_free_gpu_goes_to_only_one_of_two_jobs():
    decided = make_scheduler().decide(
        job_table(submitted(), submitted(OTHER)), machine(gpu(0)), NOW
    )

    assert [(one.job, one.given.gpus) for one in decided.starts] == [(JOB, ("GPU-0",))]
    assert "GPU" in waits_of(decided, OTHER)


def test_gpu_used_by_an_external_process_is_not_free():
    process = GpuProcess(pid=812, kind="compute", name="python3", memory_used_bytes=1)
    decided = make_scheduler().decide(
        job_table(submitted()), machine(gpu(0, processes=(process,))), NOW
    )

    assert "python3 (pid 812)" in waits_of(decided)


@pytest.mark.parametrize("why_not", ["", "control_preemption is observe"])
def test_capacity_reserved_for_a_remote_job_triggers_no_preemption(why_not):
    made = make_scheduler(why_no_preemption=lambda: why_not, policy=PreemptionPolicy())
    coming = job_table(submitted(spec=VICTIM, at=NOW - 5000)).get(JOB)
    assert made.keep_place(coming, job_table(), machine(gpu(0)), NOW) == ()

    decided = made.decide(job_table(submitted(OTHER, spec=WAITER)), machine(gpu(0)), NOW)

    assert (decided.starts, decided.preemptions) == ((), ())
    assert "is allocated to victim" in waits_of(decided, OTHER)


def test_clock_rollback_does_not_free_a_busy_gpu():
    process = GpuProcess(pid=812, kind="compute", name="python3", memory_used_bytes=1)
    made = make_scheduler()
    made.freed(["GPU-0"], NOW + 3600)

    decided = made.decide(job_table(submitted()), machine(gpu(0, processes=(process,))), NOW)

    assert "python3 (pid 812)" in waits_of(decided)


def test_clock_rollback_does_not_delay_a_job():
    records = (submitted(), starting(), stopped(not_before_unix_seconds=NOW + 3600))

    decided = make_scheduler().decide(job_table(*records), machine(gpu(0)), NOW)

    assert [one.job for one in decided.starts] == [JOB]


def test_gpu_assigned_in_the_journal_is_not_free_even_if_idle():
    decided = make_scheduler().decide(
        job_table(submitted(), starting(gpus=("GPU-0",)), submitted(OTHER)), machine(gpu(0)), NOW
    )

    assert decided.starts == ()
    assert "is allocated to ticker" in waits_of(decided, OTHER)


def test_unresponsive_gpu_is_not_assigned():
    silent = GpuState(uuid="GPU-0", index=0, is_up=False, reason="lost")

    assert "not responding" in waits_of(
        make_scheduler().decide(job_table(submitted()), machine(silent), NOW)
    )


def test_job_short_of_minimum_watts_waits_while_a_smaller_job_starts():
    room = PowerHeadroom(cap_watts=1000, lowest_watts=900)
    hungry = submitted(spec=replace(SPEC, minimum_watts=600))
    modest = submitted(OTHER, spec=replace(SPEC, minimum_watts=250))

    decided = make_scheduler(power=room).decide(
        job_table(hungry, modest), machine(gpu(0), gpu(1)), NOW
    )

    assert "W" in waits_of(decided)
    assert [one.job for one in decided.starts] == [OTHER]


def test_watts_reserved_for_a_running_job_are_not_reserved_again():
    room = PowerHeadroom(cap_watts=1200, lowest_watts=900)
    spec = replace(SPEC, minimum_watts=400)
    records = (submitted(spec=spec), starting(gpus=("GPU-0",)), submitted(OTHER, spec=spec))

    decided = make_scheduler(power=room).decide(job_table(*records), machine(gpu(0), gpu(1)), NOW)

    assert decided.starts == ()
    assert "W" in waits_of(decided, OTHER)


PREEMPTING = (
    submitted(spec=VICTIM, at=NOW - 5000),
    starting(gpus=("GPU-0",), at=NOW - 4000),
    submitted(OTHER, spec=WAITER),
)


def preempting(why_not: str):
    made = make_scheduler(why_no_preemption=lambda: why_not, policy=PreemptionPolicy())
    return made.decide(job_table(*PREEMPTING), machine(gpu(0)), NOW)


def test_restartable_job_is_preempted_with_a_resume_time():
    decided = preempting("")

    (room,) = decided.preemptions
    (making,) = room.victims
    assert (room.for_job, room.level) == (OTHER, "L6")
    assert (making.job, making.purpose) == (JOB, StopPurpose.REQUEUE)
    assert "waiter" in making.reason
    assert making.promised_by_unix_seconds > NOW
    assert "lost work: all" in making.line


def test_a_job_that_has_yet_to_preempt_names_its_victim():
    assert waits_of(preempting(""), OTHER).startswith("waits to preempt victim (")


def test_observe_mode_plans_preemption_without_acting():
    (room,) = preempting("control_preemption is observe").preemptions

    assert room.pending_reason(JobActionPermit(refusal="it is observed")).startswith(
        "would preempt victim"
    )


def test_preemption_off_plans_nothing():
    assert preempting("control_preemption is off").preemptions == ()


def test_pause_reason_ending_in_off_is_not_taken_for_the_mode():
    assert len(preempting("preemption is paused: fans switched off").preemptions) == 1


def test_preempted_job_is_immune_and_capacity_goes_to_the_preemptor():
    made = make_scheduler(why_no_preemption=lambda: "", policy=PreemptionPolicy())
    (room,) = made.decide(job_table(*PREEMPTING), machine(gpu(0)), NOW).preemptions

    made.made_room(room, NOW)

    assert made.decide(job_table(*PREEMPTING), machine(gpu(0)), NOW + 1).preemptions == ()


def test_job_waits_for_a_much_faster_node_until_its_patience_ends():
    patient = submitted(spec=replace(SPEC, gpu_count=1, load="compute", patience_seconds=600.0))
    made = make_scheduler()
    made.queue.cluster.speed_elsewhere = lambda _: NodeSpeed(work=1e6, node="cd", name="fast")

    def starts(at):
        return [one.job for one in made.decide(job_table(patient), machine(gpu(0)), at).starts]

    assert "times as fast on fast" in waits_of(
        made.decide(job_table(patient), machine(gpu(0)), NOW + 599)
    )
    assert (starts(NOW + 599), starts(NOW + 600)) == ([], [JOB])
    assert starts(NOW - 3600) == [JOB]  # a clock that has stepped back does not extend the wait


def test_only_a_job_with_a_reservation_skips_the_local_queue():
    """A job that migrates to this node starts ahead of the local queue only if GPUs were reserved
    for it.

    If the node only offered to preempt another job for it, it must queue like any other, and may be
    refused.
    """
    made = make_scheduler(why_no_preemption=lambda: "", policy=PreemptionPolicy())
    coming = replace(JobTable([submitted()]).get(JOB), phase=Phase.RUNNING)
    started = starting(OTHER, gpus=("GPU-0",), at=NOW - 5000)
    running = job_table(submitted(OTHER, spec=VICTIM, at=NOW - 5000), started)
    first = submitted(OTHER, spec=WAITER)

    def starts_first():
        made.drop_place(JOB)
        decided = made.decide(job_table(submitted(), first), machine(gpu(0)), NOW)
        return [one.job for one in decided.starts]

    assert made.promise_room(coming, running, machine(gpu(0)), NOW) == ()
    made.expect(JOB)
    assert starts_first() == [OTHER]

    assert made.keep_place(coming, job_table(), machine(gpu(0)), NOW) == ()
    made.expect(JOB)
    assert starts_first() == [JOB]


def test_preemption_reservation_is_dropped_when_its_job_leaves():
    made = make_scheduler()
    coming = replace(JobTable([submitted()]).get(JOB), phase=Phase.RUNNING)
    made.keep_place(coming, job_table(), machine(gpu(0)), NOW)
    made.expect(JOB)

    made.decide(job_table(), machine(gpu(0)), NOW)

    assert made._preempting_nodes == {}


def test_node_advertises_the_priority_needed_to_preempt():
    made = make_scheduler(
        why_no_preemption=lambda: "", policy=PreemptionPolicy(preemptions_per_hour=1)
    )
    aged = job_table(
        submitted(spec=VICTIM, at=NOW - 3600), starting(gpus=("GPU-0",), at=NOW - 1200)
    )

    def report(at):
        return [
            one.yields_above for one in made.machine_with_yields(aged, machine(gpu(0)), at).gpus
        ]

    assert report(NOW) == [6]  # its priority at the start, raised by its wait
    made.preemptions.append(Preemption(job=OTHER, node="ab", at_seconds=NOW))
    assert report(NOW + 60) == [None]
    assert report(NOW + 3600) == [6]


def test_a_job_gets_gpus_that_are_linked_to_each_other():
    """A job gets GPUs that are linked to each other.

    NVLink bridges connect GPU 0 with 3, and 1 with 2, and all four are on one NUMA node.
    """

    def linked(number):
        ways = tuple(
            GpuNeighbour(uuid=f"GPU-{other}", path="NODE", has_nvlink=other == 3 - number)
            for other in range(4)
            if other != number
        )
        return replace(gpu(number), detail=GpuDetail(uuid=f"GPU-{number}", neighbours=ways))

    pair = submitted(spec=replace(SPEC, gpu_count=2))
    (start,) = make_scheduler().decide(job_table(pair), machine(*map(linked, range(4))), NOW).starts

    assert start.given.gpus == ("GPU-0", "GPU-3")


@pytest.mark.parametrize(
    ("busy_ratio", "wanted", "is_started"),
    [
        pytest.param(0.05, 8, True, id="all of them, of an idle machine"),
        pytest.param(0.6, 4, True, id="what is left"),
        pytest.param(0.95, 5, True, id="busy cores that nobody reserved"),
        pytest.param(0.05, 9, False, id="more than the machine has"),
        pytest.param(None, 8, True, id="use is not known"),
    ],
)
def test_load_keeps_no_job_from_its_cpus(busy_ratio, wanted, is_started):
    seen = replace(
        machine(),
        cpu=CpuReading(cpu_mode_seconds=tuple((number, CpuTimes()) for number in range(8))),
        cpu_usage=CpuUsage(utilization_ratio=busy_ratio),
    )
    job = submitted(spec=replace(SPEC, gpu_count=0, cpu_count=wanted))

    decided = make_scheduler().decide(job_table(job), seen, NOW)

    assert bool(decided.starts) == is_started


def test_recently_checkpointed_job_is_preempted_first():
    saving = replace(VICTIM, checkpoint="app")
    running = job_table(
        submitted(spec=saving, at=NOW - 8000),
        starting(gpus=("GPU-0",), at=NOW - 8000),
        submitted(OTHER, spec=saving, at=NOW - 7000),
        starting(OTHER, gpus=("GPU-1",), at=NOW - 7000),
        submitted(JobId(OTHER[:-1] + "2"), spec=WAITER),
    )

    def goes(**saved_at):
        made = make_scheduler(
            why_no_preemption=lambda: "",
            policy=PreemptionPolicy(),
            saved_at=lambda job: saved_at.get("of_first") if job == JOB else None,
        )
        (room,) = made.decide(running, machine(gpu(0), gpu(1)), NOW).preemptions
        (making,) = room.victims
        return making.job, making.lost_gpu_seconds

    assert goes() == (OTHER, 7000.0)
    assert goes(of_first=NOW - 60) == (JOB, 60.0)


def test_preemption_capacity_is_reserved_for_one_remote_job_only():
    made = make_scheduler(why_no_preemption=lambda: "", policy=PreemptionPolicy())
    running = job_table(
        submitted(spec=VICTIM, at=NOW - 5000), starting(gpus=("GPU-0",), at=NOW - 5000)
    )
    first, second = (
        replace(JobTable([submitted(one, spec=WAITER)]).get(one), phase=Phase.RUNNING)
        for one in (OTHER, JobId(OTHER[:-1] + "2"))
    )

    assert made.promise_room(first, running, machine(gpu(0)), NOW) == ()
    refused = made.promise_room(second, running, machine(gpu(0)), NOW)
    made.drop_place(first.id)

    assert refused == ("no job on the destination can be preempted now",)
    assert made.promise_room(second, running, machine(gpu(0)), NOW) == ()
    paused = make_scheduler(why_no_preemption=lambda: "it is paused")
    assert paused.promise_room(first, running, machine(gpu(0)), NOW) == ("it is paused",)


def test_gpu_of_a_dead_job_is_free_despite_an_older_reading():
    process = GpuProcess(pid=812, kind="compute", name="python3", memory_used_bytes=1 << 30)
    busy = gpu(0, processes=(process,), memory_used_bytes=60 << 30, utilization_ratio=1.0)
    made = make_scheduler()
    before = made.decide(job_table(submitted()), machine(busy), NOW)

    made.freed(("GPU-0",), NOW - 0.5)
    freed = made.decide(job_table(submitted()), machine(busy), NOW)
    later = made.decide(job_table(submitted()), machine(busy), NOW + 10)

    assert [one.starts == () for one in (before, freed, later)] == [True, False, True]


def test_requeued_job_waits_before_retry():
    records = (submitted(), starting(), stopped(not_before_unix_seconds=NOW + 10))

    decided = make_scheduler().decide(job_table(*records), machine(gpu(0)), NOW)

    assert decided.starts == ()
    assert "retrying in 10 s" in waits_of(decided)


def test_extra_watts_include_running_and_waiting_jobs():
    hungry = replace(SPEC, minimum_watts=380, gpu_count=2)
    records = (submitted(spec=hungry), submitted(OTHER, spec=replace(SPEC, minimum_watts=150)))

    asked = extra_watts(job_table(*records), machine(gpu(0), gpu(1)))
    after = extra_watts(job_table(submitted(spec=hungry), starting(), ended()), machine(gpu(0)))

    assert asked == round(2 * 180 / 0.9)
    assert after == 0
    assert extra_watts(job_table(*records), None) == 0


def test_explain_names_the_reservation_ahead_of_a_job():
    wide = replace(SPEC, name="wide", gpu_count=2)
    third = JobId("01jd0000000000000000000002")
    known = job_table(submitted(JOB), starting(JOB, gpus=("GPU-0",)), submitted(OTHER, spec=wide),
                 submitted(third))  # fmt: skip
    seen, here = machine(gpu(0), gpu(1)), make_scheduler()
    here.decide(known, seen, NOW)

    def refusals(job):
        return [one["refusal"] for one in here.explain(known.get(job), known, seen, NOW)["gpus"]]

    assert refusals(OTHER) == ["is allocated to ticker", ""]
    assert refusals(third) == ["is allocated to ticker", "is reserved for wide"]
    assert here.explain(known.get(third), known, seen, NOW)["terms"] == []


def test_job_too_large_for_the_node_reports_its_size_as_the_reason():
    wide, huge = (replace(SPEC, name=f"for-{count}", gpu_count=count) for count in (2, 3))
    third = JobId("01jd0000000000000000000002")
    known = job_table(submitted(JOB), starting(JOB, gpus=("GPU-0",)), submitted(OTHER, spec=wide),
                 submitted(third, spec=huge))  # fmt: skip

    decided = make_scheduler().decide(known, machine(gpu(0), gpu(1)), NOW)

    assert decided.waits[third] == ("needs 3 GPUs on one node, but the node has 2",)
