"""One node at one instant: what was read, and what follows from it. Everything is served from here.

A part is ``None`` when it was never read, failed, or is too old; a value inside it is ``None`` when
it is unknown. Totals never go backwards while the agent runs.
"""

from dataclasses import field

from cluster.base.structs import dataclass
from esnode.readings.app import AppReading
from esnode.readings.events import GpuTrouble
from esnode.readings.gpu import GpuIdentity, GpuInventory, GpuReading
from esnode.readings.gpu_detail import GpuDetail
from esnode.readings.hardware import ClockReading, HardwareReading, RdmaReading
from esnode.readings.host import (
    Absence,
    CpuReading,
    DiskReading,
    FilesystemReading,
    MemoryReading,
    NetworkReading,
    NumaReading,
)
from esnode.readings.power import IpmiReading, PowerReading
from esnode.readings.sample import SourceStatus
from esnode.readings.system import NetworkDetail, SystemReading, UnitsReading
from esnode.readings.textfile import TextfileReading
from esnode.readings.work import GroupReading, ProcessReading


@dataclass(frozen=True, slots=True, kw_only=True)
class CpuUsage:
    """Utilisation between the last two samples; time in idle and iowait is not use."""

    utilization_ratio: float | None = None
    core_utilization_ratios: tuple[tuple[int, float], ...] = ()
    node_utilization_ratios: tuple[tuple[int, float], ...] = ()
    """(NUMA node, ratio); nodes without CPUs are left out."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskUsage:
    """One block device between the last two samples."""

    device: str
    busy_ratio: float | None = None
    latency_seconds: float | None = None
    """Mean time of the requests that ended in the interval; ``None`` when none did."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InterfaceUsage:
    """One interface between the last two samples."""

    interface: str
    receive_bytes_per_second: float | None = None
    transmit_bytes_per_second: float | None = None
    drops_per_second: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RatesState:
    """Rates of the host between the last two samples."""

    disks: tuple[DiskUsage, ...] = ()
    interfaces: tuple[InterfaceUsage, ...] = ()
    tcp_retransmission_ratio: float | None = None
    """Segments sent again per segment sent; ``None`` when too few were sent to tell."""
    swap_pages_per_second: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RaplZoneState:
    """One RAPL zone with its wraps undone."""

    path: str
    zone: str
    socket: int | None
    power_watts: float | None
    energy_joules_total: float
    """Since the agent first read the zone: the hardware's own counter wraps within minutes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePower:
    """The draw of the whole machine, by the best meter that answered."""

    power_watts: float
    source: str
    """``dcmi``, ``psu``, ``hwmon``, ``simulated`` or ``model``."""
    is_estimated: bool
    """Whether it is the documented model and not a meter."""
    age_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerState:
    """Power of the node and of its processors."""

    node: NodePower | None = None
    node_energy_joules_total: float | None = None
    """Integral of the node's power since the agent started; gaps are left out, not filled."""
    zones: tuple[RaplZoneState, ...] = ()
    energy_cost_total: float | None = None
    """In the configured currency; ``None`` without a tariff."""
    energy_cost_currency: str = ""
    carbon_grams_total: float | None = None
    envelope_watts: float | None = None
    is_envelope_exceeded: bool | None = None
    """``None`` when there is no envelope or no power to compare."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuState:
    """One GPU: its reading, and what the agent has counted of it."""

    uuid: str
    is_up: bool | None
    """Whether it answered recently; ``None`` before its first answer is due. When not, `reading` is
    ``None``."""
    reason: str = ""
    """Why it is not up."""
    index: int | None = None
    last_identity: GpuIdentity | None = None
    """Of one that is not up: what it said of itself when it last answered, or when it was found."""
    reading: GpuReading | None = None
    age_seconds: float | None = None
    throttle_seconds_total: tuple[tuple[str, float], ...] = ()
    """(reason, seconds active) since the agent started."""
    energy_joules_total: float | None = None
    energy_source: str = ""
    """``counter`` (the device's own) or ``integrated`` (power over time)."""
    has_new_ecc_errors: bool = False
    detail: GpuDetail | None = None
    """What is asked seldom; may be older than `reading`."""
    pcie_transmit_bytes_total: float | None = None
    """Since the agent started, integrated from rates."""
    pcie_receive_bytes_total: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockState:
    """How often the wall clock was set while the agent ran."""

    steps_total: int | None = None
    """``None`` before the clocks were first compared."""
    last_step_seconds: float | None = None
    """Forward is positive."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupUse:
    """One unit of work, and its estimated share of the processors' energy."""

    group: GroupReading
    energy_joules_total: float | None
    """While the agent ran; ``None`` without RAPL."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessUse:
    """One process, and its estimated share of the processors' energy."""

    process: ProcessReading
    energy_joules_total: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkState:
    """The largest units of work."""

    groups: tuple[GroupUse, ...] = ()
    processes: tuple[ProcessUse, ...] = ()
    slices: tuple[GroupReading, ...] = ()
    unlisted_count: int | None = None
    """Units that use less and are not shown."""
    active_energy_joules_total: float | None = None
    """Of the processors, as far as it goes with their load: an estimate."""
    idle_energy_joules_total: float | None = None
    absent: tuple[Absence, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuJob:
    """Somebody who has a GPU, or a part of one."""

    uuid: str
    kind: str
    """``kubernetes``, ``hpc`` (a scheduler's files), or a kind of `readings.gpu.Keeper`."""
    job_id: str = ""
    namespace: str = ""
    pod: str = ""
    container: str = ""
    user: str = ""
    mig_uuid: str = ""
    """The MIG instance's own, where only that was given."""
    age_seconds: float = 0.0
    """Of the word of whoever said so."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuJobs:
    """Who has which GPU."""

    jobs: tuple[GpuJob, ...] = ()
    unplaced: tuple[str, ...] = ()
    """Names of devices that were given out and fit no GPU that is known."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AppState:
    """The work of all application endpoints together, over one window."""

    endpoints: tuple[AppReading, ...] = ()
    tokens_per_second: float | None = None
    tokens_per_joule: float | None = None
    """Tokens over the node's energy in the same window; ``None`` when either is unknown."""
    cost_per_million_tokens: float | None = None
    carbon_grams_per_token: float | None = None
    window_seconds: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Flag:
    """One sign that the node does less than it could."""

    kind: str
    """One of `esnode.telemetry.degradation.KINDS`."""
    subject: str
    """The device, interface or GPU; empty for the whole node."""
    detail: str
    """One line with the figures."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthState:
    """What is wrong with the node's performance now."""

    flags: tuple[Flag, ...] = ()
    score: int = 0
    """How many kinds of flag are raised; 0 is healthy."""

    def has(self, kind: str, subject: str = "") -> bool:
        """Whether a flag of this kind is raised, for one subject or for the node."""
        return any(
            flag.kind == kind and (not subject or flag.subject == subject) for flag in self.flags
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """The whole node."""

    taken_at_seconds: float
    """Monotonic time of the tick."""
    sequence: int
    """Number of the tick."""
    sources: tuple[SourceStatus, ...] = ()
    disabled: tuple[str, ...] = ()
    cpu: CpuReading | None = None
    cpu_usage: CpuUsage = field(default_factory=CpuUsage)
    memory: MemoryReading | None = None
    disk: DiskReading | None = None
    filesystems: tuple[FilesystemReading, ...] = ()
    network: NetworkReading | None = None
    rates: RatesState = field(default_factory=RatesState)
    numa: NumaReading | None = None
    power_reading: PowerReading | None = None
    ipmi: IpmiReading | None = None
    power: PowerState = field(default_factory=PowerState)
    hardware: HardwareReading | None = None
    rdma: RdmaReading | None = None
    system: SystemReading | None = None
    network_detail: NetworkDetail | None = None
    units: UnitsReading | None = None
    textfile: TextfileReading | None = None
    clock_reading: ClockReading | None = None
    clock: ClockState = field(default_factory=ClockState)
    work: WorkState = field(default_factory=WorkState)
    gpu_jobs: GpuJobs = field(default_factory=GpuJobs)
    gpu_inventory: GpuInventory | None = None
    gpus: tuple[GpuState, ...] = ()
    troubles: tuple[GpuTrouble, ...] = ()
    """GPUs that are not well before somebody does something."""
    app: AppState = field(default_factory=AppState)
    health: HealthState = field(default_factory=HealthState)
    tags: tuple[tuple[str, str], ...] = ()
