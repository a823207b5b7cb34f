"""All commands name the same job or pod as the user of a GPU, for each kind of workload."""

import os
from dataclasses import replace
from typing import NamedTuple

import pytest

from esnode.base.clock import unix_seconds
from esnode.control.policy.engine import PolicyEngine
from esnode.control.policy.job_limit_plan import plan_limits
from esnode.insights.accounting.meter import UsageMeter
from esnode.insights.accounting.sources import UsageSources
from esnode.insights.aiops.engine import Engine
from esnode.jobs.cluster.evacuation.drain_plan import plan_local
from esnode.jobs.cluster.queries.listing_wire import JobListRequest
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob
from esnode.model.readings.gpu import GpuProcess, ProcessOwner
from esnode.model.readings.work import Allocation, AllocationReading, WorkReading
from esnode.telemetry.collectors.allocations import JobFilesCollector
from tests.support.builders.calls import decode_job_list, encode_job_list
from tests.support.builders.job_records import JOB, NOW, SPEC, ended, starting, submitted
from tests.support.builders.samples import sample, source
from tests.support.harness.agent.ticked_agent import GPU, IDLE_GPU, MIB, TickedAgent

PID = 7
SESSION = ProcessOwner(kind="session", name="c1 of uid 120")
XORG = GpuProcess(pid=3, kind="graphics", name="Xorg", memory_used_bytes=300 * MIB, owner=SESSION)
POD = Allocation(device=GPU, kind="kubernetes", namespace="ml", pod="notebook")
MAPPED = Allocation(device="0", kind="hpc", job="4711")
CONTAINER = ProcessOwner(kind="container", name="0123456789ab")
SLURM = ProcessOwner(kind="slurm", name="4711")
POD_CGROUP = ProcessOwner(kind="kubernetes", name="uid-1")


class Holder(NamedTuple):
    name: str
    cgroup: ProcessOwner | None
    allocated_by: str = ""


HOLDERS = {
    "job": Holder("ticker", ProcessOwner(kind="esnode", name=JOB), "journal"),
    "job without a cgroup": Holder("ticker", None, "journal"),
    "job in a container": Holder("ticker", CONTAINER, "journal"),
    "listed Slurm job": Holder("4711", SLURM, "scheduler"),
    "mapped Slurm job": Holder("4711", SLURM, "job_files"),
    "mapped job without a cgroup": Holder("4711", None, "job_files"),
    "unlisted Slurm job": Holder("4711", SLURM),
    "pod": Holder("notebook", POD_CGROUP, "kubelet"),
    "pod without a kubelet": Holder("uid-1", POD_CGROUP),
    "service": Holder("vllm.service", ProcessOwner(kind="systemd", name="vllm.service")),
    "container": Holder(CONTAINER.name, CONTAINER),
    "session": Holder(SESSION.name, SESSION),
    "bare process": Holder("python (pid 7)", None),
}


def process(owner, pid=PID):
    return GpuProcess(
        pid=pid, kind="compute", name="python", memory_used_bytes=400 * MIB, owner=owner
    )


def gpu_with(*processes, **fields):
    used = IDLE_GPU.memory_used_bytes + sum(entry.memory_used_bytes for entry in processes)
    return replace(IDLE_GPU, processes=processes, memory_used_bytes=used, **fields)


def allocated(agent, *allocations, age_seconds=0):
    return sample(AllocationReading(allocations=allocations), agent.now - age_seconds)


def start_job(agent):
    work = agent.node.work
    work.job_table.apply(submitted(spec=replace(SPEC, power_limit_watts=450)))
    work.job_table.apply(starting(gpus=(GPU,)))
    work.inventory._pids_of = lambda job: (PID,)


def agent_with(folder, holder, gpu):
    scheduler = "slurm" if holder.allocated_by == "scheduler" else "none"
    agent = TickedAgent(folder, scheduler=scheduler)
    parts = {}
    if holder.allocated_by == "journal":
        start_job(agent)
    elif holder.allocated_by == "scheduler":
        job = SchedulerJob(
            id="4711",
            attempt="0",
            cgroup_id="4711",
            name="4711",
            user="ada",
            gpu_count=1,
            gpu_indices=(0,),
            power_limit_watts=450,
        )
        agent.node.scheduler.jobs.update([job], NOW)
    elif holder.allocated_by:
        allocation = POD if holder.allocated_by == "kubelet" else MAPPED
        parts[holder.allocated_by] = allocated(agent, allocation)
    agent.tick(gpu, **parts)
    agent.tick(gpu, **parts)
    return agent


def charged_names(agent):
    node = agent.node
    sources = UsageSources(
        lambda: node.config,
        jobs=node.work,
        power=node.power,
        policies=node.policies,
        curves=node.migration.scheduler.curves,
        scheduler=node.scheduler,
    )
    meter = UsageMeter()
    meter.observe(agent.snapshot, sources.workloads(agent.snapshot), sources.context(is_busy=False))
    return [consumer.name for consumer, _ in meter.marks[GPU].shares if consumer.kind != "idle"]


async def views(agent):
    """Return the name under which each output, such as the job list or a drain's preview, shows the
    GPU's user.
    """
    node = agent.node
    migration = node.migration
    steps = await plan_local(migration.scheduler, migration.plan_scheduler_drain)
    own = migration.listing.own_jobs(JobListRequest(is_all=False))
    jobs, _ = decode_job_list(encode_job_list(own.jobs, own.more_count))
    local = [view.job.name for view in node.work.views()]
    local += [other.owner.display_name for other in node.work.others.now]
    _, _, facts = PolicyEngine(node.policies._deps, None).survey()
    analysis = Engine({})
    analysis.update(agent.snapshot, node.insights.aiops._context(agent.snapshot))
    reason = agent.pending_reason()
    return {
        "placement": [reason] if reason else [],
        "drain": [f"{step.name} {step.detail}" for step in steps],
        "jobs": [job.name for job in jobs],
        "jobs --local": local,
        "gpus": migration.gpus._own_rows()[0]["jobs"],
        "policies": [workload.name for workload in facts[GPU].workloads],
        "report": charged_names(agent),
        "root causes": [name for name in analysis._previous[GPU].jobs if name != JOB],
    }


@pytest.mark.parametrize("has_desktop", [False, True], ids=["headless", "desktop"])
@pytest.mark.parametrize("has_process", [False, True], ids=["no process", "process"])
@pytest.mark.parametrize("kind", HOLDERS)
async def test_every_view_names_the_holder_once(tmp_path, kind, has_process, has_desktop):
    holder = HOLDERS[kind]
    processes = [XORG] * has_desktop + [process(holder.cgroup)] * has_process

    found = await views(agent_with(tmp_path, holder, gpu_with(*processes)))

    expected = dict.fromkeys(found, holder.name)
    if kind in ("service", "container", "session", "bare process"):
        expected["jobs"] = ""
    if kind == "bare process":
        expected |= {"policies": "unmanaged", "report": "unmanaged", "root causes": ""}
    if not (has_process or holder.allocated_by):
        expected = dict.fromkeys(found, "")
    for view, name in expected.items():
        assert [name in entry for entry in found[view]] == [True] * bool(name), (view, found)


@pytest.mark.parametrize("kind", ["job", "job in a container", "listed Slurm job"])
def test_own_power_limit_applies_beside_a_desktop(tmp_path, kind):
    holder = HOLDERS[kind]
    gpu = gpu_with(XORG, process(holder.cgroup), utilization_ratio=1.0)
    agent = agent_with(tmp_path, holder, gpu)

    (request,) = plan_limits(agent.snapshot, agent.node.work.inventory.workloads(agent.snapshot))

    assert request.gpus == (GPU,)


@pytest.mark.parametrize(
    ("gpu", "text"),
    [
        (gpu_with(XORG, utilization_ratio=0.6), "Xorg (pid 3)"),
        (gpu_with(replace(XORG, memory_used_bytes=4096 * MIB)), "Xorg (pid 3)"),
        (gpu_with(replace(XORG, owner=SLURM)), "Slurm job 4711"),
        (gpu_with(utilization_ratio=0.6), "cannot see"),
        (gpu_with(unlisted_process_count=1), "cannot see"),
    ],
)
async def test_rendering_and_hidden_work_hold_the_gpu(tmp_path, gpu, text):
    agent = TickedAgent(tmp_path)
    agent.tick(gpu)

    found = await views(agent)

    assert text in found["placement"][0]
    assert text in found["drain"][0]
    assert agent.node.migration.gpus._own_rows()[0]["state"] == "busy"


@pytest.mark.parametrize(("mebibytes", "waits"), [(4, False), (900, True)])
def test_desktop_reduces_the_memory_for_jobs(tmp_path, mebibytes, waits):
    agent = TickedAgent(tmp_path)
    agent.tick(gpu_with(replace(XORG, memory_used_bytes=mebibytes * MIB)))

    assert bool(agent.pending_reason(gpu_memory_bytes=IDLE_GPU.memory_total_bytes)) is waits


def test_pending_reason_names_the_source_and_age_of_an_allocation(tmp_path):
    agent = TickedAgent(tmp_path / "state")
    (tmp_path / "0").write_text("4711\n")
    os.utime(tmp_path / "0", (0, unix_seconds() - 3.5 * 3600))

    agent.tick(job_files=sample(JobFilesCollector(str(tmp_path)).read(), agent.now))
    assert "Slurm job 4711 (job mapping file written 3 h ago)" in agent.pending_reason()

    agent.tick(kubelet=allocated(agent, POD, age_seconds=300))
    assert "pod ml/notebook (listed by the kubelet 5 min ago)" in agent.pending_reason()


def test_job_waits_for_the_first_allocation_reading(tmp_path):
    agent = TickedAgent(tmp_path)
    agent.tick(sources=(source(f"gpu:{GPU}"), source("kubelet", "pending")))

    assert "first kubelet reading" in agent.pending_reason()


@pytest.mark.parametrize("pods", [(), (POD,)])
async def test_ended_job_frees_its_gpu_unless_a_pod_holds_it(tmp_path, pods):
    agent = TickedAgent(tmp_path)
    work = agent.node.work
    start_job(agent)
    agent.tick(gpu_with(process(CONTAINER)))

    work.job_table.apply(ended())
    work.deps.scheduler.freed([GPU], NOW)
    work.others.left([GPU])
    old_reading = {GPU: sample(gpu_with(process(CONTAINER)), agent.now)}
    agent.tick(gpus=old_reading, kubelet=allocated(agent, *pods))

    found = await views(agent)
    assert CONTAINER.name not in str(found)
    assert [len(found[view]) for view in ("placement", "drain", "gpus")] == [len(pods)] * 3


def test_pods_on_one_gpu_keep_their_own_processes(tmp_path):
    agent = TickedAgent(tmp_path)
    pods = WorkReading(pods=(("uid-1", "ml", "notebook"), ("uid-2", "ml", "server")))

    agent.tick(
        gpu_with(process(POD_CGROUP), process(replace(POD_CGROUP, name="uid-2"), 8)),
        kubelet=allocated(agent, POD, replace(POD, pod="server")),
        work=sample(pods, agent.now),
    )

    pids = {other.owner.name: other.pids for other in agent.node.work.others.now}
    assert pids == {"ml/notebook": (7,), "ml/server": (8,)}


def test_list_is_built_once_per_tick(tmp_path):
    agent = agent_with(tmp_path, HOLDERS["listed Slurm job"], IDLE_GPU)
    inventory = agent.node.work.inventory

    assert inventory.workloads(agent.snapshot) is inventory.workloads(agent.snapshot)


def test_drain_is_incomplete_while_a_pod_holds_a_gpu(tmp_path, monkeypatch):
    monkeypatch.setattr("esnode.jobs.cluster.service.drain_reason_of", lambda peers: "repair")
    agent = TickedAgent(tmp_path)

    agent.tick(kubelet=allocated(agent, POD))
    assert agent.node.migration.flags() == ("draining",)

    agent.tick()
    assert agent.node.migration.flags() == ("drained",)
