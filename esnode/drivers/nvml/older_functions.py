"""Calls the predecessors of NVML functions, which NVIDIA's binding no longer wraps.

The binding's unversioned names call the newest version. Source: nvml.h of each driver branch.
"""

import ctypes
from collections.abc import Callable
from typing import NamedTuple

import pynvml

_NOT_AVAILABLE = 2**64 - 1


class ProcessEntry(NamedTuple):
    """One entry of a process list, with the binding's field names."""

    pid: int
    usedGpuMemory: int | None  # noqa: N815


class _ProcessV1(ctypes.Structure):
    _fields_ = (("pid", ctypes.c_uint), ("used_bytes", ctypes.c_ulonglong))


class _ProcessV2(ctypes.Structure):
    _fields_ = (
        *_ProcessV1._fields_,
        ("gpu_instance", ctypes.c_uint),
        ("compute_instance", ctypes.c_uint),
    )


class _FabricV1(ctypes.Structure):
    _fields_ = (
        ("cluster_uuid", ctypes.c_ubyte * 16),
        ("status", ctypes.c_uint),
        ("clique", ctypes.c_uint),
        ("state", ctypes.c_ubyte),
    )


ListProcesses = Callable[[pynvml.c_nvmlDevice_t], list[ProcessEntry]]


def older_process_lists(kind: str) -> tuple[ListProcesses, ListProcesses]:
    """Return the functions of drivers before 510 for `Compute` or `Graphics`, the newer first."""
    name = f"nvmlDeviceGet{kind}RunningProcesses"
    return _process_list(f"{name}_v2", _ProcessV2), _process_list(name, _ProcessV1)


def _process_list(name: str, entry_type: type[ctypes.Structure]) -> ListProcesses:
    def list_processes(handle: pynvml.c_nvmlDevice_t) -> list[ProcessEntry]:
        function = pynvml._nvmlGetFunctionPointer(name)
        count = ctypes.c_uint(0)
        code = function(handle, ctypes.byref(count), None)
        if code != pynvml.NVML_ERROR_INSUFFICIENT_SIZE:
            pynvml._nvmlCheckReturn(code)
            return []
        count.value = 2 * count.value + 5  # processes may start before the second call
        entries = (entry_type * count.value)()
        pynvml._nvmlCheckReturn(function(handle, ctypes.byref(count), entries))
        return [
            ProcessEntry(
                entry.pid, None if entry.used_bytes == _NOT_AVAILABLE else entry.used_bytes
            )
            for entry in entries[: count.value]
        ]

    list_processes.__name__ = name
    return list_processes


def older_driver_model(handle: pynvml.c_nvmlDevice_t) -> list[int]:
    """Return the present and the pending Windows driver model, before driver 555."""
    present = ctypes.c_uint()
    pending = ctypes.c_uint()
    function = pynvml._nvmlGetFunctionPointer("nvmlDeviceGetDriverModel")
    pynvml._nvmlCheckReturn(function(handle, ctypes.byref(present), ctypes.byref(pending)))
    return [present.value, pending.value]


def older_fabric_info(handle: pynvml.c_nvmlDevice_t) -> pynvml.c_nvmlGpuFabricInfo_v2_t:
    """Return the fabric's state before driver 550, which knows nothing of its health."""
    older = _FabricV1()
    info = pynvml.c_nvmlGpuFabricInfo_v2_t()
    function = pynvml._nvmlGetFunctionPointer("nvmlDeviceGetGpuFabricInfo")
    pynvml._nvmlCheckReturn(function(handle, ctypes.byref(older)))
    info.clusterUuid = older.cluster_uuid
    info.cliqueId = older.clique
    info.state = older.state
    info.status = older.status
    return info


def wait_for_event(
    event_set: pynvml.c_nvmlEventSet_t, milliseconds: int
) -> pynvml.c_nvmlEventData_t:
    """Call nvmlEventSetWait_v2, or its predecessor before driver 450."""
    try:
        return pynvml.nvmlEventSetWait_v2(event_set, milliseconds)
    except pynvml.NVMLError as error:
        if error.value != pynvml.NVML_ERROR_FUNCTION_NOT_FOUND:
            raise
    data = pynvml.c_nvmlEventData_t()  # the older structure is its beginning
    function = pynvml._nvmlGetFunctionPointer("nvmlEventSetWait")
    pynvml._nvmlCheckReturn(function(event_set, ctypes.byref(data), ctypes.c_uint(milliseconds)))
    return data
