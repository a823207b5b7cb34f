"""The stand-in NVML library has the binary interface of NVIDIA's."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.fakes.nvml_library.library import XID_EVENT, NvmlLibrary, compile_library

SIZES = {
    "PciInfo": "nvmlPciInfo_t",
    "Memory": "c_nvmlMemory_t",
    "MemoryV2": "c_nvmlMemory_v2_t",
    "ProcessInfo": "c_nvmlProcessInfo_v2_t",
    "ProcessSample": "c_nvmlProcessUtilizationSample_t",
    "FieldValue": "c_nvmlFieldValue_t",
    "Attributes": "c_nvmlDeviceAttributes",
    "GpuInstanceProfile": "c_nvmlGpuInstanceProfileInfo_t",
    "GpuInstanceProfileV2": "c_nvmlGpuInstanceProfileInfo_v2_t",
    "ComputeInstanceProfile": "c_nvmlComputeInstanceProfileInfo_t",
    "ComputeInstanceProfileV2": "c_nvmlComputeInstanceProfileInfo_v2_t",
    "GpuInstanceInfo": "c_nvmlGpuInstanceInfo_t",
    "ComputeInstanceInfo": "c_nvmlComputeInstanceInfo_t",
    "FabricInfo": "c_nvmlGpuFabricInfo_v3_t",
    "GpmMetric": "c_nvmlGpmMetric_t",
    "EventData": "c_nvmlEventData_t",
}


def run_python(library: NvmlLibrary, code: str) -> list[str]:
    """Run lines with NVIDIA's binding over the library, in a process of their own."""
    done = subprocess.run(
        [sys.executable, "-c", f"from pynvml import *\nnvmlInit()\n{code}"],
        env={**os.environ, **library.environment},
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.fixture
def library(tmp_path: Path) -> NvmlLibrary:
    return NvmlLibrary(tmp_path)


def test_struct_sizes_match_the_vendor_binding(tmp_path: Path) -> None:
    import ctypes

    import pynvml

    compile_library()
    asserts = [
        f'_Static_assert(sizeof({ours}) == {ctypes.sizeof(getattr(pynvml, theirs))}, "{ours}");'
        for ours, theirs in SIZES.items()
    ]
    source = tmp_path / "sizes.c"
    source.write_text("\n".join(['#include "abi.h"', *asserts, ""]))
    folder = Path(__file__).parents[4] / "support/fakes/nvml_library"

    done = subprocess.run(
        ["cc", "-std=gnu11", "-fsyntax-only", f"-I{folder}", str(source)],
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stderr


def test_a_change_is_seen_by_a_process_that_runs(library: NvmlLibrary) -> None:
    said = run_python(
        library,
        f"""
h = nvmlDeviceGetHandleByIndex(1)
print(nvmlDeviceGetPowerUsage(h))
open({library.environment["NVML_LIBRARY_STATE"]!r}, "a").write("gpu.1.power_usage = 412000\\n")
print(nvmlDeviceGetPowerUsage(h), nvmlDeviceGetPowerUsage(nvmlDeviceGetHandleByIndex(0)))
nvmlDeviceSetPowerManagementLimit(h, 450000)
""",
    )

    assert said == ["69850", "412000 69850"]
    assert library.read("gpu.1.power_limit") == "450000"


def test_fake_library_provides_links_fabric_topology_and_activity(library: NvmlLibrary) -> None:
    library.change({"gpu.1.field.138.17": 2**40, "gpu.0.topology.1": 30, "gpu.0.gpm.2": 43.5})
    library.change({"gpu.0.p2p.2.1": 0})

    said = run_python(
        library,
        """
a, b = nvmlDeviceGetHandleByIndex(0), nvmlDeviceGetHandleByIndex(1)
print(nvmlDeviceGetNvLinkState(b, 17), nvmlDeviceGetNvLinkVersion(b, 17))
print(nvmlDeviceGetFieldValues(b, [(138, 17)])[0].value.ullVal)
print(nvmlDeviceGetTopologyCommonAncestor(a, b), nvmlDeviceGetP2PStatus(a, b, 2))
print(len(nvmlDeviceGetTopologyNearestGpus(a, 30)), nvmlDeviceGetPcieThroughput(a, 1))
info = c_nvmlGpuFabricInfo_v3_t()
nvmlDeviceGetGpuFabricInfoV(a, byref(info))
print(info.state)
first, second = nvmlGpmSampleAlloc(), nvmlGpmSampleAlloc()
nvmlGpmSampleGet(a, first), nvmlGpmSampleGet(a, second)
wanted = c_nvmlGpmMetricsGet_t(version=1, numMetrics=1, sample1=first, sample2=second)
wanted.metrics[0].metricId = 2
print(nvmlGpmMetricsGet(wanted).metrics[0].value)
""",
    )

    assert said == ["1 6", str(2**40), "30 0", "1 6346", "3", "43.5"]


def test_fake_library_provides_mig_devices_and_instances(library: NvmlLibrary) -> None:
    library.switch_mig_on(0, 3, 1)

    said = run_python(
        library,
        """
h = nvmlDeviceGetHandleByIndex(0)
mig = nvmlDeviceGetMigDeviceHandleByIndex(h, 1)
print(nvmlDeviceGetUUID(mig), nvmlDeviceGetMemoryInfo(mig).total >> 20)
print(nvmlDeviceGetGpuInstanceId(mig), nvmlDeviceGetComputeInstanceId(mig))
print(nvmlDeviceGetAttributes(mig).multiprocessorCount)
profile = nvmlDeviceGetGpuInstanceProfileInfo(h, NVML_GPU_INSTANCE_PROFILE_3_SLICE)
found, count = (c_nvmlGpuInstance_t * profile.instanceCount)(), c_uint()
nvmlDeviceGetGpuInstances(h, profile.id, found, byref(count))
info = nvmlGpuInstanceGetInfo(found[0])
print(count.value, info.id, info.placement.start, info.placement.size)
instance = nvmlDeviceGetGpuInstanceById(h, 2)
print(nvmlGpuInstanceGetInfo(instance).placement.start)
print(nvmlComputeInstanceGetInfo(nvmlGpuInstanceGetComputeInstanceById(instance, 0)).id)
""",
    )

    assert said[:2] == ["MIG-00000001-0000-4000-8000-000000000000 9984", "2 0"]
    assert said[2:] == ["16", "1 1 0 4", "4", "0"]


def test_an_event_reaches_the_set_that_waits_for_it(library: NvmlLibrary) -> None:
    library.happen(0, XID_EVENT, 31)
    state = library.environment["NVML_LIBRARY_STATE"]

    said = run_python(
        library,
        f"""
events = nvmlEventSetCreate()
nvmlDeviceRegisterEvents(nvmlDeviceGetHandleByIndex(1), {XID_EVENT}, events)
try:
    nvmlEventSetWait(events, 10)
except NVMLError_Timeout:
    print("none")
open({state!r}, "a").write("event.2 = 0 8 43\\nevent.3 = 1 8 79\\n")
found = nvmlEventSetWait(events, 1000)
print(found.eventType, found.eventData, nvmlDeviceGetIndex(found.device))
""",
    )

    assert said == ["none", "8 79 1"]


def test_a_program_keeps_the_version_that_it_has_loaded(library: NvmlLibrary) -> None:
    state = library.environment["NVML_LIBRARY_STATE"]
    library.install("595.10")
    library.load_module("595.10")

    said = run_python(
        library,
        f"""
print(nvmlSystemGetNVMLVersion(), nvmlSystemGetDriverVersion())
open({state!r}, "a").write("driver_version = 600.1\\n")
try:
    nvmlInit()
except NVMLError_LibRmVersionMismatch:
    print("mismatch")
""",
    )

    assert said == ["13.595.10 595.10", "mismatch"]
