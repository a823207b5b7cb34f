"""Remembers what each GPU's work drew before a power limit hid its demand.

A GPU that is held at its limit does not show how much it would draw without one. Predictions of a
budget's effect need that figure, so the agent keeps a running mean from the times when the same
processes ran unthrottled.
"""

from collections.abc import Iterable, Mapping
from statistics import fmean

from esnode.model.readings.gpu import SW_POWER_CAP, GpuReading
from esnode.model.readings.snapshot import Snapshot

SMOOTHING_RATIO = 0.03
"""Averages one-second samples over about half a minute."""
BUSY_RATIO = 0.5
"""A GPU below this utilization is not sampled."""


class UncappedDraws:
    """The uncapped draw of each GPU, until other processes take the GPU over."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[set[int], float | None]] = {}
        """Each GPU's process IDs, and its uncapped draw as a part of its maximum limit."""
        self._observed: Snapshot | None = None
        self._temporary: set[str] = set()
        """The GPUs whose draw is forgotten once they are idle."""

    def observe(self, snapshot: Snapshot) -> None:
        """Process a snapshot, once: several parts of the agent share this object."""
        if snapshot is self._observed:
            return
        self._observed = snapshot
        for gpu in snapshot.gpus:
            if gpu.reading is not None:
                pids = {process.pid for process in gpu.reading.processes or ()}
                earlier, ratio = self._known.get(gpu.uuid, (pids, None))
                is_same_work = pids == earlier or bool(pids & earlier)
                if gpu.uuid in self._temporary and not _is_busy(gpu.reading):
                    self._temporary.remove(gpu.uuid)
                    is_same_work = False
                ratio = uncapped_draw_ratio(gpu.reading, ratio if is_same_work else None)
                self._known[gpu.uuid] = pids, ratio

    def forget_when_idle(self) -> None:
        """Keep the present draws only until each GPU is idle, even if its processes look the same.

        Where the driver lists no processes, a calibration's load would pass for the next job's.
        """
        self._temporary = set(self._known)

    def records(self) -> dict[str, tuple[set[int], float | None]]:
        """Return each GPU's process IDs and ratio, for `restore` after the agent's restart."""
        return dict(self._known)

    def restore(self, records: Mapping[str, tuple[set[int], float | None]]) -> None:
        """Continue from the records of the same boot. The next snapshot drops ended work."""
        self._known |= {uuid: (pids, ratio) for uuid, (pids, ratio) in records.items() if ratio}

    def ratio(self, uuid: str) -> float | None:
        """Return the draw as a part of the GPU's maximum limit; None if it was never seen."""
        _, ratio = self._known.get(uuid, (None, None))
        return ratio

    def mean_ratio(self, uuids: Iterable[str]) -> float | None:
        """Return the mean `ratio` of a job's GPUs, without those that were never seen uncapped."""
        ratios = [ratio for uuid in uuids if (ratio := self.ratio(uuid)) is not None]
        return fmean(ratios) if ratios else None


def _is_busy(reading: GpuReading) -> bool:
    return (reading.utilization_ratio or 0) >= BUSY_RATIO


def uncapped_draw_ratio(reading: GpuReading, known: float | None) -> float | None:
    """Update a workload's uncapped draw, as a part of the maximum limit; None if unknown."""
    draw = reading.power_watts
    limit = reading.power_limit_enforced_watts
    highest = reading.power_limit_max_watts
    if not (draw and limit and highest and _is_busy(reading)) or reading.throttle_reasons is None:
        return known
    ratio = draw / highest
    if SW_POWER_CAP in reading.throttle_reasons and limit < highest:
        # The limit hides the demand. A known figure below the present draw is outdated.
        is_outgrown = known is None or known < min(draw, limit) / highest
        return None if is_outgrown else known
    if known and limit < min(1.0, known) * highest:
        return known  # only the job's pauses are visible below its limit
    if known is None:  # at a job's start, the mean draw still includes idle time
        return max(ratio, min(reading.power_instant_watts or 0.0, limit) / highest)
    return known + SMOOTHING_RATIO * (ratio - known)
