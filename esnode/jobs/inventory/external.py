"""Read-only accounting of GPU workloads managed by systemd, Slurm, Kubernetes or users.

A GPU's power and energy are attributed only to a workload that uses it exclusively.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from cluster.base.structs import dataclass, replace
from esnode.jobs.inventory.holders import owner_of
from esnode.jobs.inventory.metering import UsageAccumulator
from esnode.jobs.inventory.workloads import UNMANAGED, Workload, list_workloads
from esnode.jobs.model.job import Job
from esnode.model.readings.gpu import ProcessOwner
from esnode.model.readings.snapshot import Snapshot
from esnode.model.totals import sum_if_complete

STALE_POLLS = 3
"""Polls (one per second) until a reading, up to two seconds old, reflects a job's exit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExternalWorkload:
    """The GPU usage of one external workload."""

    owner: ProcessOwner
    pids: tuple[int, ...]
    gpus: tuple[str, ...]
    memory_bytes: int | None
    """GPU memory."""
    power_watts: float | None
    """GPU draw; None if a GPU is shared."""
    energy_joules: float | None
    """Energy of exclusively used GPUs since the agent first saw the workload."""
    tokens: float | None
    """From the metrics endpoints configured for the workload."""


class ExternalWorkloads:
    """Tracks external GPU workloads."""

    def __init__(self) -> None:
        self.now: tuple[ExternalWorkload, ...] = ()
        """The latest workloads, sorted by owner."""
        self._usage: dict[ProcessOwner, UsageAccumulator] = {}
        self._freed: dict[str, int] = {}
        """Recently freed GPUs, with the polls left until their readings are current."""

    def left(self, gpus: Iterable[str]) -> None:
        """Note that a job has freed these GPUs, which older readings still show as used."""
        self._freed |= dict.fromkeys(gpus, STALE_POLLS)

    def is_remnant(self, workload: Workload, gpu: str) -> bool:
        """Whether work on a GPU is probably a job that has ended since the reading."""
        return workload.kind == UNMANAGED and gpu in self._freed

    def take(self, snapshot: Snapshot, live: Iterable[Job]) -> None:
        """Update usage from a snapshot and the running jobs."""
        self.update(snapshot, list_workloads(snapshot, live))

    def update(self, snapshot: Snapshot, workloads: Sequence[Workload]) -> None:
        """Update usage from a snapshot and its workloads."""
        split_workloads: list[Workload] = []
        for workload in workloads:
            split_workloads += (
                self._by_process(workload) if workload.kind == UNMANAGED else [workload]
            )
        users = Counter(gpu for workload in split_workloads for gpu in workload.gpus)

        # Energy and draw are attributed only on a GPU with a single user. `_freed` excludes a GPU
        # for a few updates, which the next line counts down.
        exclusive = {gpu for gpu, count in users.items() if count == 1 and gpu not in self._freed}
        self._freed = {gpu: count - 1 for gpu, count in self._freed.items() if count > 1}
        external = [workload for workload in split_workloads if workload.job is None]
        external.sort(key=lambda workload: (workload.manager, workload.name))
        self._usage = {
            owner: self._usage.get(owner, UsageAccumulator()) for owner in map(owner_of, external)
        }
        self.now = tuple(self._count(workload, exclusive, snapshot) for workload in external)

    def _by_process(self, unmanaged: Workload) -> list[Workload]:
        """Give each process without an owner a row of its own."""
        rows: dict[str, Workload] = {}
        for entry in unmanaged.processes:
            if self.is_remnant(unmanaged, entry.gpu):
                continue
            name = entry.name
            row = rows.get(name) or Workload(kind="process", id=name, name=name, gpus=(), labels={})
            rows[name] = replace(
                row, gpus=(*row.gpus, entry.gpu), processes=(*row.processes, entry)
            )
        return list(rows.values())

    def _count(
        self, workload: Workload, exclusive: Collection[str], snapshot: Snapshot
    ) -> ExternalWorkload:
        """Add the snapshot's energy and tokens to a workload's usage, and describe the workload.

        Only the energy of the GPUs in `exclusive` counts. The draw is unknown if the workload has
        any other GPU.
        """
        owner = owner_of(workload)
        usage = self._usage[owner]
        own = [gpu for gpu in snapshot.gpus if gpu.uuid in workload.gpus and gpu.uuid in exclusive]
        # Restart the baseline when a GPU is released and later reacquired.
        usage.gpu_joules = {
            gpu.uuid: usage.gpu_joules[gpu.uuid] for gpu in own if gpu.uuid in usage.gpu_joules
        }
        for gpu in own:
            usage.take_energy(gpu)
        processes = [entry.process for entry in workload.processes]
        names = workload.aliases | {process.owner.name for process in processes if process.owner}
        usage.take_tokens(reading for reading in snapshot.app.endpoints if reading.of in names)
        draws = [gpu.reading.power_watts for gpu in own if gpu.reading is not None]
        return ExternalWorkload(
            owner=owner,
            pids=tuple(sorted({process.pid for process in processes})),
            gpus=workload.gpus,
            memory_bytes=sum_if_complete(process.memory_used_bytes for process in processes),
            power_watts=sum_if_complete(draws) if len(draws) == len(workload.gpus) else None,
            energy_joules=usage.joules,
            tokens=usage.tokens,
        )
