"""The scheduler's model of a node: GPUs, allocations and power. None means unknown.

A GPU's *holders* are the jobs to which it is allocated. Each job is guaranteed (*promised*) a
minimum power for each GPU. GPU figures are *board* watts. Node figures are *inlet* watts, measured
at the power supplies. A node's *cap*, or *share*, is its allocation from the rack's power budget. A
queued job's priority rises as it waits, which is called *ageing*.
"""

from collections.abc import Collection, Mapping

from cluster.base.structs import dataclass, replace
from esnode.jobs.placement.rules.curves import Peak
from esnode.jobs.placement.rules.gpu_speed import ModelSpeed

RISKY_SCORE = 40
"""Placement avoids GPUs from this failure risk score on."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuShare:
    """A shared job's part of a GPU."""

    job: str
    user: str
    declared_bytes: int
    used_bytes: int = 0
    """The memory that the job's processes are known to use."""
    yields_above: int | None = None
    """Jobs above this priority can preempt this job; None if not preemptible or unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuCapacity:
    """One whole GPU."""

    uuid: str
    index: int
    model: str
    """As the driver names it: ``NVIDIA H100 80GB HBM3``."""
    is_up: bool = True
    is_taking_work: bool = True
    """False while thermal management or another controller excludes the GPU."""
    away_reason: str = ""
    """Why the GPU is excluded."""
    numa_node: int | None = None
    island: int | None = None
    """Which NVLink clique; None for a GPU without NVLink, or where it is not known."""
    switch: int | None = None
    """Which PCIe switch."""
    memory_total_bytes: int | None = None
    memory_used_bytes: int | None = None
    memory_baseline_bytes: int | None = None
    """Memory used by the driver on an idle GPU."""
    utilization_ratio: float | None = None
    holders: tuple[str, ...] = ()
    """Ids of the jobs that it is reserved for."""
    holder_name: str = ""
    """The name of the job that holds the GPU, if known."""
    shares: tuple[GpuShare, ...] = ()
    """One for each holder that shares the GPU."""
    reports_process_memory: bool = False
    """Without that, a shared job that exceeds its memory cannot be found, so none may join."""
    takes_one_process: bool = False
    """The driver refuses a second process, so no job may join."""
    takes_one_user: bool = False
    """Under MPS, another user's program would wait until this user's programs have ended."""
    is_set_aside: bool = False
    """The GPU is idle but reserved for a queued job."""
    yields_above: int | None = None
    """Jobs above this priority can preempt the holder; None if not preemptible or unknown."""
    foreign: str = ""
    """External users of the GPU, such as ``python3 (pid 812, alice)``."""
    is_risky: bool = False
    """Flagged by its failure risk score; used only if the other GPUs do not suffice."""
    margin_celsius: float | None = None
    """Headroom to the thermal slowdown threshold."""
    draw_watts: float | None = None
    idle_watts: float | None = None
    promised_watts: float = 0.0
    """Power guaranteed to the holder; counted even while the draw is lower."""
    lowest_watts: float | None = None
    """The minimum power limit."""
    highest_watts: float | None = None
    expected_watts: float | None = None
    """Uncapped draw of similar workloads on this GPU."""
    default_watts: float | None = None
    """The default power limit, if it is below the highest."""
    estimated_peak: Peak | None = None
    """Set for a model without a data sheet in `PEAKS`."""

    @property
    def is_shared(self) -> bool:
        """Whether the GPU has jobs, and all of them share it."""
        return bool(self.shares) and len(self.shares) == len(self.holders) and not self.is_set_aside

    @property
    def committed_watts(self) -> float:
        """Guaranteed power in excess of the current draw."""
        return max(0.0, self.promised_watts - (self.draw_watts or 0.0))


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerCapacity:
    """A node's power, in watts at the inlet."""

    cap_watts: float | None = None
    draw_watts: float | None = None
    obtainable_watts: float | None = None
    """The node's share plus what the rack could transfer soon."""
    transferable_watts: float = 0.0
    """The obtainable power not yet transferred; shared with the other nodes of the rack."""
    spare_watts: float | None = None
    """Power obtainable without throttling other nodes; None means all of it."""
    supply_efficiency_ratio: float = 0.9
    """Board watts per inlet watt; the default is conservative."""

    @property
    def bound_watts(self) -> float | None:
        """The power limit for admission; None if unlimited."""
        return self.cap_watts if self.obtainable_watts is None else self.obtainable_watts


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningJob:
    """A job that is on a machine now."""

    job: str
    name: str = ""
    gpus: tuple[str, ...] = ()
    """UUIDs."""
    cpu_count: int = 0
    memory_bytes: int = 0
    priority: int = 0
    started_priority: int = 0
    """The effective priority at start, including ageing."""
    is_preemptible: bool = False
    is_stopping: bool = False
    """A stop has been requested."""
    is_pressed: bool = False
    """The job is being throttled to its minimum power."""
    has_checkpoint: bool = False
    """The job can checkpoint on request and resume."""
    is_idempotent: bool = False
    """The job may be rerun from the start."""
    gang: str = ""
    """The job's gang, which is preempted entirely or not at all."""
    gang_count: int = 1
    """The number of jobs in the gang, across all nodes."""
    started_at_seconds: float = 0.0
    saved_at_seconds: float | None = None
    """Time of the job's last checkpoint; None if unknown."""
    ends_at_seconds: float | None = None
    """The expected completion time."""
    grace_seconds: float = 30.0
    """The grace period for stopping."""

    def lost_gpu_seconds(self, now: float) -> float:
        """Return the work lost by stopping now; a CPU-only job counts as one GPU."""
        saved = self.saved_at_seconds
        since = self.started_at_seconds if saved is None or saved > now else saved
        return max(0.0, now - since) * max(1, len(self.gpus))


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeCapacity:
    """A node's capacity and allocations."""

    node: str
    """The node's id as text."""
    name: str = ""
    rack: str = ""
    gpus: tuple[GpuCapacity, ...] = ()
    cpu_count: int | None = None
    cpu_reserved_count: int = 0
    cpu_busy_count: float | None = None
    memory_total_bytes: int | None = None
    memory_reserved_bytes: int = 0
    memory_available_bytes: int | None = None
    """Available memory as reported by the kernel."""
    power: PowerCapacity = PowerCapacity()
    running: tuple[RunningJob, ...] = ()
    is_draining: bool = False
    gate_reason: str = ""
    """Why job starts are blocked; empty if they are not."""
    is_paused: bool = False
    flap_score: float = 0.0
    """A scoring penalty for an unstable node."""
    labels: tuple[tuple[str, str], ...] = ()
    resident: Mapping[str, int] | None = None
    """Locally stored bytes per data path; None if unknown."""
    speeds: tuple[ModelSpeed, ...] = ()
    """What the node has recently measured for its jobs; set in reports to peers."""

    @property
    def shown(self) -> str:
        """The display name."""
        return self.name or self.node

    @property
    def cpu_free_count(self) -> float | None:
        """CPUs that no job has reserved. Load does not count: it yields to a reservation."""
        if self.cpu_count is None:
            return None
        return max(0.0, self.cpu_count - self.cpu_reserved_count)

    @property
    def memory_free_bytes(self) -> int | None:
        """Memory that is neither reserved nor in use."""
        if self.memory_total_bytes is None:
            return self.memory_available_bytes
        unreserved = max(0, self.memory_total_bytes - self.memory_reserved_bytes)
        available = self.memory_available_bytes
        return unreserved if available is None else min(unreserved, available)

    @property
    def committed_watts(self) -> float | None:
        """Inlet draw once every job uses its guaranteed power."""
        if self.power.draw_watts is None:
            return None
        gpus = sum(gpu.committed_watts for gpu in self.gpus)
        return self.power.draw_watts + gpus / self.power.supply_efficiency_ratio


def occupy(
    machine: NodeCapacity,
    job: RunningJob,
    minimum_watts: Mapping[str, float],
    share: GpuShare | None = None,
) -> NodeCapacity:
    """Return the node with a job added; `minimum_watts` is the guarantee per GPU UUID.

    Available memory is reduced too, because the job has not allocated it yet.
    """
    gpus = tuple(
        replace(
            gpu,
            holders=(*gpu.holders, job.job),
            holder_name=gpu.holder_name or job.name,
            shares=(*gpu.shares, share) if share else gpu.shares,
            promised_watts=_promised_with(gpu, minimum_watts.get(gpu.uuid, 0.0), share),
        )
        if gpu.uuid in job.gpus
        else gpu
        for gpu in machine.gpus
    )
    available = machine.memory_available_bytes
    busy = machine.cpu_busy_count
    return replace(
        machine,
        gpus=gpus,
        cpu_reserved_count=machine.cpu_reserved_count + job.cpu_count,
        cpu_busy_count=None if busy is None else busy + job.cpu_count,
        memory_reserved_bytes=machine.memory_reserved_bytes + job.memory_bytes,
        memory_available_bytes=None if available is None else max(0, available - job.memory_bytes),
        running=(*machine.running, job),
    )


def _promised_with(gpu: GpuCapacity, watts: float, share: GpuShare | None) -> float:
    """A GPU has one power limit, so the jobs that share it need only the highest guarantee."""
    return max(gpu.promised_watts, watts) if share else gpu.promised_watts + watts


def release(machine: NodeCapacity, jobs: Collection[str]) -> NodeCapacity:
    """Return the node with these jobs removed. Power is freed only where idle draw is known."""
    released = [job for job in machine.running if job.job in jobs]
    freed_watts = 0.0
    gpus = []
    for gpu in machine.gpus:
        holders = tuple(holder for holder in gpu.holders if holder not in jobs)
        if gpu.holders and not holders:
            emptied = _emptied(gpu)
            freed_watts += (gpu.draw_watts or 0.0) - (emptied.draw_watts or 0.0)
            gpus.append(emptied)
        else:
            gpus.append(_without_shares(replace(gpu, holders=holders), jobs))
    freed_bytes = sum(job.memory_bytes for job in released)
    return replace(
        _without_cpus(machine, released),
        gpus=tuple(gpus),
        memory_reserved_bytes=max(0, machine.memory_reserved_bytes - freed_bytes),
        memory_available_bytes=_available_with(machine, freed_bytes),
        power=_lowered(machine.power, freed_watts),
    )


def throttle_jobs(machine: NodeCapacity, jobs: Collection[str]) -> NodeCapacity:
    """The machine with the GPUs of these jobs at their lowest limits."""
    freed_watts = 0.0
    gpus = []
    for gpu in machine.gpus:
        lowest = gpu.lowest_watts
        draw = gpu.draw_watts
        if lowest is not None and draw is not None and draw > lowest and _is_only(gpu, jobs):
            freed_watts += draw - lowest
            gpus.append(replace(gpu, draw_watts=lowest, promised_watts=lowest))
        else:
            gpus.append(gpu)
    return replace(machine, gpus=tuple(gpus), power=_lowered(machine.power, freed_watts))


def _is_only(gpu: GpuCapacity, jobs: Collection[str]) -> bool:
    return bool(gpu.holders) and all(holder in jobs for holder in gpu.holders)


def _without_shares(gpu: GpuCapacity, jobs: Collection[str]) -> GpuCapacity:
    if not gpu.shares:
        return gpu
    freed_bytes = sum(share.used_bytes for share in gpu.shares if share.job in jobs)
    used = gpu.memory_used_bytes
    return replace(
        gpu,
        shares=tuple(share for share in gpu.shares if share.job not in jobs),
        memory_used_bytes=None if used is None else max(0, used - freed_bytes),
    )


def _emptied(gpu: GpuCapacity) -> GpuCapacity:
    draw_watts = gpu.draw_watts
    if draw_watts is not None and gpu.idle_watts is not None:
        draw_watts = min(draw_watts, gpu.idle_watts)
    return replace(
        gpu,
        holders=(),
        holder_name="",
        shares=(),
        is_set_aside=False,
        promised_watts=0.0,
        memory_used_bytes=_empty_bytes(gpu),
        utilization_ratio=None if gpu.utilization_ratio is None else 0.0,
        draw_watts=draw_watts,
    )


def _empty_bytes(gpu: GpuCapacity) -> int | None:
    if gpu.memory_used_bytes is None:
        return None
    return min(gpu.memory_used_bytes, gpu.memory_baseline_bytes or 0)


def _without_cpus(machine: NodeCapacity, released: Collection[RunningJob]) -> NodeCapacity:
    cpus = sum(job.cpu_count for job in released)
    busy = machine.cpu_busy_count
    names = [job.job for job in released]
    return replace(
        machine,
        cpu_reserved_count=max(0, machine.cpu_reserved_count - cpus),
        cpu_busy_count=None if busy is None else max(0.0, busy - cpus),
        running=tuple(job for job in machine.running if job.job not in names),
    )


def _available_with(machine: NodeCapacity, freed_bytes: int) -> int | None:
    if machine.memory_available_bytes is None:
        return None
    more = machine.memory_available_bytes + freed_bytes
    total = machine.memory_total_bytes
    return more if total is None else min(more, total)


def _lowered(power: PowerCapacity, freed_watts: float) -> PowerCapacity:
    if power.draw_watts is None:
        return power
    freed = freed_watts / power.supply_efficiency_ratio
    return replace(power, draw_watts=max(0.0, power.draw_watts - freed))
