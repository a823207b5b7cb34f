"""Groups a node's GPUs by job, for `LockstepLoads`."""

import zlib
from collections import Counter
from collections.abc import Mapping

from esnode.power.measure.demand._lockstep import GpuUse
from esnode.readings._clock_causes import clock_cause
from esnode.readings.gpu import GpuReading
from esnode.readings.snapshot import Snapshot

_OTHER_ROLES = ("ray::", "vllm", "sglang")
"""Process names of workers that share a job with trainers, but do not wait for them."""


def gpu_uses(snapshot: Snapshot, gangs: Mapping[str, str]) -> dict[str, GpuUse]:
    """Describe each GPU's work. `gangs` has the gang of each GPU that is in one.

    Owners of a single GPU share the group of unknown owners: a job may run one pod per GPU.
    """
    owners = {
        use.uuid: f"{use.kind}/{use.namespace}/{use.pod or use.job_id}"
        for use in snapshot.gpu_jobs.jobs
    }
    sizes = Counter(owners.values())
    jobs = {gpu: owner for gpu, owner in owners.items() if sizes[owner] > 1} | dict(gangs)
    is_uniform = len(_models(snapshot)) == 1
    return {
        gpu.uuid: GpuUse(
            job=jobs.get(gpu.uuid, ""),
            is_gang=gpu.uuid in gangs,
            pids=_pids(gpu.reading),
            follows_power=is_uniform and _follows_power(gpu.reading),
        )
        for gpu in snapshot.gpus
    }


def model_digest(snapshot: Snapshot) -> str:
    """Return a short text that is equal on nodes whose clocks can be compared."""
    return f"{zlib.crc32(ascii((len(snapshot.gpus), _models(snapshot))).encode()) & 0xFFFF:04x}"


def _models(snapshot: Snapshot) -> list[str]:
    return sorted({gpu.reading.identity.name for gpu in snapshot.gpus if gpu.reading})


def _pids(reading: GpuReading | None) -> frozenset[int] | None:
    if reading is None or reading.processes is None:
        return None
    return frozenset(process.pid for process in reading.processes)


def _follows_power(reading: GpuReading | None) -> bool:
    if reading is None or clock_cause(reading) not in (None, "power"):
        return False
    names = ((process.name or "").lower() for process in reading.processes or ())
    return not any(name.startswith(_OTHER_ROLES) for name in names)
