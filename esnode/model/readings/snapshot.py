"""The node snapshot: raw and derived values that all outputs are built from.

A section is ``None`` if it was never read, failed or is stale; a value is ``None`` if unknown.
Totals never decrease while the agent runs.
"""

from dataclasses import field

from cluster.base.structs import dataclass
from esnode.model.readings.app import AppReading
from esnode.model.readings.events import GpuFault
from esnode.model.readings.expected_gpus import MissingGpu
from esnode.model.readings.fabric_start import FabricManagerStart
from esnode.model.readings.gpu import GpuIdentity, GpuInventory, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail, GpuFabric
from esnode.model.readings.hardware import ClockReading, HardwareReading, RdmaReading
from esnode.model.readings.host import (
    Absence,
    CpuReading,
    DiskReading,
    FilesystemReading,
    MemoryReading,
    NetworkReading,
    NumaReading,
)
from esnode.model.readings.ignoring.entries import IgnoredConditions
from esnode.model.readings.power import IpmiReading, PowerReading
from esnode.model.readings.sample import SourceStatus
from esnode.model.readings.system import NetworkDetail, SystemReading, UnitsReading
from esnode.model.readings.textfile import TextfileReading
from esnode.model.readings.work import GroupReading, ProcessReading


@dataclass(frozen=True, slots=True, kw_only=True)
class CpuUsage:
    """CPU utilization between the last two samples; iowait counts as idle."""

    utilization_ratio: float | None = None
    core_utilization_ratios: tuple[tuple[int, float], ...] = ()
    node_utilization_ratios: tuple[tuple[int, float], ...] = ()
    """(NUMA node, ratio); nodes without CPUs are left out."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskUsage:
    """Block device load between the last two samples."""

    device: str
    busy_ratio: float | None = None
    latency_seconds: float | None = None
    """Mean time of the requests that ended in the interval; ``None`` when none did."""
    requests_per_second: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class InterfaceUsage:
    """Network interface rates between the last two samples."""

    interface: str
    receive_bytes_per_second: float | None = None
    transmit_bytes_per_second: float | None = None
    drops_per_second: float | None = None
    overruns_per_second: float | None = None
    """The received packets that were lost because the host was too slow."""
    packets_per_second: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RatesState:
    """Rates of the host between the last two samples."""

    disks: tuple[DiskUsage, ...] = ()
    interfaces: tuple[InterfaceUsage, ...] = ()
    tcp_retransmission_ratio: float | None = None
    """Retransmitted per sent segment; ``None`` if too few were sent."""
    swap_pages_per_second: float | None = None
    tcp_retransmissions_per_second: float | None = None
    swap_in_pages_per_second: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RaplZoneState:
    """Power and energy of a RAPL zone, corrected for counter wraparound."""

    path: str
    zone: str
    socket: int | None
    power_watts: float | None
    energy_joules_total: float
    """Since the agent first read the zone: the hardware's own counter wraps within minutes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePower:
    """Node power draw from the best available source."""

    power_watts: float
    source: str
    """``dcmi``, ``psu``, ``bmc``, ``hwmon``, ``simulated`` or ``model``."""
    is_estimated: bool
    """Modelled instead of measured."""
    age_seconds: float
    interval_seconds: float | None = None
    """The averaging interval that the meter declares, if any."""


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
    """The configured power above which the node reports `is_envelope_exceeded`."""
    is_envelope_exceeded: bool | None = None
    """``None`` when there is no envelope or no power to compare."""
    absent: tuple[Absence, ...] = ()
    """Meters that were rejected as the source of `node`."""
    lagging: NodePower | None = None
    """The best meter, if it was rejected only because it shows less than the GPUs draw now."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuState:
    """A GPU's latest reading and accumulated counters."""

    uuid: str
    is_up: bool | None
    """Whether the GPU responded recently; ``None`` while the first read is pending. `reading` is
    ``None`` unless true.
    """
    reason: str = ""
    """Why the GPU is not up."""
    is_driver_busy: bool = False
    """The reads of all GPUs have stalled together, which is no sign of a fault in this one."""
    index: int | None = None
    last_identity: GpuIdentity | None = None
    """Last known identity of a GPU that is not up."""
    reading: GpuReading | None = None
    age_seconds: float | None = None
    throttle_seconds_total: tuple[tuple[str, float], ...] = ()
    """(reason, seconds active) since the agent started."""
    energy_joules_total: float | None = None
    energy_source: str = ""
    """``counter`` (the device's own) or ``integrated`` (power over time, also while the device's
    counter is wrong)."""
    has_new_ecc_errors: bool = False
    detail: GpuDetail | None = None
    """Slowly polled; may be older than `reading`."""
    pcie_transmit_bytes_total: float | None = None
    """Since the agent started, integrated from rates."""
    pcie_receive_bytes_total: float | None = None
    unready_fabric: GpuFabric | None = None
    """The last known fabric registration, if that was not ready. Outlasts a stale `detail`."""
    unready_fabric_seconds: float = 0.0
    """How long the agent has seen the fabric not ready."""

    @property
    def energy_correction_joules(self) -> float:
        """What the agent has added to the device's counter. A restart discards it."""
        counter = None if self.reading is None else self.reading.energy_joules_total
        total = self.energy_joules_total
        return 0.0 if counter is None or total is None else total - counter


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockState:
    """Wall clock steps since the agent started."""

    steps_total: int | None = None
    """``None`` before the clocks were first compared."""
    last_step_seconds: float | None = None
    """Forward is positive."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupUse:
    """A cgroup's usage and estimated CPU energy."""

    group: GroupReading
    energy_joules_total: float | None
    """Since the agent started; ``None`` without RAPL."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessUse:
    """A process's usage and estimated CPU energy."""

    process: ProcessReading
    energy_joules_total: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkState:
    """The cgroups and processes with the highest usage."""

    groups: tuple[GroupUse, ...] = ()
    processes: tuple[ProcessUse, ...] = ()
    slices: tuple[GroupReading, ...] = ()
    unlisted_count: int | None = None
    """Cgroups omitted from `groups`."""
    active_energy_joules_total: float | None = None
    """Estimated load-dependent CPU energy."""
    idle_energy_joules_total: float | None = None
    absent: tuple[Absence, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuJob:
    """A workload that uses a GPU or MIG instance."""

    uuid: str
    kind: str
    """``kubernetes``, ``hpc`` (a scheduler's files), or a kind of `ProcessOwner`."""
    job_id: str = ""
    namespace: str = ""
    pod: str = ""
    container: str = ""
    user: str = ""
    mig_uuid: str = ""
    """Set if only a MIG instance was allocated."""
    is_time_sliced: bool = False
    """The workload was allocated one of the GPU's replicas."""
    age_seconds: float = 0.0
    """Age of the source data."""
    file_age_seconds: float = 0.0
    """Age of the job mapping file when it was read."""
    pod_uid: str = ""
    """Links a pod that the kubelet lists to its processes; empty if unknown."""

    @property
    def name(self) -> str:
        """A pod's ``namespace/name``, or else `job_id`."""
        return f"{self.namespace}/{self.pod}" if self.pod else self.job_id


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuJobs:
    """The mapping of GPUs to workloads."""

    jobs: tuple[GpuJob, ...] = ()
    unplaced: tuple[str, ...] = ()
    """Allocated device names that match no known GPU."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AppState:
    """Combined throughput and efficiency of all inference endpoints over a sliding window."""

    endpoints: tuple[AppReading, ...] = ()
    tokens_per_second: float | None = None
    tokens_per_joule: float | None = None
    """Tokens over the node's energy in the same window; ``None`` when either is unknown."""
    cost_per_million_tokens: float | None = None
    carbon_grams_per_token: float | None = None
    window_seconds: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DegradationFlag:
    """An active performance degradation."""

    kind: str
    """One of `esnode.telemetry.degradation.KINDS`."""
    subject: str
    """The device, interface or GPU; empty for the whole node."""
    detail: str
    """Description with the measured values."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthState:
    """The node's active degradation flags."""

    flags: tuple[DegradationFlag, ...] = ()
    score: int = 0
    """How many kinds of flag are raised; 0 is healthy."""
    ignored_flags: tuple[DegradationFlag, ...] = ()
    """The flags that `ignore_conditions` covers. They are in neither `flags` nor `score`."""

    def has(self, kind: str, subject: str = "") -> bool:
        """Whether a flag of this kind is raised, for one subject or for the node."""
        return any(
            flag.kind == kind and (not subject or flag.subject == subject) for flag in self.flags
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """All telemetry of the node at one tick."""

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
    missing_gpus: tuple[MissingGpu, ...] = ()
    """The GPUs that the node should have, but that are not even in `gpus`."""
    faults: tuple[GpuFault, ...] = ()
    """GPU faults that require operator action."""
    app: AppState = field(default_factory=AppState)
    health: HealthState = field(default_factory=HealthState)
    tags: tuple[tuple[str, str], ...] = ()
    ignored: IgnoredConditions = field(default_factory=IgnoredConditions)
    """The conditions that the operator has overruled."""
    fabric_manager_start: FabricManagerStart | None = None
