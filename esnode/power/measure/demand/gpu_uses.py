"""Describes the work on each GPU, from a telemetry snapshot.

The power planner uses this to decide how long a GPU keeps its power through a pause, and whether
its limit may be shifted within its *gang*: a job whose GPUs run in lockstep, so that the slowest
sets the pace.
"""

import zlib
from collections.abc import Mapping
from typing import NamedTuple

from esnode.model.readings.clock_causes import clock_cause
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.snapshot import Snapshot

_OTHER_ROLES = ("ray::", "vllm", "sglang")
"""Process names of workers that share a job with trainers, but do not wait for them."""
_DAEMONS = ("nvidia-cuda-mps", "nv-hostengine")
"""These keep a GPU open between jobs."""
_UNUSED_BYTES_MAX = 1024**3
"""A driver uses less GPU memory by itself. More reveals a process that is not visible."""


class GpuUse(NamedTuple):
    """What telemetry and the scheduler know about a GPU's work."""

    gang: str = ""
    is_open: bool = False
    """A program has the GPU open, although it may be pausing."""
    pids: frozenset[int] = frozenset()
    """The visible processes."""
    follows_power: bool = True
    """False if more watts would not speed up the job, as when heat holds the clock."""


def gpu_uses(snapshot: Snapshot, gangs: Mapping[str, str]) -> dict[str, GpuUse]:
    """Describe each GPU that has a reading. `gangs` has the gang of each GPU that is in one."""
    is_uniform = len(_models(snapshot)) == 1
    uses = {}
    for gpu in snapshot.gpus:
        if gpu.reading is None:
            continue
        pids = frozenset(
            process.pid
            for process in gpu.reading.work_processes
            if not (process.name or "").startswith(_DAEMONS)
        )
        uses[gpu.uuid] = GpuUse(
            gang=gangs.get(gpu.uuid, ""),
            is_open=bool(pids) or _has_hidden_process(gpu.reading),
            pids=pids,
            follows_power=is_uniform and _follows_power(gpu.reading),
        )
    return uses


def model_digest(snapshot: Snapshot) -> str:
    """Return a short text that is equal on nodes whose clocks can be compared."""
    checksum = zlib.crc32(ascii((len(snapshot.gpus), _models(snapshot))).encode())
    return f"{checksum & 0xFFFF:04x}"


def _models(snapshot: Snapshot) -> list[str]:
    return sorted({gpu.reading.identity.name for gpu in snapshot.gpus if gpu.reading})


def _has_hidden_process(reading: GpuReading) -> bool:
    unexplained_bytes = (reading.memory_used_bytes or 0) - reading.desktop_memory_bytes
    return reading.unlisted_process_count > 0 or unexplained_bytes > _UNUSED_BYTES_MAX


def _follows_power(reading: GpuReading) -> bool:
    if clock_cause(reading) not in (None, "power"):
        return False
    names = ((process.name or "").lower() for process in reading.processes or ())
    return not any(name.startswith(_OTHER_ROLES) for name in names)
