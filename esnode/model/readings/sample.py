"""The latest sample and status of every source: the input of `esnode.telemetry.pipeline`."""

from collections.abc import Mapping
from dataclasses import field
from typing import Literal

from cluster.base.structs import dataclass
from esnode.model.readings.app import AppReading
from esnode.model.readings.events import GpuFault
from esnode.model.readings.expected_gpus import GpuExpectations
from esnode.model.readings.gpu import GpuInventory, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.hardware import ClockReading, HardwareReading, RdmaReading
from esnode.model.readings.host import (
    CpuReading,
    DiskReading,
    FilesystemReading,
    MemoryReading,
    NetworkReading,
    NumaReading,
)
from esnode.model.readings.power import ChassisPowerReading, IpmiReading, PowerReading
from esnode.model.readings.system import NetworkDetail, SystemReading, UnitsReading
from esnode.model.readings.textfile import TextfileReading
from esnode.model.readings.work import AllocationReading, WorkReading

SourceState = Literal["pending", "ok", "failed", "stalled", "unavailable"]
"""``pending``: not read yet. ``failed``: the last read failed. ``stalled``: a read is still running
past its deadline. ``unavailable``: not present on this host.
"""

UNREAD_STATES: tuple[SourceState, ...] = ("pending", "failed", "stalled")
"""In these states, a source without values proves nothing about the host."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample[T]:
    """A timestamped value."""

    value: T
    taken_at_seconds: float
    """Monotonic seconds at the start of the read."""
    stale_after_seconds: float

    def fresh(self, now: float) -> T | None:
        """Return the value, or None if it is stale."""
        return self.value if now - self.taken_at_seconds <= self.stale_after_seconds else None


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceStatus:
    """The health of a source: a collector, or one target of a fan-out collector."""

    collector: str
    target: str = ""
    """The mount point, GPU or endpoint; empty for a collector's own read."""
    state: SourceState = "pending"
    reason: str = ""
    """Why the state is not ``ok``."""
    duration_seconds: float | None = None
    """Duration of the last completed read."""
    last_success_at_seconds: float | None = None
    """Monotonic start time of the last successful read."""
    last_error_at_seconds: float | None = None
    """Monotonic start time of the last failed or stalled read."""
    stalled_since_seconds: float | None = None
    """Monotonic start time of the currently stalled read."""
    interval_seconds: float = 0.0
    errors_total: int = 0
    stalls_total: int = 0
    """Reads that exceeded their deadline."""

    @property
    def name(self) -> str:
        """The source name, such as ``cpu`` or ``filesystem:/data``."""
        return f"{self.collector}:{self.target}" if self.target else self.collector


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """The latest sample of every source. A missing entry has never been read."""

    sources: tuple[SourceStatus, ...] = ()
    disabled: tuple[str, ...] = ()
    """Collectors that the configuration turns off."""
    cpu: Sample[CpuReading] | None = None
    memory: Sample[MemoryReading] | None = None
    disk: Sample[DiskReading] | None = None
    network: Sample[NetworkReading] | None = None
    numa: Sample[NumaReading] | None = None
    power: Sample[PowerReading] | None = None
    ipmi: Sample[IpmiReading] | None = None
    chassis: Sample[ChassisPowerReading] | None = None
    node_meter: Sample[ChassisPowerReading] | None = None
    """The sum of the `[[drivers]]` meters with the role ``node``."""
    hardware: Sample[HardwareReading] | None = None
    rdma: Sample[RdmaReading] | None = None
    clock: Sample[ClockReading] | None = None
    system: Sample[SystemReading] | None = None
    network_detail: Sample[NetworkDetail] | None = None
    units: Sample[UnitsReading] | None = None
    textfile: Sample[TextfileReading] | None = None
    work: Sample[WorkReading] | None = None
    kubelet: Sample[AllocationReading] | None = None
    job_files: Sample[AllocationReading] | None = None
    gpu: Sample[GpuInventory] | None = None
    filesystems: Mapping[str, Sample[FilesystemReading]] = field(default_factory=dict)
    gpus: Mapping[str, Sample[GpuReading]] = field(default_factory=dict)
    gpu_details: Mapping[str, Sample[GpuDetail]] = field(default_factory=dict)
    apps: Mapping[str, Sample[AppReading]] = field(default_factory=dict)
    faults: tuple[GpuFault, ...] = ()
    """Reported GPU faults that need a reset, reboot or repair."""
    gpu_expectations: GpuExpectations | None = None
    """None without a state directory, and until the agent has read its record there."""
