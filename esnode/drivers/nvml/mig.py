"""Read-only enumeration of MIG GPU instances and their compute instances.

MIG (Multi-Instance GPU) divides a GPU into *GPU instances*, each with its own memory, and those
into *compute instances*. NVML has one *MIG device* for each compute instance. A *profile* such as
``3g.40gb`` gives the number of compute slices and the memory. A *placement* is ``start:size`` in
slices.
"""

import math
import re
from collections.abc import Callable

import pynvml

from cluster.base.structs import replace
from esnode.drivers.nvml.faults import describe, raise_if_gone
from esnode.drivers.nvml.fields import NvmlFieldReader
from esnode.model.readings.gpu import EccCount
from esnode.model.readings.gpu_detail import ComputeInstance, GpuInstance

_MEBIBYTE = 1 << 20
_GIBIBYTE = 1 << 30
_MEMORY_SLICES = 8
# The profile at the end of a device name, such as "NVIDIA A100-SXM4-40GB MIG 1g.5gb".
_PROFILE = re.compile(r"\bMIG (\S+)$")
# The compute instance's prefix, "1c." in "1c.3g.20gb". The rest is the GPU instance's profile.
_GPU_INSTANCE_PROFILE = re.compile(r"^\d+c\.")

ReadActivity = Callable[[NvmlFieldReader, int], tuple[tuple[str, float], ...]]
"""Reads the activity of a GPU instance, by ID."""


def read_instances(
    fields: NvmlFieldReader, read_activity: ReadActivity
) -> tuple[GpuInstance, ...] | None:
    """Read the MIG instances; None if MIG is disabled."""
    mode = fields.take("instances", pynvml.nvmlDeviceGetMigMode, fields.handle)
    if mode is None or not mode[0]:
        return None
    count = fields.take("instances", pynvml.nvmlDeviceGetMaxMigDeviceCount, fields.handle) or 0
    instances: dict[int, GpuInstance] = {}
    fields = fields.of_parts()
    for index in range(count):
        device = _open(fields, index)
        if device is None:
            continue
        number = fields.take("instances.id", pynvml.nvmlDeviceGetGpuInstanceId, device)
        if number is None:
            continue
        compute = _read_compute_instance(fields, device, number)
        if number not in instances:
            profile = _GPU_INSTANCE_PROFILE.sub("", compute.profile)
            instances[number] = _read_gpu_instance(fields, device, number, profile, read_activity)
        instance = instances[number]
        instances[number] = replace(
            instance, compute_instances=(*instance.compute_instances, compute)
        )
    return tuple(instances[number] for number in sorted(instances))


def _open(fields: NvmlFieldReader, index: int) -> pynvml.c_nvmlDevice_t | None:
    """Return the MIG device at an index, or None; most indices are unused."""
    try:
        return pynvml.nvmlDeviceGetMigDeviceHandleByIndex(fields.handle, index)
    except pynvml.NVMLError as error:
        function = "nvmlDeviceGetMigDeviceHandleByIndex"
        raise_if_gone(function, error.value)
        if error.value != pynvml.NVML_ERROR_NOT_FOUND:
            fields.mark_absent("instances", describe(function, error.value))
        return None


def _read_gpu_instance(
    fields: NvmlFieldReader,
    device: pynvml.c_nvmlDevice_t,
    number: int,
    profile: str,
    read_activity: ReadActivity,
) -> GpuInstance:
    """Read the resources shared by a GPU instance's compute instances."""
    memory = fields.take("instances.memory", pynvml.nvmlDeviceGetMemoryInfo, device)
    bar1 = fields.take("instances.bar1", pynvml.nvmlDeviceGetBAR1MemoryInfo, device)
    # Nothing else is counted for each instance (nvml.h, nvmlDeviceGetMemoryErrorCounter).
    errors = fields.take(
        "instances.ecc",
        pynvml.nvmlDeviceGetMemoryErrorCounter,
        device,
        pynvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED,
        pynvml.NVML_VOLATILE_ECC,
        pynvml.NVML_MEMORY_LOCATION_SRAM,
    )
    ecc = EccCount(error="uncorrected", scope="volatile", location="sram", errors_total=errors or 0)
    handle = fields.take(
        "instances.placement", pynvml.nvmlDeviceGetGpuInstanceById, fields.handle, number
    )
    info = None
    if handle is not None:
        info = fields.take("instances.placement", pynvml.nvmlGpuInstanceGetInfo, handle)
    return GpuInstance(
        gpu_instance=number,
        profile=profile,
        placement=None if info is None else f"{info.placement.start}:{info.placement.size}",
        memory_total_bytes=None if memory is None else memory.total,
        memory_used_bytes=None if memory is None else memory.used,
        bar1_total_bytes=None if bar1 is None else bar1.bar1Total,
        bar1_used_bytes=None if bar1 is None else bar1.bar1Used,
        ecc=() if errors is None else (ecc,),
        activity=read_activity(fields, number),
    )


def _read_compute_instance(
    fields: NvmlFieldReader, device: pynvml.c_nvmlDevice_t, gpu_instance: int
) -> ComputeInstance:
    number = fields.take("instances.compute_id", pynvml.nvmlDeviceGetComputeInstanceId, device)
    uuid = fields.take("instances.uuid", pynvml.nvmlDeviceGetUUID, device)
    attributes = fields.take("instances.attributes", pynvml.nvmlDeviceGetAttributes_v2, device)
    return ComputeInstance(
        compute_instance=number or 0,
        uuid=uuid or "",
        profile=_read_profile(fields, device, attributes),
        multiprocessor_count=None if attributes is None else attributes.multiprocessorCount,
        placement=_read_placement(fields, gpu_instance, number or 0),
    )


def _read_placement(fields: NvmlFieldReader, gpu_instance: int, number: int) -> str | None:
    what = "instances.compute_placement"
    parent = fields.take(what, pynvml.nvmlDeviceGetGpuInstanceById, fields.handle, gpu_instance)
    if parent is None:
        return None
    own = fields.take(what, pynvml.nvmlGpuInstanceGetComputeInstanceById, parent, number)
    info = None if own is None else fields.take(what, pynvml.nvmlComputeInstanceGetInfo_v2, own)
    return None if info is None else f"{info.placement.start}:{info.placement.size}"


def _read_profile(
    fields: NvmlFieldReader,
    device: pynvml.c_nvmlDevice_t,
    attributes: pynvml.c_nvmlDeviceAttributes | None,
) -> str:
    """Take the profile from the device name, or compute it for drivers before 470."""
    name = fields.take("instances.name", pynvml.nvmlDeviceGetName, device)
    match = _PROFILE.search(name or "")
    if match is not None:
        return match[1]
    device_memory = fields.take("instances.profile", pynvml.nvmlDeviceGetMemoryInfo, fields.handle)
    if attributes is None or device_memory is None:
        return ""
    return profile_name(
        compute_slices=attributes.computeInstanceSliceCount,
        gpu_slices=attributes.gpuInstanceSliceCount,
        memory_bytes=attributes.memorySizeMB * _MEBIBYTE,
        device_bytes=device_memory.total,
    )


def profile_name(
    *, compute_slices: int, gpu_slices: int, memory_bytes: int, device_bytes: int
) -> str:
    """Name a profile as ``nvidia-smi`` does, with memory in eighths of the device's.

    Device memory is rounded up to GiB: 81559 MiB is 80, so an eighth is 10.
    """
    eighths = math.ceil(memory_bytes * _MEMORY_SLICES / device_bytes)
    gigabytes = math.floor(eighths * math.ceil(device_bytes / _GIBIBYTE) / _MEMORY_SLICES + 0.5)
    prefix = "" if compute_slices == gpu_slices else f"{compute_slices}c."
    return f"{prefix}{gpu_slices}g.{gigabytes}gb"
