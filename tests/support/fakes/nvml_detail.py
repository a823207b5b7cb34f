"""The stand-in NVML's answers about NVLinks, traffic, activity, fabric and MIG instances.

The values of the regular, fast reading are in `nvml_gpu`.
"""

from collections.abc import Callable
from typing import Any

import pynvml

from tests.support.fakes.nvml_gpu import (
    INVALID_ARGUMENT,
    NOT_SUPPORTED,
    SUCCESS,
    MigDevice,
    StandInGpu,
    give,
    give_handle,
    give_text,
    number_of,
    pointer_number,
)

LINKS = 18
TRANSMIT_KIB, RECEIVE_KIB = 138, 139
REPLAY, RECOVERY, CRC, SPEED, STATE = 161, 162, 163, 164, 165
_INSTANCE_HANDLES = 500_000


def add_links(gpu: StandInGpu, count: int = LINKS) -> None:
    """Give a device as many NVLinks to switches as an H100 has."""
    gpu.field_values[91] = count
    for link in range(count):
        gpu.link_values |= {
            (TRANSMIT_KIB, link): 1000 + link,
            (RECEIVE_KIB, link): 2000 + link,
            (REPLAY, link): 0,
            (RECOVERY, link): 0,
            (CRC, link): link,
            (SPEED, link): 26_562,
            (STATE, link): 1,
        }
    gpu.tables["nvmlDeviceGetNvLinkVersion"] = {(link,): 6 for link in range(count)}
    gpu.tables["nvmlDeviceGetNvLinkRemoteDeviceType"] = {(link,): 2 for link in range(count)}


def _alloc(library: Any, reference: object) -> int:
    number = max(library.gpm_samples, default=0) + 1
    library.gpm_samples[number] = {}
    return give_handle(reference, number)


def _free(library: Any, sample: object) -> int:
    return INVALID_ARGUMENT if library.gpm_samples.pop(pointer_number(sample), None) is None else 0


def _sample(library: Any, handle: object, sample: object) -> int:
    gpu = library.find(handle)
    if gpu is None:
        return INVALID_ARGUMENT
    gpu.wait_if_hanging("nvmlGpmSampleGet")
    if gpu.lost_code is not None:
        return int(gpu.lost_code)
    if not gpu.gpm:
        return NOT_SUPPORTED
    library.gpm_samples[pointer_number(sample)] = dict(gpu.gpm)
    return SUCCESS


def _sample_mig(library: Any, handle: object, number: object, sample: object) -> int:
    gpu = library.find(handle)
    for device in gpu.mig:
        if device.gpu_instance == number_of(number) and device.gpm:
            library.gpm_samples[pointer_number(sample)] = dict(device.gpm)
            return SUCCESS
    return NOT_SUPPORTED


def _compare(library: Any, reference: Any) -> int:
    asked = reference._obj
    before = library.gpm_samples.get(pointer_number(asked.sample1))
    after = library.gpm_samples.get(pointer_number(asked.sample2))
    if not before or not after or before is after:
        return INVALID_ARGUMENT
    for metric in asked.metrics[: asked.numMetrics]:
        value = after.get(metric.metricId)
        metric.nvmlReturn = NOT_SUPPORTED if value is None else SUCCESS
        metric.value = value or 0.0
    return SUCCESS


def _open_mig(library: Any, handle: object, index: object, reference: object) -> int:
    gpu = library.find(handle)
    if number_of(index) >= len(gpu.mig):
        return pynvml.NVML_ERROR_NOT_FOUND
    place = 100 + 10 * library.gpus.index(gpu) + number_of(index)
    return give_handle(reference, library.sessions * 1000 + place)


def _open_instance(library: Any, handle: object, number: object, reference: object) -> int:
    gpu = library.find(handle)
    if "nvmlDeviceGetGpuInstanceById" in gpu.codes:
        return int(gpu.codes["nvmlDeviceGetGpuInstanceById"])
    place = 100 * library.gpus.index(gpu) + number_of(number)
    return give_handle(reference, _INSTANCE_HANDLES + place)


def _place(library: Any, handle: object, reference: Any) -> int:
    gpu, number = divmod(pointer_number(handle) - _INSTANCE_HANDLES, 100)
    device = next(one for one in library.gpus[gpu].mig if one.gpu_instance == number)
    placement = reference._obj.placement
    placement.start, placement.size = device.placement
    return SUCCESS


def _common_ancestor(library: Any, one: object, other: object, reference: object) -> int:
    first, second = library.find(one), library.find(other)
    is_near = first.numa_nodes == second.numa_nodes
    return give(reference, pynvml.NVML_TOPOLOGY_NODE if is_near else pynvml.NVML_TOPOLOGY_SYSTEM)


def _fabric(library: Any, handle: object, reference: Any) -> int:
    info = reference._obj  # the real library would crash unless this is passed by reference
    state, mask = library.find(handle).fabric
    info.state, info.healthMask, info.cliqueId, info.status = state, mask, 7, SUCCESS
    for place in range(16):
        info.clusterUuid[place] = place
    return SUCCESS


def _histogram(library: Any, handle: object, reference: Any) -> int:
    reference._obj.max = 2560
    return SUCCESS


def _sram_status(library: Any, handle: object, reference: Any) -> int:
    reference._obj.bThresholdExceeded = library.is_sram_threshold_exceeded
    return SUCCESS


LIBRARY_CALLS: dict[str, Callable[..., int]] = {
    "nvmlGpmSampleAlloc": _alloc,
    "nvmlGpmSampleFree": _free,
    "nvmlGpmSampleGet": _sample,
    "nvmlGpmMigSampleGet": _sample_mig,
    "nvmlGpmMetricsGet": _compare,
    "nvmlDeviceGetMigDeviceHandleByIndex": _open_mig,
    "nvmlDeviceGetGpuInstanceById": _open_instance,
    "nvmlGpuInstanceGetInfo": _place,
    "nvmlGpuInstanceGetComputeInstanceById": lambda library, parent, number, reference: give_handle(
        reference, pointer_number(parent)
    ),
    "nvmlComputeInstanceGetInfo_v2": _place,
    "nvmlDeviceGetTopologyCommonAncestor": _common_ancestor,
    "nvmlDeviceGetP2PStatus": lambda library, one, other, what, reference: give(
        reference, pynvml.NVML_P2P_STATUS_OK
    ),
    "nvmlDeviceGetGpuFabricInfoV": _fabric,
    "nvmlDeviceGetRowRemapperHistogram": _histogram,
    "nvmlDeviceGetSramEccErrorStatus": _sram_status,
}
"""Handlers for the NVML functions whose first argument is no device, or that involve
other devices.
"""


def answer_mig(device: MigDevice, name: str, rest: tuple[Any, ...]) -> int:
    """Answer an NVML call on a MIG device's handle."""
    match name:
        case "nvmlDeviceGetUUID":
            return give_text(rest[0], device.uuid)
        case "nvmlDeviceGetName":
            return give_text(rest[0], device.name)
        case "nvmlDeviceGetGpuInstanceId":
            return give(rest[0], device.gpu_instance)
        case "nvmlDeviceGetComputeInstanceId":
            return give(rest[0], device.compute_instance)
        case "nvmlDeviceGetAttributes_v2":
            attributes = rest[0]._obj
            attributes.multiprocessorCount = device.multiprocessors
            attributes.computeInstanceSliceCount, attributes.gpuInstanceSliceCount = device.slices
            attributes.memorySizeMB = device.memory_total_bytes >> 20
            return SUCCESS
        case "nvmlDeviceGetMemoryInfo":
            memory = rest[0]._obj
            memory.total, memory.used = device.memory_total_bytes, device.memory_used_bytes
            return SUCCESS
        case "nvmlDeviceGetMemoryErrorCounter":
            return give(rest[-1], device.uncorrected_errors)
        case "nvmlDeviceGetBAR1MemoryInfo" if device.bar1 is not None:
            rest[0]._obj.bar1Total, rest[0]._obj.bar1Used = device.bar1
            return SUCCESS
        case _:
            return NOT_SUPPORTED
