"""Kubernetes can allocate one GPU to a workload's pod and also to a helper pod, such as an
exporter.

Tests which of these pods esnode treats as the GPU's user in job lists, usage reports and power
limits.
"""

from types import SimpleNamespace

import pytest

from cluster.base.structs import replace
from esnode.control.policy.job_limit_plan import plan_limits
from esnode.control.schedulers.decisions import is_opted_in
from esnode.control.schedulers.jobs import JobTable, gpus_by_job
from esnode.control.schedulers.kubernetes.backend import KubernetesBackend
from esnode.control.schedulers.kubernetes.gpu_sharing import gpus_for_replacement
from esnode.jobs.inventory.workloads import list_workloads, tracked_workload
from esnode.model.readings.gpu import GpuProcess, ProcessOwner
from esnode.model.readings.sample import Reading
from esnode.model.readings.work import Allocation, AllocationReading, WorkReading
from esnode.telemetry.derive.allocations import derive_gpu_jobs
from tests.support.builders.samples import sample
from tests.support.harness.control.usage import GPU, UsageNode

RESERVATION = "gpu-reservation-n1-x7k2p"
EXPORTER = "nvidia-dcgm-exporter-dra-9fz4q"
NAMES = (RESERVATION, EXPORTER, "holder", "train", "other")


def snapshot_of(allocated, running, *, device=GPU, named=NAMES, **reading):
    """Return a GPU that the kubelet has allocated to some pods, with processes of some pods."""
    processes = tuple(
        GpuProcess(
            pid=pid,
            kind="compute",
            name="python",
            memory_used_bytes=2**30,
            owner=ProcessOwner(kind="kubernetes", name=f"uid-{name}"),
        )
        for pid, name in enumerate(running, 100)
    )
    allocations = tuple(
        Allocation(device=device, kind="kubernetes", namespace="ml", pod=name) for name in allocated
    )
    sources = Reading(
        kubelet=sample(AllocationReading(allocations=allocations), 0.0),
        work=sample(WorkReading(pods=tuple((f"uid-{name}", "ml", name) for name in named)), 0.0),
    )
    snapshot = UsageNode().step(1, 80)
    (gpu,) = snapshot.gpus
    gpus = (replace(gpu, reading=replace(gpu.reading, processes=processes, **reading)),)
    return replace(snapshot, gpus=gpus, gpu_jobs=derive_gpu_jobs(sources, gpus, now=1.0))


def holders(snapshot, scheduled=()):
    """Return the pods that `jobs` lists and `report` charges."""
    return [workload.name[3:] for workload in list_workloads(snapshot, (), scheduled)]


@pytest.mark.parametrize(
    ("allocated", "running", "expected"),
    [
        ([RESERVATION], ["train"], ["train"]),
        ([RESERVATION], ["other", "train"], ["other", "train"]),
        ([RESERVATION], [], [RESERVATION]),
        (["holder"], ["train"], ["train"]),
        ([EXPORTER, "train"], ["train"], ["train"]),
        ([EXPORTER, "train"], [], ["train"]),
        ([EXPORTER, "train"], [EXPORTER], ["train"]),
        ([EXPORTER], [], []),
        (["nvidia-dcgm-9fz4q", "nvidia-dcgm-dra-9fz4q"], [], []),
        (["nvidia-dcgm-diag-9fz4q"], [], ["nvidia-dcgm-diag-9fz4q"]),
        (["train"], [], ["train"]),
    ],
)
def test_pod_that_runs_on_a_gpu_holds_it_and_otherwise_the_allocated_one(
    allocated, running, expected
):
    assert holders(snapshot_of(allocated, running)) == expected


@pytest.mark.parametrize(
    "case",
    [
        {"device": f"{GPU}::1"},
        {"is_mig_enabled": True},
        {"named": ()},
        {"unlisted_process_count": 1},
    ],
    ids=["time slicing", "MIG", "the pods' names are unknown", "a process is not listed"],
)
def test_idle_pod_keeps_a_shared_gpu_or_one_with_unknown_users(case):
    assert holders(snapshot_of(["other", "train"], ["train"], **case)) == ["other", "train"]


def api_pod(name, annotations=(), limits=(), owners=()):
    metadata = {
        "namespace": "ml",
        "name": name,
        "uid": f"uid-{name}",
        "creationTimestamp": "2026-01-01T00:00:00Z",
        "annotations": dict(annotations),
        "ownerReferences": owners,
    }
    return {"metadata": metadata, "spec": {"containers": [{"resources": {"limits": dict(limits)}}]}}


async def test_kai_pod_keeps_its_gpu_and_its_limit_while_it_is_idle():
    user = api_pod(
        "train",
        {"gpu-fraction": "0.5", "esnode.io/gpu-power-limit": "450W"},
        owners=[{"kind": "ReplicaSet", "uid": "77", "controller": True}],
    )
    pods = {"1": user, "2": api_pod(RESERVATION, limits={"nvidia.com/gpu": "1"})}
    backend = SimpleNamespace(_live_pods=lambda: pods)
    table = JobTable()

    for running in (["train"], []):
        snapshot = snapshot_of([RESERVATION], running)
        seen = frozenset(gpus_by_job(snapshot))
        table.update(await KubernetesBackend.read_jobs(backend, seen), 0.0)
        table.locate(snapshot)
        (entry,) = table.running.values()
        scheduled = [tracked_workload(entry, "kubernetes", snapshot)]

        assert holders(snapshot, scheduled) == ["train"]
        (request,) = plan_limits(snapshot, list_workloads(snapshot, (), scheduled))
        assert (request.watts, request.gpus) == (450, (GPU,))

    assert not entry.job.obstacle
    assert not is_opted_in(entry.job, ())
    assert gpus_for_replacement(user) == {"nvidia.com/gpu": 1}
