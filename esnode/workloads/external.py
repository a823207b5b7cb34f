"""Read-only accounting of GPU workloads managed by systemd, Slurm, Kubernetes or users.

A GPU's power and energy are attributed only to a workload that uses it exclusively.
"""

from collections.abc import Iterable, Mapping
from dataclasses import field

from cluster._compat import FieldAlias
from cluster.base.structs import dataclass
from esnode.readings.gpu import GpuProcess, ProcessOwner
from esnode.readings.snapshot import GpuState, Snapshot
from esnode.readings.totals import sum_if_complete
from esnode.workloads.job import Job
from esnode.workloads.metering import UsageAccumulator

OURS = "esnode"
STALE_POLLS = 3
"""Polls (one per second) until a reading, up to two seconds old, reflects a job's exit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExternalWorkload:
    """The GPU usage of one external workload."""

    keeper: ProcessOwner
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
    owner = FieldAlias[ProcessOwner]("keeper")


@dataclass(slots=True, kw_only=True)
class _OwnerProcesses:
    processes: list[tuple[GpuState, GpuProcess]] = field(default_factory=list)


class ExternalWorkloads:
    """Tracks external GPU workloads."""

    def __init__(self) -> None:
        self.now: tuple[ExternalWorkload, ...] = ()
        """The latest workloads, sorted by owner."""
        self._counted: dict[ProcessOwner, UsageAccumulator] = {}
        self._left: dict[str, int] = {}
        """Recently freed GPUs, with the polls left until their readings are current."""

    def left(self, gpus: Iterable[str]) -> None:
        """Note that a job has freed these GPUs, which older readings still show as used."""
        self._left |= dict.fromkeys(gpus, STALE_POLLS)

    def take(self, snapshot: Snapshot, live: Iterable[Job]) -> None:
        """Update usage from a snapshot and the running jobs."""
        held = {uuid for job in live for uuid in job.gpus} | self._left.keys()
        self._left = {uuid: count - 1 for uuid, count in self._left.items() if count > 1}
        by_owner: dict[ProcessOwner, _OwnerProcesses] = {}
        keepers_of: dict[str, dict[ProcessOwner, None]] = {}
        for gpu in snapshot.gpus:
            processes = () if gpu.reading is None else gpu.reading.processes or ()
            for process in processes:
                owner = _external_owner(process, is_held=gpu.uuid in held)
                if owner is not None:
                    by_owner.setdefault(owner, _OwnerProcesses()).processes.append((gpu, process))
                    keepers_of.setdefault(gpu.uuid, {})[owner] = None
        alone = {
            uuid: next(iter(keepers))
            for uuid, keepers in keepers_of.items()
            if len(keepers) == 1 and uuid not in held
        }
        self._counted = {owner: self._counted.get(owner, UsageAccumulator()) for owner in by_owner}
        found = sorted(by_owner.items(), key=lambda item: (item[0].kind, item[0].name))
        self.now = tuple(
            self._count(owner, processes, alone, snapshot) for owner, processes in found
        )

    def _count(
        self,
        owner: ProcessOwner,
        processes: _OwnerProcesses,
        alone: Mapping[str, ProcessOwner],
        snapshot: Snapshot,
    ) -> ExternalWorkload:
        counted = self._counted[owner]
        gpus = {gpu.uuid: gpu for gpu, _ in processes.processes}
        own = [gpu for uuid, gpu in gpus.items() if alone.get(uuid) == owner]
        # Restart the baseline when a GPU is released and later reacquired.
        counted.gpu_joules = {
            gpu.uuid: counted.gpu_joules[gpu.uuid] for gpu in own if gpu.uuid in counted.gpu_joules
        }
        for gpu in own:
            counted.take_energy(gpu)
        counted.take_tokens(
            reading for reading in snapshot.app.endpoints if reading.of == owner.name
        )
        draws = [gpu.reading.power_watts for gpu in own if gpu.reading is not None]
        sizes = [process.memory_used_bytes for _, process in processes.processes]
        return ExternalWorkload(
            keeper=owner,
            pids=tuple(sorted({process.pid for _, process in processes.processes})),
            gpus=tuple(gpus),
            memory_bytes=sum_if_complete(sizes),
            power_watts=sum_if_complete(draws) if len(draws) == len(gpus) else None,
            energy_joules=counted.joules,
            tokens=counted.tokens,
        )


def _external_owner(process: GpuProcess, *, is_held: bool) -> ProcessOwner | None:
    """Return the process's external owner; None if it may belong to an esnode job."""
    owner = process.owner
    if owner is None:
        name = f"{process.name or 'hidden'} (pid {process.pid})"
        return None if is_held else ProcessOwner(kind="process", name=name)
    return None if owner.kind == OURS else owner
