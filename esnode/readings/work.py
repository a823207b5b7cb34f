"""Whose work is on this machine: control groups and processes, and which job has which GPU."""

from cluster.base.structs import dataclass
from esnode.readings.host import Absence


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupReading:
    """One unit of work: a service, a session, a pod, a container, a job. None contains another."""

    kind: str
    """As in `readings.gpu.Keeper`: ``systemd``, ``kubernetes``, ``slurm``, ``session`` ..."""
    name: str
    """As its keeper calls it; a pod is ``namespace/name``, or its uid where that is all."""
    cpu_seconds_total: float
    memory_bytes: int | None = None
    """Page cache included; ``None`` where the memory controller is off."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessReading:
    """One process."""

    pid: int
    started_ticks_count: int
    """Clock ticks from boot to its start: tells it from a later one with its number."""
    name: str
    cpu_seconds_total: float
    """Of its threads and of children that it has waited for."""
    memory_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkReading:
    """All units of work."""

    cpu_seconds_total: float | None = None
    """Of the whole machine, by the same clock as the groups'."""
    groups: tuple[GroupReading, ...] = ()
    slices: tuple[GroupReading, ...] = ()
    """The groups right below the root, which contain the others."""
    processes: tuple[ProcessReading, ...] = ()
    pods: tuple[tuple[str, str, str], ...] = ()
    """(uid, namespace, name) of the pods that have run here."""
    absent: tuple[Absence, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Allocation:
    """One device that somebody was given."""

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
    """What one source says of devices and jobs."""

    allocations: tuple[Allocation, ...] = ()
    absent: tuple[Absence, ...] = ()
