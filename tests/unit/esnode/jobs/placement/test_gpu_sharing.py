"""Shared jobs: which GPU they join, what the order lets them do, and their memory."""

import pytest

from cluster.base.structs import replace
from cluster.migration.queue_rules import QueueRules
from esnode.jobs.cluster.queue.node_selection import can_preempt_on
from esnode.jobs.migration.machine_wire import decode_machine, encode_machine
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec_parser import SpecRefused, spec_of
from esnode.jobs.placement.own_report import describe_capacity
from esnode.jobs.placement.preemption import with_preemptible_gpus
from esnode.jobs.placement.rules.cluster_order import plan_queue
from esnode.jobs.placement.rules.decide import Placed, Preempt, Waiting, decide
from esnode.jobs.placement.rules.machine import GpuCapacity, GpuShare, NodeCapacity, RunningJob
from esnode.jobs.placement.rules.preemption import PreemptionHistory, PreemptionPolicy
from esnode.jobs.placement.rules.queue_report import Group, QueueReport, SharedGpu, WaitingJob
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.rules.shared_order import plan_sharing
from esnode.model.job_states import Phase

GB = 10**9


def gpu(index, *gigabytes, **more):
    shares = tuple(
        GpuShare(job=f"{index}-{number}", user="ada", declared_bytes=size * GB)
        for number, size in enumerate(gigabytes)
    )
    empty = GpuCapacity(
        uuid=f"g{index}",
        index=index,
        model="H100",
        memory_total_bytes=80 * GB,
        memory_used_bytes=0,
        reports_process_memory=True,
    )
    return replace(empty, holders=tuple(share.job for share in shares), shares=shares, **more)


def shared(job, gigabytes=6, **more):
    return ResourceRequest(
        job=job, gpu_count=1, gpu_memory_bytes=gigabytes * GB, is_shared=True, user="bob", **more
    )


def decisions(requests, *gpus, running=()):
    machine = NodeCapacity(node="n", gpus=gpus, running=running)
    return decide(requests, [machine], PreemptionHistory(), 0.0)


def test_twelve_jobs_of_6_gb_fit_on_one_gpu_of_80_gb():
    result = decisions([shared(f"j{number:02}") for number in range(14)], gpu(0))

    assert [type(decision) for decision in result] == [Placed] * 12 + [Waiting] * 2
    assert "left to share" in result[-1].lines[0]


def test_a_job_joins_the_fullest_gpu_that_fits():
    (placed,) = decisions([shared("a")], gpu(0), gpu(1, 10), gpu(2, 50), gpu(3, 75))

    assert placed.gpus == ("g2",)


def test_shared_and_exclusive_jobs_never_meet():
    exclusive = ResourceRequest(job="a", gpu_count=1)

    assert isinstance(decisions([exclusive], gpu(0, 6))[0], Waiting)
    assert isinstance(decisions([exclusive, shared("b")], gpu(0))[1], Waiting)


@pytest.mark.parametrize(
    ("request_fields", "gpu_fields", "reason"),
    [
        ({}, {"reports_process_memory": False}, "does not report memory per process"),
        ({}, {"memory_used_bytes": 70 * GB}, "left to share"),
        ({"awaited_gpus": ("g0",)}, {}, "a job ahead in the queue waits"),
        ({"user_gpus_left": 0}, {}, "GPU limit"),
    ],
)
def test_a_job_says_why_it_does_not_join(request_fields, gpu_fields, reason):
    (waiting,) = decisions([shared("a", **request_fields)], gpu(0, 6, **gpu_fields))

    assert reason in waiting.lines[0]


def test_a_shared_job_preempts_only_as_many_jobs_as_it_needs():
    running = tuple(
        RunningJob(job=f"0-{number}", gpus=("g0",), is_preemptible=True, is_idempotent=True)
        for number in range(3)
    )

    (preempt,) = decisions([shared("a", 20)], gpu(0, 25, 25, 25), running=running)

    assert isinstance(preempt, Preempt)
    assert len(preempt.victims) == 1


def test_a_shared_gpu_counts_once_for_each_user():
    devices = {"gpu": 1, "gpu_memory": "6GB", "shared": True}
    spec = spec_of({"name": "a", "command": ["true"], "devices": devices})
    jobs = [
        Job(
            id=str(number),
            epoch=1,
            phase=Phase.RUNNING,
            spec=spec,
            gpus=("g0",),
            owner=Owner(uid=1, gid=1, user=user),
        )
        for number, user in enumerate(("ada", "ada", "bob"))
    ]
    report = describe_capacity(None, jobs, 0.0, is_open=True)

    assert plan_queue({"n": report}, QueueRules()).held_gpus == {"ada": 1, "bob": 1}


def group(name, priority, count=1, **more):
    jobs = tuple(WaitingJob(f"{name}{number}", 0.0, priority) for number in range(count))
    return Group(key=name, user=name, priority=priority, gpu_count=1, jobs=jobs, **more)


@pytest.mark.parametrize(("priority", "nodes"), [(3, []), (5, ["peer"])])
def test_no_job_joins_a_gpu_that_an_earlier_job_of_another_node_awaits(priority, nodes):
    reports = {
        "own": QueueReport(groups=(group("small", priority, shared_bytes=GB),)),
        "peer": QueueReport(gpu_count=1, shared_gpus=(SharedGpu("g0", 50 * GB, ("ada",)),)),
        "third": QueueReport(groups=(group("whole", 4),)),
    }

    order = plan_sharing(reports, QueueRules(), plan_queue(reports, QueueRules()))

    assert list(order.nodes_with_room("small0", "small", GB, may_add_gpu=True)) == nodes


@pytest.mark.parametrize(("left_gb", "kept"), [(35, [("g0",)] * 2), (65, [(), ("g0",)])])
def test_freed_room_is_kept_for_the_first_job_of_any_node(left_gb, kept):
    sweep = group("sweep", 1, count=2, shared_bytes=30 * GB)
    room = SharedGpu("g0", left_gb * GB, ("sweep",))
    reports = {
        "n1": QueueReport(groups=(group("urgent", 9, shared_bytes=30 * GB),)),
        "n2": QueueReport(gpu_count=1, shared_gpus=(room,), groups=(sweep,)),
    }

    order = plan_sharing(reports, QueueRules(), plan_queue(reports, QueueRules()))

    assert order.kept_gpus("urgent0", "n2", 30 * GB) == ()
    assert order.nodes_with_room("urgent0", "urgent", 30 * GB, may_add_gpu=True) == ["n2"]
    assert [order.kept_gpus(job.job, "n2", 30 * GB) for job in sweep.jobs] == kept


def test_room_under_mps_is_not_promised_to_another_user():
    room = SharedGpu("g0", 35 * GB, ("sweep",), takes_one_user=True)
    reports = {
        "n1": QueueReport(groups=(group("other", 1, shared_bytes=30 * GB),)),
        "n2": QueueReport(gpu_count=1, shared_gpus=(room,)),
    }

    order = plan_sharing(reports, QueueRules(), plan_queue(reports, QueueRules()))

    assert not order.joins
    assert order.nodes_with_room("other0", "other", 30 * GB, may_add_gpu=True) == []
    assert order.nodes_with_room("other0", "sweep", 30 * GB, may_add_gpu=True) == ["n2"]


def test_an_exclusive_gpu_takes_one_shared_job():
    gpus = gpu(0, takes_one_process=True), gpu(1, takes_one_process=True)

    first, second, third = decisions([shared(name) for name in "abc"], *gpus)

    assert {*first.gpus, *second.gpus} == {"g0", "g1"}
    assert "EXCLUSIVE_PROCESS" in third.lines[0]


def test_a_sweep_of_shared_jobs_claims_only_the_gpus_that_it_fills():
    sweep = group("small", 4, 20, shared_bytes=6 * GB, jobs_per_gpu=12)
    report = QueueReport(gpu_count=6, free_gpu_count=6, groups=(sweep,))

    assert plan_queue({"n": report}, QueueRules()).spare_gpus == {"n": 4}


@pytest.mark.parametrize("devices", [{"gpu": 1}, {"gpu": 2, "gpu_memory": "6GB"}, {}])
def test_sharing_needs_one_gpu_and_its_memory(devices):
    with pytest.raises(SpecRefused, match=r"devices\.shared"):
        spec_of({"name": "a", "command": ["true"], "devices": devices | {"shared": True}})


@pytest.mark.parametrize(
    ("need", "is_possible"),
    [
        (shared("fits", 40, priority=8), True),
        (shared("too-large", 60, priority=8), False),
        (shared("same-priority", 40, priority=4), False),
        (replace(shared("whole", 40, priority=8), is_shared=False), False),
    ],
)
def test_a_peer_sees_that_preempting_some_jobs_of_a_shared_gpu_makes_room(need, is_possible):
    fixed = RunningJob(job="0-0", gpus=("g0",), priority=4)
    yielding = replace(fixed, job="0-1", is_preemptible=True, is_idempotent=True)
    machine = NodeCapacity(node="n", gpus=(gpu(0, 30, 30),), running=(fixed, yielding))

    report = with_preemptible_gpus(machine, PreemptionHistory(), PreemptionPolicy(), 0.0)

    assert can_preempt_on(need, decode_machine(encode_machine(report))) is is_possible
