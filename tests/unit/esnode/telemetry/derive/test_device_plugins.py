"""The GPU IDs that each vendor's Kubernetes device plugin or DRA driver uses are matched to the
right GPU.
"""

import pytest

from esnode.drivers.pod_resources import parse_pod_resources
from esnode.model.readings.gpu import GpuIdentity
from esnode.model.readings.sample import Reading
from esnode.model.readings.work import AllocationReading
from esnode.telemetry.derive.allocations import derive_gpu_jobs, find_gpu
from tests.support.builders.driver_snapshots import snapshot_of
from tests.support.builders.drm_trees import split_amd, write_amd
from tests.support.builders.samples import sample
from tests.support.fakes.kubelets import claim, container, pod
from tests.support.harness.hardware.amd_drivers import driver_of

GPU = GpuIdentity(
    uuid="GPU-a", index=0, name="", vendor="", pci_bus_id="0000:c1:00.0", minor_number=1
)


@pytest.mark.parametrize(
    ("devices", "claims", "uuid"),
    [
        ({"amd.com/gpu": ["0000:c1:00.0"], "nvidia.com/sriov_ib": ["0000:0c:00.2"]}, b"", "GPU-a"),
        ({"gpu.intel.com/xe": ["card1-0"]}, b"", "GPU-a"),
        ({"nvidia.com/gpu": ["0"]}, b"", "GPU-a"),
        ({}, claim("gpu.intel.com", "0000-c1-00-0-0x0bd5"), "GPU-a"),
        ({"amd.com/cpx_nps4": ["amdgpu_xcp_3"]}, b"", None),
    ],
)
def test_an_allocated_gpu_is_resolved_or_kept_as_unknown(devices, claims, uuid):
    (allocation,) = parse_pod_resources(pod("ml", "train", container("main", devices, claims)))

    assert find_gpu(allocation.device, [GPU], {})[0] == uuid


def test_a_pod_on_an_amd_partition_is_attributed_to_its_card(tmp_path):
    for card in (0, 1):
        write_amd(tmp_path, card)
    split_amd(tmp_path, 1, 2)
    with (tmp_path / "sys/class/kfd/kfd/topology/nodes/111/properties").open("a") as file:
        file.write("drm_render_minor 137\n")
    for device in ("amdgpu_xcp_7/drm/renderD137", "amdgpu_xcp_8/drm/renderD138"):
        (tmp_path / "sys/devices/platform" / device).mkdir(parents=True)
    driver = driver_of(tmp_path)
    gpus = snapshot_of(*map(driver.read, driver.discover().gpus)).gpus
    main = container("main", {"amd.com/dpx_nps1": ["amdgpu_xcp_7", "amdgpu_xcp_8"]}, b"")
    kubelet = AllocationReading(allocations=parse_pod_resources(pod("ml", "train", main)))

    found = derive_gpu_jobs(Reading(kubelet=sample(kubelet, 0)), gpus, now=0)
    assert [(job.uuid, job.pod) for job in found.jobs] == [(gpus[1].uuid, "train")]
    assert found.unplaced == ("amdgpu_xcp_8",)
