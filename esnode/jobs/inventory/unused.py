"""The one definition of a GPU that a workload holds but does not use. No I/O."""

from collections.abc import Iterable
from typing import NamedTuple

from esnode.jobs.inventory.workloads import Workload
from esnode.model.readings.snapshot import Snapshot

UNUSED_AFTER_SECONDS = 60.0
"""Shorter pauses are normal: checkpoints, evaluations, and gaps between requests."""
_USED_RATIO = 0.01


class Unused(NamedTuple):
    """A workload's unused GPUs."""

    gpu_count: int
    seconds: float
    """Of the GPU that has been unused the longest, including its first minute; 0 without any."""


class UnusedGpus:
    """Times how long the utilization of each held GPU has stayed below 1%."""

    def __init__(self) -> None:
        self._quiet: dict[tuple[tuple[str, str], str], tuple[float, float]] = {}
        """By workload key and GPU: the times of the first and the latest quiet reading."""
        self._measured: set[str] = set()
        """The GPUs whose utilization is known."""

    def observe(self, snapshot: Snapshot, workloads: Iterable[Workload]) -> None:
        """Advance the timers. Use, a missing reading or a new holder restarts a GPU's timer."""
        self._measured = set()
        quiet_at = {}
        for gpu in snapshot.gpus:
            if gpu.reading is None or gpu.reading.utilization_ratio is None:
                continue
            self._measured.add(gpu.uuid)
            if gpu.reading.utilization_ratio < _USED_RATIO:
                quiet_at[gpu.uuid] = snapshot.taken_at_seconds - (gpu.age_seconds or 0.0)
        before = self._quiet
        self._quiet = {}
        for workload in workloads:
            for uuid in quiet_at.keys() & workload.gpus:
                now = quiet_at[uuid]
                since, _ = before.get((workload.key, uuid), (now, now))
                self._quiet[workload.key, uuid] = since, now

    def quiet_seconds(self, key: tuple[str, str], gpu: str) -> float:
        """Return the length of a workload's present pause on a GPU, however short."""
        since, latest = self._quiet.get((key, gpu), (0.0, 0.0))
        return latest - since

    def of(self, workload: Workload, gpus: Iterable[str] | None = None) -> Unused | None:
        """Judge a workload's GPUs, or some of them. None if that needs an unknown utilization."""
        uuids = tuple(workload.gpus if gpus is None else gpus)
        pauses = (self.quiet_seconds(workload.key, uuid) for uuid in uuids)
        long_pauses = [seconds for seconds in pauses if seconds >= UNUSED_AFTER_SECONDS]
        if not long_pauses and not self._measured.issuperset(uuids):
            return None
        return Unused(len(long_pauses), max(long_pauses, default=0.0))
