"""Lists processes that hold a GPU context.

The caller resolves names, because NVML's lookup needs the process's PID namespace.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import pynvml

from esnode.drivers.nvml.fields import NvmlFieldReader
from esnode.drivers.nvml.older_functions import older_process_lists
from esnode.model.readings.gpu import GpuProcess

ReadName = Callable[[int], str | None]
"""Gives a process's name, or ``None`` for one that is gone or not visible."""

_PROCESS_LISTS: dict[str, Sequence[Callable[..., Sequence[Any]]]] = {
    "compute": (pynvml.nvmlDeviceGetComputeRunningProcesses_v3, *older_process_lists("Compute")),
    "graphics": (pynvml.nvmlDeviceGetGraphicsRunningProcesses_v3, *older_process_lists("Graphics")),
}
_LONG_ENTRY_DRIVERS = re.compile(r"535\.[0-8][0-9](\..*)?")
"""Drivers 535.43 to 535.86 fill the `_v3` lists with entries of 32 bytes instead of 24. Their `_v2`
lists have the usual layout (XuehaiPan/nvitop, pull requests 79 and 89).
"""


def read_processes(
    fields: NvmlFieldReader,
    read_name: ReadName,
    memory_total_bytes: int | None,
    *,
    driver_version: str | None = None,
) -> tuple[GpuProcess, ...] | None:
    """List processes by PID. A process in both lists counts as compute.

    Returns None without the compute list, rather than a misleading partial result.

    Raises:
        DeviceGone: as `NvmlFieldReader.take`.
    """
    first = 1 if _LONG_ENTRY_DRIVERS.fullmatch(driver_version or "") else 0
    compute, graphics = (
        fields.take_newest(f"processes.{kind}", versions[first:], fields.handle)
        for kind, versions in _PROCESS_LISTS.items()
    )
    if compute is None:
        return None
    computing = _sum_by_pid(compute, memory_total_bytes)
    drawing = _sum_by_pid(graphics or (), memory_total_bytes)
    return tuple(
        GpuProcess(
            pid=pid,
            kind="compute" if pid in computing else "graphics",
            name=read_name(pid),
            memory_used_bytes=_larger(computing.get(pid), drawing.get(pid)),
            has_graphics_context=pid in computing and pid in drawing,
        )
        for pid in sorted({*computing, *drawing})
    )


def _sum_by_pid(
    entries: Iterable[pynvml.nvmlFriendlyObject], memory_total_bytes: int | None
) -> dict[int, int | None]:
    """Add up a process's entries: it has one for each MIG instance that it uses."""
    used_of: dict[int, int | None] = {}
    for entry in entries:
        used = entry.usedGpuMemory
        if used is not None and memory_total_bytes is not None and used > memory_total_bytes:
            # Exceeds device memory: a struct version mismatch.
            used = None
        if entry.pid in used_of:
            known = used_of[entry.pid]
            used = None if used is None or known is None else used + known
        used_of[entry.pid] = used
    return used_of


def _larger(first: int | None, other: int | None) -> int | None:
    """Return the larger value: both lists report the process's total memory."""
    if first is None or other is None:
        return other if first is None else first
    return max(first, other)
