"""Finds the shared jobs that endanger their neighbours by using more GPU memory than declared."""

from collections import Counter
from collections.abc import Mapping, Sequence

from esnode.base.text import size, stated_size
from esnode.jobs.inventory.gpu_memory import process_bytes
from esnode.jobs.inventory.workloads import Workload
from esnode.jobs.placement.rules.sharing import allowed_bytes
from esnode.model.readings.snapshot import Snapshot

EXCESS_SECONDS = 10.0
"""A shorter peak is tolerated."""


class SharedMemoryWatch:
    """Times how long each shared job with neighbours has stayed above its memory."""

    def __init__(self) -> None:
        self.to_stop: Mapping[str, str] = {}
        """The jobs that have exceeded their memory for too long, with the reason."""
        self._above_since: dict[str, float] = {}

    def observe(self, snapshot: Snapshot, workloads: Sequence[Workload]) -> None:
        """Advance the timers. Only a newer reading counts, so a hung driver stops no job."""
        read_at = {
            gpu.uuid: snapshot.taken_at_seconds - (gpu.age_seconds or 0.0) for gpu in snapshot.gpus
        }
        job_counts = Counter(gpu for work in workloads if work.job for gpu in work.job.gpus)
        above_since: dict[str, float] = {}
        to_stop: dict[str, str] = {}
        for workload in workloads:
            job = workload.job
            if not (job and job.spec and job.shares_gpu and job.gpus):
                continue
            gpu = job.gpus[0]
            used = process_bytes(workload, gpu)
            declared = job.spec.gpu_memory_bytes
            if job_counts[gpu] < 2 or used <= allowed_bytes(declared):
                continue
            above_since[job.id] = self._above_since.get(job.id, read_at[gpu])
            if read_at[gpu] - above_since[job.id] >= EXCESS_SECONDS:
                to_stop[job.id] = (
                    f"used {size(used)} of a shared GPU, but declared {stated_size(declared)}; "
                    "submit the job with a larger --gpu-memory"
                )
        self._above_since = above_since
        self.to_stop = to_stop
