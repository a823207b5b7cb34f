"""A node starts its own queued jobs only in the order of the whole cluster's queue.

For example, it keeps a free GPU for an earlier job of another node.
"""

import json
from dataclasses import replace

import msgspec
import pytest

from cluster.migration.queue_rules import QueueChange, QueueRules, UserLimits
from esnode.jobs.document import JobView, describe_job
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.records import (
    Reprioritized,
    Settled,
    TimeLimitChanged,
    decode_record,
    encode_record,
)
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.user_limits import why_over_limits, with_limited_defaults
from esnode.jobs.placement.cluster_queue import TURN_SECONDS, PeerQueue
from esnode.jobs.placement.local_scheduler import LocalScheduler
from esnode.jobs.placement.machine import NodeName, PowerHeadroom
from esnode.jobs.placement.rules.availability import availability_by_gpu
from esnode.jobs.placement.rules.queue_report import (
    REPORT_BYTES_MAX,
    Allocation,
    Group,
    Hold,
    QueueReport,
    WaitingJob,
)
from esnode.model.coded_reasons import WhyCode, coded_waits
from esnode.model.readings.gpu import GpuProcess
from esnode.views.text.jobs.queue import queue_sentences
from tests.support.builders.gpu_machines import gpu, machine
from tests.support.builders.job_records import JOB, NOW, OTHER, SPEC, submitted

ONE_GPU = machine(gpu(0))
EARLIER = Group(
    key="k",
    user="bob",
    name="thesis",
    priority=4,
    gpu_count=1,
    jobs=(WaitingJob(OTHER, NOW - 60, 4),),
)


def scheduler_beside(report=None):
    scheduler = LocalScheduler(
        node=lambda: NodeName(id="ab", name="n1", rack="r01"),
        power=PowerHeadroom,
        boot_id=lambda: "b1",
    )
    scheduler.queue.cluster.may_leave = lambda job: True
    if report is not None:
        scheduler.queue.peers = {"cd": PeerQueue(NodeName(id="cd", name="n2", rack="r01"), report)}
    return scheduler


def started(scheduler, table, snapshot=ONE_GPU, now=NOW):
    return [start.job for start in scheduler.decide(table, snapshot, now).starts]


def test_free_gpu_is_kept_for_an_earlier_job_of_a_peer():
    scheduler = scheduler_beside(QueueReport(groups=(EARLIER,)))
    table = JobTable([submitted()])

    decided = scheduler.decide(table, ONE_GPU, NOW)

    assert not decided.starts
    assert "is reserved for thesis of bob" in decided.waits[JOB][0]
    inbound = JobTable([submitted(OTHER)]).get(OTHER)
    assert scheduler.keep_place(inbound, table, ONE_GPU, NOW) == ()


@pytest.mark.parametrize("step_seconds", [2 * TURN_SECONDS, -3600])
def test_gpu_that_a_peer_does_not_take_goes_to_the_next_job(step_seconds):
    scheduler = scheduler_beside(QueueReport(groups=(EARLIER,)))
    table = JobTable([submitted()])

    assert started(scheduler, table) == []
    assert started(scheduler, table, now=NOW + step_seconds) == [JOB]


def test_later_job_does_not_overtake_one_that_is_still_searching():
    scheduler = scheduler_beside(QueueReport())
    scheduler.queue.cluster.why_held_back = lambda: coded_waits(
        WhyCode.AWAITS_PEERS, {JOB: "searching"}
    )

    assert started(scheduler, JobTable([submitted(), submitted(OTHER, at=NOW + 1)])) == []


def test_job_may_ask_only_for_gpus_that_no_earlier_job_claims():
    scheduler = scheduler_beside(QueueReport(free_gpu_count=1, gpu_count=1, groups=(EARLIER,)))
    table = JobTable([submitted()])

    scheduler.decide(table, machine(), NOW)

    assert not scheduler.queue.may_ask(table.get(JOB), "cd")
    assert scheduler.queue.may_ask(table.get(JOB), "a node with an older agent")


def test_gpu_limit_counts_the_users_jobs_on_peers():
    table = JobTable([submitted(), submitted(OTHER)])
    user = table.get(JOB).owner.user or str(table.get(JOB).owner.uid)
    scheduler = scheduler_beside(QueueReport(allocations=(Allocation("x", user, 1),)))
    scheduler.queue.cluster.queue_rules = lambda: QueueRules().after(
        QueueChange(limits={"gpu_count": 2})
    )

    decided = scheduler.decide(table, machine(gpu(0), gpu(1)), NOW)

    assert [start.job for start in decided.starts] == [JOB]
    assert "may hold 2 GPUs at a time" in decided.waits[OTHER][0]
    standing = scheduler.queue.standing_of(table.get(OTHER), NOW)
    document = describe_job(JobView(job=table.get(OTHER), standing=standing))
    assert queue_sentences(document)[0].endswith("holds 1 GPU, and may hold 2 at a time.")


@pytest.mark.parametrize("kinds_count", [1, 300])
def test_report_of_a_long_queue_is_bounded_and_every_job_has_a_reason(kinds_count):
    specs = [replace(SPEC, time_limit_seconds=60.0 + kind) for kind in range(kinds_count)]
    table = JobTable(
        submitted(JobId(f"{number:026}"), spec=specs[number % kinds_count]) for number in range(600)
    )
    scheduler = scheduler_beside(QueueReport())

    decided = scheduler.decide(table, ONE_GPU, NOW)

    assert (len(decided.starts), len(decided.waits)) == (1, 599)
    assert sum(len(group.jobs) for group in scheduler.queue.report.groups) <= 128
    assert len(msgspec.json.encode(scheduler.queue.report)) < REPORT_BYTES_MAX / 2


def test_new_priority_is_stored_in_a_record_that_older_agents_know():
    data = encode_record(Reprioritized(job=OTHER, epoch=1, at_unix_seconds=NOW, priority=6))
    table = JobTable([submitted(), submitted(OTHER, at=NOW + 1), decode_record(data)])

    assert started(scheduler_beside(), table) == [OTHER]
    assert json.loads(data)["kind"] == Settled.kind
    assert JobTable(table.snapshot_records(NOW)).get(OTHER).spec.priority == 6


@pytest.mark.parametrize(
    ("change", "refusal"),
    [
        ({}, ""),
        ({"gpu_count": 3}, "ada may hold 2 GPUs at a time, and the job needs 3."),
        ({"priority": 5}, "ada may use priorities up to 3, not 5."),
        ({"time_limit_seconds": 3601.0}, "the jobs of ada may run for 1:00:00, and the job asks"),
    ],
)
def test_limits_lower_defaults_and_refuse_explicit_requests(change, refusal):
    limits = UserLimits(gpu_count=2, priority=3, run_seconds=3600)

    spec = with_limited_defaults(replace(SPEC, **change), limits)

    reason = why_over_limits(spec, "ada", limits)
    assert reason.startswith(refusal)
    assert bool(reason) == bool(refusal)
    assert refusal or (spec.priority, spec.time_limit_seconds) == (3, 3600)


def test_node_without_a_queue_shows_only_what_its_peers_hold_as_reserved():
    scheduler = scheduler_beside(QueueReport(groups=(EARLIER,)))
    scheduler.decide(JobTable([submitted()]), ONE_GPU, NOW)

    def is_reserved():
        return scheduler.machine_after_reservations(JobTable(), ONE_GPU, NOW).gpus[0].is_set_aside

    assert not is_reserved()
    scheduler.queue.held_for_peers = (Hold("wide of ada", 2),)
    assert is_reserved()
    machine = scheduler.machine_after_reservations(JobTable(), ONE_GPU, NOW)
    (availability,) = availability_by_gpu(machine, None).values()
    assert availability.reason == "reserved for wide of ada"


@pytest.mark.parametrize(("is_moving", "first"), [(True, OTHER), (False, JOB)])
def test_job_keeps_its_place_if_its_migration_was_abandoned(is_moving, first):
    scheduler = scheduler_beside(QueueReport(allocations=(Allocation(JOB, "ada", 1),)))
    scheduler.queue.cluster.is_migrating = lambda job: is_moving

    assert started(scheduler, JobTable([submitted(), submitted(OTHER, at=NOW + 1)])) == [first]


def test_process_outside_the_queue_counts_towards_its_users_limit():
    table = JobTable([submitted()])
    user = table.get(JOB).owner.user or str(table.get(JOB).owner.uid)
    process = GpuProcess(pid=7, kind="compute", name="python", memory_used_bytes=2**33, user="77")
    scheduler = scheduler_beside()
    scheduler.user_name = {"77": user}.get
    scheduler.queue.cluster.queue_rules = lambda: QueueRules().after(
        QueueChange(limits={"gpu_count": 1})
    )

    decided = scheduler.decide(table, machine(gpu(0, processes=(process,)), gpu(1)), NOW)

    assert "may hold 1 GPU at a time" in decided.waits[JOB][0]


def test_new_time_limit_is_stored_in_a_record_that_older_agents_know():
    data = encode_record(
        TimeLimitChanged(job=JOB, epoch=1, at_unix_seconds=NOW, time_limit_seconds=90.0)
    )
    table = JobTable([submitted(), decode_record(data)])

    assert json.loads(data)["kind"] == Settled.kind
    assert JobTable(table.snapshot_records(NOW)).get(JOB).spec.time_limit_seconds == 90
