"""Cgroup and process usage, and GPU allocations."""

from cluster.base.structs import dataclass
from esnode.model.readings.host import Absence


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupReading:
    """Usage of one service, session, pod, container or job. These groups never overlap."""

    kind: str
    """As in `ProcessOwner`: ``systemd``, ``kubernetes``, ``slurm``, ``session`` ..."""
    name: str
    """Workload name; for a pod ``namespace/name``, or its UID if the name is unknown."""
    cpu_seconds_total: float
    memory_bytes: int | None = None
    """Page cache included; ``None`` where the memory controller is off."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessReading:
    """CPU and memory usage of one process."""

    pid: int
    started_ticks_count: int
    """Start time in clock ticks since boot; detects PID reuse."""
    name: str
    cpu_seconds_total: float
    """User plus system time."""
    memory_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkReading:
    """Usage of all cgroups and, optionally, processes."""

    cpu_seconds_total: float | None = None
    """Root cgroup total."""
    groups: tuple[GroupReading, ...] = ()
    slices: tuple[GroupReading, ...] = ()
    """Top-level cgroups, which contain the others."""
    processes: tuple[ProcessReading, ...] = ()
    pods: tuple[tuple[str, str, str], ...] = ()
    """(uid, namespace, name) of the pods that have run here."""
    absent: tuple[Absence, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Allocation:
    """A device allocated to a pod or job."""

    device: str
    """As the source names it: a UUID, an index, ``nvidia0``, ``gpu-0`` ..."""
    kind: str
    """``kubernetes``, or ``hpc`` for a scheduler's files."""
    job: str = ""
    namespace: str = ""
    pod: str = ""
    container: str = ""
    user: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class AllocationReading:
    """The device allocations reported by one source."""

    allocations: tuple[Allocation, ...] = ()
    absent: tuple[Absence, ...] = ()
    file_ages_seconds: tuple[tuple[str, float], ...] = ()
    """(device, time since its job mapping file was written)."""
