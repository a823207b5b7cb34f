"""Which GPUs a job can get, and the variables that tell its runtime about them."""

from dataclasses import replace

import pytest

from esnode.drivers.drm import DrmDriver, Intel
from esnode.jobs.placement.machine import (
    NodeName,
    PowerHeadroom,
    machine_of,
    resource_request_of,
    runtime_ids_of,
)
from esnode.jobs.placement.rules.filters import taken, unsuitable
from esnode.jobs.process.adapters import JobAllocation
from esnode.jobs.process.gpu_environment import gpu_environment
from tests.support.builders.driver_snapshots import snapshot_of
from tests.support.builders.drm_trees import split_amd, write_amd, write_xe
from tests.support.builders.running_jobs import JOB_HERE, SPEC
from tests.support.builders.samples import bare_gpu
from tests.support.harness.hardware.amd_drivers import driver_of


def all_variables(snapshot, spec=SPEC, prefers_uuids=False, **options):
    """Return all environment variables of a job on the last GPU."""
    uuids = (snapshot.gpus[-1].uuid,)
    given = JobAllocation(
        gpus=uuids,
        boot_id="",
        runtime_ids=runtime_ids_of(uuids, snapshot),
        prefers_cuda_uuids=prefers_uuids,
    )
    return gpu_environment(spec, given, **options)


def variables(snapshot, **options):
    """Return the variables that a GPU runtime reads, and assert that the job also gets the UUID."""
    found = all_variables(snapshot, **options)
    assert found.pop("ESNODE_JOB_GPU_UUIDS") == snapshot.gpus[-1].uuid
    return {name: value for name, value in found.items() if "ENV_" not in name}


def test_cuda_indexes_are_given_whenever_they_are_reliable():
    first, second = bare_gpu(0), bare_gpu(1)
    by_uuid = {"CUDA_VISIBLE_DEVICES": second.identity.uuid}
    by_index = {"CUDA_VISIBLE_DEVICES": "1", "CUDA_DEVICE_ORDER": "PCI_BUS_ID"}

    assert variables(snapshot_of(first, second)) == by_index
    assert variables(snapshot_of(second, lost=1)) == by_uuid
    assert variables(snapshot_of(bare_gpu(0, is_mig_enabled=True), second)) == by_uuid


def test_indexes_restart_where_the_other_gpus_are_hidden():
    found = variables(snapshot_of(bare_gpu(0), bare_gpu(1)), hides_other_gpus=True)

    assert found["CUDA_VISIBLE_DEVICES"] == "0"


@pytest.mark.parametrize("hides_other_gpus", [False, True])
def test_node_that_prefers_uuids_gives_them(hides_other_gpus):
    snapshot = snapshot_of(bare_gpu(0), bare_gpu(1))

    found = variables(snapshot, prefers_uuids=True, hides_other_gpus=hides_other_gpus)

    assert found == {"CUDA_VISIBLE_DEVICES": snapshot.gpus[1].uuid}


@pytest.mark.parametrize(
    "fields",
    [
        {"command": ("/opt/bin/vllm", "serve")},
        {"engine": "vllm"},
        {"environment": (("CUDA_DEVICE_ORDER", "PCI_BUS_ID"),)},
    ],
)
def test_job_that_needs_indexes_gets_them_where_uuids_are_preferred(fields):
    snapshot = snapshot_of(bare_gpu(0), bare_gpu(1))

    found = variables(snapshot, spec=replace(SPEC, **fields), prefers_uuids=True)

    assert found["CUDA_VISIBLE_DEVICES"] == "1"


@pytest.mark.parametrize("prefix", ["APPTAINERENV_", "SINGULARITYENV_"])
def test_variables_survive_the_clean_environment_of_apptainer(prefix):
    found = all_variables(snapshot_of(bare_gpu(0), bare_gpu(1)))

    assert found[prefix + "CUDA_VISIBLE_DEVICES"] == "1"
    assert found[prefix + "CUDA_DEVICE_ORDER"] == "PCI_BUS_ID"
    assert found[prefix + "ESNODE_JOB_GPU_UUIDS"] == bare_gpu(1).identity.uuid


@pytest.mark.parametrize(
    ("board", "kfd_ids", "rocr", "hip"),
    [
        ("ab", [2**64 - 2], "GPU-fffffffffffffffe", "0"),
        ("ab", [10, 11], "GPU-000000000000000a,GPU-000000000000000b", "0,1"),
        ("ab", [171, 171], "1,2", "0,1"),
        ("0", [0], "1", "0"),
    ],
)
def test_amd_jobs_get_the_names_that_rocm_uses(tmp_path, board, kfd_ids, rocr, hip):
    write_amd(tmp_path, 0)
    write_amd(tmp_path, 1, unique_id=board.zfill(16))
    split_amd(tmp_path, 1, len(kfd_ids))
    for node, unique_id in zip((2, 111), kfd_ids, strict=False):
        with (tmp_path / f"sys/class/kfd/kfd/topology/nodes/{node}/properties").open("a") as file:
            file.write(f"unique_id {unique_id}\n")
    driver = driver_of(tmp_path)

    found = variables(snapshot_of(*map(driver.read, driver.discover().gpus)))
    assert found == {"ROCR_VISIBLE_DEVICES": rocr, "HIP_VISIBLE_DEVICES": hip}


def test_intel_jobs_are_confined(tmp_path):
    for number, write in enumerate((write_amd, write_xe, write_xe)):
        write(tmp_path, number)
    driver = DrmDriver(Intel(procfs=tmp_path / "proc"), sysfs=tmp_path / "sys")

    assert (
        variables(snapshot_of(*map(driver.read, driver.discover().gpus)))["ZE_AFFINITY_MASK"] == "1"
    )


def capacity(reading):
    return machine_of(snapshot_of(reading), [], PowerHeadroom(), {}, NodeName()).gpus[0]


def test_a_gpu_in_mig_mode_takes_no_job():
    gpu = capacity(bare_gpu(is_mig_enabled=True))
    assert "MIG mode" in unsuitable(resource_request_of(JOB_HERE), gpu).text


@pytest.mark.parametrize(
    ("is_superchip", "processes", "busy", "is_free"),
    [(True, (), 0, True), (True, (), 0.9, False), (True, None, 0, False), (False, (), 0, False)],
)
def test_a_superchip_is_judged_by_processes_and_utilization(is_superchip, processes, busy, is_free):
    identity = replace(bare_gpu().identity, is_superchip=is_superchip)
    gpu = bare_gpu(
        identity=identity, memory_used_bytes=2 << 30, processes=processes, utilization_ratio=busy
    )
    assert (not taken(capacity(gpu))) == is_free
