"""Finds the shared job that has taken GPU memory which its neighbours were promised."""

from collections.abc import Mapping, Sequence

from esnode.base.text import size, stated_size
from esnode.jobs.inventory.workloads import Workload
from esnode.jobs.model.job import Job
from esnode.jobs.placement.machine import NodeName, PowerHeadroom, machine_of
from esnode.jobs.placement.rules.machine import GpuCapacity, GpuShare
from esnode.jobs.placement.rules.sharing import allowed_bytes, counted_bytes, spare_bytes
from esnode.model.readings.snapshot import Snapshot

EXCESS_SECONDS = 10.0
"""A shorter peak is tolerated."""


class SharedMemoryWatch:
    """Times how long each shared GPU has been short of memory."""

    def __init__(self) -> None:
        self.to_stop: Mapping[str, str] = {}
        """One job of each GPU that has been short for too long, with the reason."""
        self._short_since: dict[str, float] = {}
        self._bytes_before: dict[str, int] = {}
        """What each job counted with when its GPU last had enough."""

    def observe(
        self, snapshot: Snapshot, live: Sequence[Job], workloads: Sequence[Workload]
    ) -> None:
        """Advance the timers. Only a newer reading counts, so a hung driver stops no job."""
        gpus: Sequence[GpuCapacity] = ()
        if any(job.shares_gpu for job in live):
            gpus = machine_of(snapshot, live, PowerHeadroom(), {}, NodeName(), workloads).gpus
        read_at = {
            gpu.uuid: snapshot.taken_at_seconds - (gpu.age_seconds or 0.0) for gpu in snapshot.gpus
        }
        short_since: dict[str, float] = {}
        bytes_before: dict[str, int] = {}
        to_stop: dict[str, str] = {}
        for gpu in gpus:
            if len(gpu.shares) < 2 or (spare_bytes(gpu) or 0) >= 0:
                bytes_before |= {share.job: counted_bytes(share) for share in gpu.shares}
                continue
            bytes_before |= {share.job: self._before(share) for share in gpu.shares}
            short_since[gpu.uuid] = self._short_since.get(gpu.uuid, read_at[gpu.uuid])
            is_due = read_at[gpu.uuid] - short_since[gpu.uuid] >= EXCESS_SECONDS
            if is_due and (share := self._cause_of_shortage(gpu)):
                to_stop[share.job] = (
                    f"used {size(share.used_bytes)} of a shared GPU that was short of memory, but "
                    f"declared {stated_size(share.declared_bytes)}; raise --gpu-memory with "
                    "`esnode job update`"
                )
        self._short_since = short_since
        self._bytes_before = bytes_before
        self.to_stop = to_stop

    def _before(self, share: GpuShare) -> int:
        return self._bytes_before.get(share.job, allowed_bytes(share.declared_bytes))

    def _cause_of_shortage(self, gpu: GpuCapacity) -> GpuShare | None:
        """Return the job above its share that has grown most.

        Another job's excess was already counted when its neighbours were placed.
        """
        above = (one for one in gpu.shares if one.used_bytes > allowed_bytes(one.declared_bytes))
        return max(above, key=lambda share: share.used_bytes - self._before(share), default=None)
