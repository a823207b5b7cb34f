"""How much a job has used its GPUs, so that its user can size the next job."""

from cluster.base.structs import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuUseTotals:
    """Totals of one or more attempts."""

    measured_seconds: float = 0.0
    """GPU time with a known utilization. That excludes the time beside other jobs on a GPU."""
    busy_seconds: float = 0.0
    """The same time, weighted by the utilization."""
    peak_memory_bytes: int | None = None
    """The most memory that the job used on one GPU; None if unknown."""

    @property
    def utilization_ratio(self) -> float | None:
        """The mean utilization; None if it was never measured."""
        return self.busy_seconds / self.measured_seconds if self.measured_seconds else None

    @property
    def is_valid(self) -> bool:
        """Whether figures from a peer or a file are in range."""
        is_memory_valid = 0 <= (self.peak_memory_bytes or 0) < 2**53
        return is_memory_valid and 0.0 <= self.busy_seconds <= self.measured_seconds < 2**53


def combined_use(first: GpuUseTotals | None, second: GpuUseTotals | None) -> GpuUseTotals | None:
    """Add two periods; None if neither was measured."""
    if first is None or second is None:
        return first or second
    peaks = (first.peak_memory_bytes, second.peak_memory_bytes)
    return GpuUseTotals(
        measured_seconds=first.measured_seconds + second.measured_seconds,
        busy_seconds=first.busy_seconds + second.busy_seconds,
        peak_memory_bytes=max((peak for peak in peaks if peak is not None), default=None),
    )
