"""Tests how the agent finds out which pod or job uses each GPU.

It combines the kubelet, Slurm and the process table, which may each call a GPU by a different name.
"""

from dataclasses import replace

import pytest

from esnode.model.readings.gpu import GpuIdentity, GpuInventory, GpuProcess, ProcessOwner
from esnode.model.readings.gpu_detail import ComputeInstance, GpuDetail, GpuInstance
from esnode.model.readings.sample import Reading
from esnode.model.readings.snapshot import GpuJobs, GpuState
from esnode.model.readings.work import Allocation, AllocationReading, WorkReading
from esnode.telemetry.derive.allocations import RETENTION_SECONDS, derive_gpu_jobs, find_gpu
from tests.support.builders.samples import bare_gpu, sample

UUID = "GPU-5a1e3f00-0000-0000-0000-00000000000"
GPUS = tuple(
    GpuIdentity(uuid=f"{UUID}{n}", index=n, minor_number=7 - n, name="H100", vendor="nvidia")
    for n in range(4)
)
INVENTORY = sample(GpuInventory(driver="nvml", gpus=GPUS), 0.0)


@pytest.mark.parametrize(
    ("device", "uuid"),
    [
        pytest.param(f"{UUID}1", f"{UUID}1", id="uuid"),
        pytest.param(f"{UUID}1::3", f"{UUID}1", id="time slicing"),
        pytest.param(f"MIG-{UUID}2/1/0", f"{UUID}2", id="MIG before driver 470"),
        pytest.param("MIG-265a219d-a49f", f"{UUID}3", id="MIG"),
        pytest.param("MIG-unknown", None, id="no such MIG instance"),
        pytest.param("nvidia7", f"{UUID}0", id="GKE"),
        pytest.param("nvidia7/gi1", f"{UUID}0", id="GKE, MIG"),
        pytest.param("nvidia7/vgpu2", f"{UUID}0", id="GKE, shared"),
        pytest.param("gpu-6", f"{UUID}1", id="DRA"),
        pytest.param("gpu-6-mig-19-0-1", f"{UUID}1", id="DRA, MIG"),
        pytest.param("2", f"{UUID}2", id="DCGM"),
        pytest.param("2.1", f"{UUID}2", id="DCGM, MIG"),
        pytest.param("9", None, id="no such index"),
        pytest.param("nvidia0", None, id="no such device file"),
        pytest.param("tpu0", None, id="none of ours"),
    ],
)
def test_a_device_is_known_by_all_its_names(device: str, uuid: str | None) -> None:
    assert find_gpu(device, GPUS, {"MIG-265a219d-a49f": f"{UUID}3"})[0] == uuid


def on_gpu(index: int, *keepers: ProcessOwner) -> GpuState:
    processes = tuple(
        GpuProcess(
            pid=100 + at, kind="compute", name="x", memory_used_bytes=1, owner=keeper, user="1000"
        )
        for at, keeper in enumerate(keepers)
    )
    reading = bare_gpu(index, processes=processes)
    return GpuState(uuid=f"{UUID}{index}", is_up=True, reading=reading, age_seconds=1.0)


def pods(*given: tuple[str, str], at: float = 0.0) -> Reading:
    allocations = tuple(
        Allocation(device=device, kind="kubernetes", namespace="team-a", pod=pod, container="main")
        for device, pod in given
    )
    reading = AllocationReading(allocations=allocations)
    return Reading(gpu=INVENTORY, kubelet=sample(reading, at))


def holders_of(jobs: GpuJobs) -> list[tuple[str, str, str]]:
    return [(one.uuid[-1], one.kind, one.pod or one.job_id) for one in jobs.jobs]


def test_all_pods_that_share_a_device_are_listed() -> None:
    reading = pods((f"{UUID}0::0", "a"), (f"{UUID}0::1", "b"), (f"{UUID}1", "c"))

    found = derive_gpu_jobs(reading, (), now=1.0)

    assert holders_of(found) == [
        ("0", "kubernetes", "a"),
        ("0", "kubernetes", "b"),
        ("1", "kubernetes", "c"),
    ]


def test_last_kubelet_answer_is_retained_for_a_limited_time() -> None:
    reading = pods(("nvidia7", "a"))

    late = derive_gpu_jobs(reading, (), now=600.0)

    assert [one.age_seconds for one in late.jobs] == [600.0]
    assert derive_gpu_jobs(reading, (), now=RETENTION_SECONDS + 1).jobs == ()


def test_process_table_attributes_gpus_that_no_scheduler_reports() -> None:
    pod = ProcessOwner(kind="kubernetes", name="3f2a9c1e-7b1d")
    service = ProcessOwner(kind="systemd", name="vllm.service")

    found = derive_gpu_jobs(
        pods((f"{UUID}0", "a")), (on_gpu(0, pod), on_gpu(1, pod, service, service)), now=1.0
    )

    # The kubelet has a better name for the pod on GPU 0, and says nothing of GPU 1.
    assert holders_of(found) == [
        ("0", "kubernetes", "a"),
        ("1", "kubernetes", "3f2a9c1e-7b1d"),
        ("1", "systemd", "vllm.service"),
    ]


def test_pod_found_only_by_its_processes_has_its_name() -> None:
    work = WorkReading(pods=(("3f2a9c1e-7b1d", "team-a", "llama-0"),))
    reading = Reading(gpu=INVENTORY, work=sample(work, 0.0))

    (job,) = derive_gpu_jobs(
        reading, (on_gpu(0, ProcessOwner(kind="kubernetes", name="3f2a9c1e-7b1d")),), now=1.0
    ).jobs

    assert (job.namespace, job.pod, job.job_id) == ("team-a", "llama-0", "3f2a9c1e-7b1d")


def test_a_slurm_job_that_is_known_twice_is_shown_once_with_its_user() -> None:
    files = tuple(Allocation(device=str(gpu), kind="hpc", job="4711") for gpu in (0, 1))
    reading = Reading(gpu=INVENTORY, job_files=sample(AllocationReading(allocations=files), 0.0))

    found = derive_gpu_jobs(reading, (on_gpu(0, ProcessOwner(kind="slurm", name="4711")),), now=1.0)

    assert holders_of(found) == [("0", "slurm", "4711"), ("1", "hpc", "4711")]
    assert found.jobs[0].user == "1000"


def test_unmatched_device_is_reported_not_guessed() -> None:
    reading = replace(pods(("nvidia7", "a")), gpu=None)

    found = derive_gpu_jobs(reading, (), now=1.0)

    assert (found.jobs, found.unplaced) == ((), ("nvidia7",))


def test_a_mig_instance_is_shown_with_the_gpu_that_it_is_a_part_of() -> None:
    compute = ComputeInstance(compute_instance=0, uuid="MIG-1", profile="1g.10gb")
    instance = GpuInstance(gpu_instance=7, profile="1g.10gb", compute_instances=(compute,))
    detail = GpuDetail(uuid=f"{UUID}0", instances=(instance,))

    found = derive_gpu_jobs(
        pods(("MIG-1", "a"), ("MIG-2", "b")), (replace(on_gpu(0), detail=detail),), now=1.0
    )

    assert [(one.uuid, one.mig_uuid, one.pod) for one in found.jobs] == [(f"{UUID}0", "MIG-1", "a")]
    assert found.unplaced == ("MIG-2",)


@pytest.mark.parametrize("has_process", [False, True])
@pytest.mark.parametrize("device", ["0.5", "nvidia7/gi5", f"MIG-{UUID}0/5/0"])
def test_gpu_instance_id_resolves_to_its_mig_uuid(device: str, has_process: bool) -> None:
    instances = tuple(
        GpuInstance(
            gpu_instance=number,
            profile="",
            compute_instances=(
                ComputeInstance(compute_instance=0, uuid=f"MIG-{number}", profile=""),
            ),
        )
        for number in (1, 5)
    )
    state = on_gpu(0, *[ProcessOwner(kind="slurm", name="7001")] * has_process)
    state = replace(state, detail=GpuDetail(uuid=state.uuid, instances=instances))
    files = AllocationReading(allocations=(Allocation(device=device, kind="hpc", job="7001"),))
    reading = replace(pods(), job_files=sample(files, 0.0))

    (job,) = derive_gpu_jobs(reading, (state,), now=0.0).jobs

    assert (job.job_id, job.mig_uuid) == ("7001", "MIG-5")
