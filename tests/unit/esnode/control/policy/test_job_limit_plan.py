"""A job can request a power limit for its own GPUs.

Tests the syntax of that request, and that it applies only to GPUs which the job does not share.
"""

import json
import random
from types import SimpleNamespace

import pytest

from cluster.base.structs import replace
from esnode.agent.api.routes.jobs import describe_power_cap
from esnode.control.policy.job_limit_plan import has_left, plan_limits
from esnode.control.schedulers.jobs import JobTable
from esnode.control.schedulers.slurm.comments import parse_options, parse_power_option
from esnode.jobs.cluster.queries.job_speed import estimate_speed
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob, TrackedJob
from esnode.jobs.inventory.workloads import Workload, list_workloads
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.job_wire import encode_job
from esnode.jobs.model.job import Job
from esnode.jobs.model.spec_parser import SpecRefused, read_spec
from esnode.jobs.model.stored_spec import decode_stored_spec, encode_stored_spec
from esnode.jobs.placement.rules.curves import default_curve
from esnode.model.job_states import Phase
from esnode.model.power_shortfall import PowerShortfall
from esnode.model.readings.gpu import GpuProcess
from esnode.model.readings.sample import Reading, Sample, SourceStatus
from esnode.model.readings.snapshot import GpuJob
from esnode.model.readings.work import Allocation, AllocationReading
from esnode.telemetry.derive.allocations import derive_gpu_jobs
from tests.support.builders.job_records import JOB, NOW
from tests.support.harness.control.usage import GPU, UsageNode, pod, slurm

SPEC = "name: a\ncommand: [x]\ndevices: {gpu: 1}\n"
LIMITED = read_spec(f"{SPEC}power: {{limit: 0.45kW}}")
OWN_JOB = Job(id=JOB, epoch=1, phase=Phase.RUNNING, spec=LIMITED, gpus=(GPU,))
PROCESS = GpuProcess(pid=7, kind="compute", name="python", memory_used_bytes=1)


def snapshot_of(*uses, **reading):
    snapshot = UsageNode().step(1, 80, *uses)
    (gpu,) = snapshot.gpus
    return replace(snapshot, gpus=(replace(gpu, reading=replace(gpu.reading, **reading)),))


def scheduled(name, kind="slurm", watts=450, **more):
    job = SchedulerJob(
        id=name, attempt="0", cgroup_id=name, name=name, user="ada", power_limit_watts=watts, **more
    )
    tracked = TrackedJob(job=job, gpus=(GPU,))
    return Workload(kind=kind, id=name, name=name, gpus=(GPU,), labels={}, tracked=tracked)


def refusal(snapshot, *workloads, own=()):
    (request,) = plan_limits(snapshot, list_workloads(snapshot, own, workloads))
    assert (request.watts, bool(request.gpus)) == (450, not request.refusals)
    return request.refusals.get(GPU, "")


@pytest.mark.parametrize(
    ("uses", "reason"),
    [
        ((), ""),
        ((slurm("1"),), ""),
        ((GpuJob(uuid=GPU, kind="systemd", job_id="slurmd.service"),), ""),
        ((slurm("1"), slurm("2")), "the GPU is shared with 2"),
        ((slurm("1"), GpuJob(uuid=GPU, kind="container", job_id="c")), "the GPU is shared with c"),
        ((slurm("1", mig_uuid="MIG-1"),), "the GPU is in MIG mode"),
    ],
)
def test_slurm_job_limits_only_a_gpu_that_it_holds_alone(uses, reason):
    assert refusal(snapshot_of(*uses), scheduled("1")) == reason


def test_limit_is_refused_for_part_of_a_gpu():
    replica = snapshot_of(pod("a", is_time_sliced=True))
    assert "time-sliced" in refusal(replica, scheduled("ml/a", "kubernetes"))
    assert "MIG" in refusal(snapshot_of(is_mig_enabled=True), scheduled("1"))
    assert "whole GPU" in refusal(snapshot_of(), scheduled("1", gpu_count=0))
    assert "shared with 2" in refusal(snapshot_of(), scheduled("1"), scheduled("2", watts=None))


def test_esnode_job_loses_its_limit_to_a_second_user():
    itself = GpuJob(uuid=GPU, kind="esnode", job_id=JOB)
    assert refusal(snapshot_of(itself), own=[OWN_JOB]) == ""
    assert "shared with ml/a" in refusal(snapshot_of(itself, pod("a")), own=[OWN_JOB])


@pytest.mark.parametrize(
    ("uses", "processes", "steps", "is_over"),
    [
        ((), (), {"1"}, False),
        ((), (PROCESS,), {"2"}, True),
        ((slurm("1"),), (PROCESS,), {"2"}, False),
        ((), (PROCESS,), (), False),
        ((), None, (), False),
        ((), (), (), True),
    ],
)
def test_slurm_job_ends_without_the_scheduler_only_on_evidence(uses, processes, steps, is_over):
    assert has_left(scheduled("1"), snapshot_of(*uses, processes=processes), steps) is is_over


@pytest.mark.parametrize("state", ["ok", "pending", "failed", "stalled"])
def test_pod_ends_without_the_api_server_only_if_the_kubelet_answers(state):
    sources = (SourceStatus(collector="kubelet", state=state),)
    workload = scheduled("ml/a", "kubernetes")
    assert not has_left(workload, replace(snapshot_of(pod("a")), sources=sources), ())
    assert has_left(workload, replace(snapshot_of(), sources=sources), ()) is (state == "ok")


@pytest.mark.parametrize(
    ("words", "watts", "error"),
    [
        ("", None, ""), ("esnode:power=450W", 450, ""), ("ESNODE:Power=450,x", 450, ""),
        ("esnode:power=1,000W", 1000, ""), ("esnode:power=1 kW", 1000, ""),
        ("esnode:power=450 with care", 450, ""), ("esnode:power", None, "not a power value"),
        ("esnode:power=80%", None, "not a power value"), ("esnode:power=0", None, "from 1"),
        ("esnode:power=1 esnode:power=2", None, "twice"),
    ],
)  # fmt: skip
def test_comment_gives_watts_or_an_error_and_keeps_the_migration(words, watts, error):
    comment = f"{words} esnode:migrate"
    parsed, message = parse_power_option(comment)
    assert (parsed, bool(message)) == (watts, bool(error))
    assert error in message
    assert parse_options(comment).migrate


def test_any_power_option_gives_watts_or_an_error():
    rng = random.Random(34)
    for _ in range(2000):
        comment = "esnode:power=" + "".join(rng.choices("0159.,kmW%-e =;\n٣", k=rng.randrange(9)))
        watts, error = parse_power_option(comment)
        assert bool(error) if watts is None else 1 <= watts <= 100_000 and not error
        assert parse_options(f"{comment} esnode:migrate").migrate


def test_limit_is_a_field_on_the_wire_and_in_the_journal():
    assert json.loads(encode_job(OWN_JOB, NOW))["spec"]["power"] == {"limit": 450}
    stored = encode_stored_spec(LIMITED)
    assert json.loads(stored)["power"] == {"limit": 450}
    assert decode_stored_spec(stored) == LIMITED


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (f"{SPEC}power: {{limit: 300, minimum: 400}}", "is above power.limit"),
        (f"{SPEC}power_limit: 300", "use `power: {limit"),
        ("name: a\ncommand: [x]\npower: {limit: 300}", "requires a GPU"),
    ],
)
def test_impossible_limit_is_refused(text, error):
    with pytest.raises(SpecRefused) as refused:
        read_spec(text)
    assert error in str(refused.value)


def test_slowdown_counts_only_below_the_jobs_own_limit():
    def speed(limit, own):
        reading = UsageNode().step(1, limit, limit=limit).gpus[0].reading
        curve = default_curve("compute", None)
        return estimate_speed([reading], curve, None, lambda gpu: "rack", lambda gpu: own)

    assert speed(450.0, 450)[:2] == (False, 1.0)
    assert speed(300.0, None).ratio < speed(300.0, 450).ratio < 1.0


@pytest.mark.parametrize(("is_own", "seconds"), [(True, 0), (False, 1)])
def test_time_at_the_jobs_own_limit_is_not_capped_time(is_own, seconds):
    node, table = UsageNode(), JobTable(running={"1": scheduled("1").tracked})
    table.meter(node.step(1, 450, limit=450), node.step(1, 450, limit=450), lambda gpu: is_own)
    assert table.running["1"].capped_seconds == seconds


@pytest.mark.parametrize(("device", "reason"), [(GPU, ""), (f"{GPU}::0", "the GPU is time-sliced")])
def test_only_pod_on_a_time_sliced_gpu_gets_no_limit(device, reason):
    allocation = Allocation(device=device, kind="kubernetes", namespace="ml", pod="a")
    kubelet = Sample(
        value=AllocationReading(allocations=(allocation,)),
        taken_at_seconds=0.0,
        stale_after_seconds=9.0,
    )
    uses = derive_gpu_jobs(Reading(kubelet=kubelet), (), now=0.0).jobs
    assert refusal(snapshot_of(*uses), scheduled("ml/a", "kubernetes")) == reason


@pytest.mark.parametrize("is_own", [True, False])
def test_rack_shortage_is_not_blamed_for_the_jobs_own_limit(is_own):
    deps = SimpleNamespace(
        power_shortfall=lambda: PowerShortfall(2000, 1500),
        is_own_limit_binding=lambda gpu: is_own,
    )
    assert (describe_power_cap(WorkloadManager(deps), OWN_JOB) is None) is is_own


def test_power_cap_names_the_throttle_and_omits_queued_jobs():
    deps = SimpleNamespace(
        power_shortfall=lambda: PowerShortfall(2000, 1500, throttle_watts=90),
        is_own_limit_binding=lambda gpu: False,
    )
    manager, queued = WorkloadManager(deps), replace(OWN_JOB, phase=Phase.QUEUED, gpus=())
    assert describe_power_cap(manager, OWN_JOB)["throttle_watts"] == 90
    assert describe_power_cap(manager, queued) is None
