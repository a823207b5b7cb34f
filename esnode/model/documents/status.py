"""`GET /status` (`esnode.status/1`). An unknown value is null, never 0."""

from typing import TYPE_CHECKING, NotRequired, TypedDict

from esnode.model.documents.aiops import IncidentRow, RiskRow
from esnode.model.documents.status_rows import (
    AlertReceiverRow,
    AppEndpointRow,
    CollectorErrorRow,
    DiskRow,
    FabricRow,
    FilesystemRow,
    GpuCapabilityRow,
    GpuHealthRow,
    GpuIdentityRow,
    GpuJobRow,
    GpuProcessRow,
    HistoryState,
    InterfaceRow,
    MigInstanceRow,
    NeighbourRow,
    NumaRow,
    NvlinkRow,
    PackagePowerRow,
    PcieRow,
    TemperatureRow,
    WorkRow,
)
from esnode.model.documents.verdict import NodeCluster

if TYPE_CHECKING:
    from cluster.status.conditions import ConditionDocument


class AbsentValue(TypedDict):
    """A value that this machine cannot provide."""

    what: str
    reason: str


class GpuDriver(TypedDict):
    """The GPU driver, and the devices that it lists but cannot open."""

    driver: str
    driver_version: str | None
    library_version: str | None
    cuda_version: str | None
    found: int
    lost: list[AbsentValue]
    absent: list[AbsentValue]


class GpuPowerLimit(TypedDict):
    """A GPU's power limit and its range."""

    default_watts: float | None
    min_watts: float | None
    max_watts: float | None
    requested_watts: float | None
    enforced_watts: float | None


class GpuDetailFields(TypedDict, total=False):
    """The slowly polled part of `GpuStatus`."""

    activity: dict[str, float] | None
    pcie: PcieRow | None
    nvlink: NvlinkRow | None
    fabric: FabricRow | None
    neighbours: dict[str, NeighbourRow]
    scope_power_watts: dict[str, float]
    remap_banks: dict[str, int]
    page_retirement_pending: bool | None
    mig_tree: list[MigInstanceRow] | None


class GpuStatus(GpuDetailFields, total=False):
    """One GPU. Without a reading it has only the first five keys."""

    uuid: str
    gpu: str | None
    up: bool | None
    reason: str
    age_seconds: float | None
    name: str
    vendor: str
    identity: GpuIdentityRow
    topo: dict[str, int | None]
    health: GpuHealthRow
    temperature_celsius: float | None
    memory_temperature_celsius: float | None
    temperature_margin_celsius: float | None
    thermal_level: NotRequired[str | None]
    """``ok``, ``warm``, ``hot`` or ``critical``, by the GPU's own limits."""
    power_watts: float | None
    power_average_watts: float | None
    power_instant_watts: float | None
    power_limit: GpuPowerLimit
    capabilities: NotRequired[GpuCapabilityRow]
    energy_joules_total: float | None
    energy_source: str | None
    util_percent: float | None
    memory_total_bytes: int | None
    memory_used_bytes: int | None
    fan_percent: float | None
    clock_sm_mhz: float | None
    clock_mem_mhz: float | None
    thermal_throttle: bool | None
    power_throttle: bool | None
    process_count: int | None
    processes: list[GpuProcessRow] | None
    absent: list[AbsentValue]


class HostFields(TypedDict):
    """CPU, memory, root disk and busiest network interface."""

    load_avg_1m: float | None
    load_avg_5m: float | None
    load_avg_15m: float | None
    cpu_cores: int | None
    cpu_util_percent: float | None
    cpu_temperatures: list[TemperatureRow]
    bmc_temperatures: list[TemperatureRow]
    mem_total_bytes: int | None
    mem_used_bytes: int | None
    mem_free_bytes: int | None
    mem_available_bytes: int | None
    swap_total_bytes: int | None
    swap_used_bytes: int | None
    disk_root_total_bytes: int | None
    disk_root_used_bytes: int | None
    primary_nic: str | None
    net_rx_bytes_per_sec: float | None
    net_tx_bytes_per_sec: float | None
    net_drops_per_sec: float | None
    tcp_retransmission_ratio: float | None


class NodeDraw(TypedDict):
    """The node's power draw."""

    watts: float
    source: str
    estimated: bool
    age_seconds: float


class PowerFields(TypedDict):
    """Power and energy of the node."""

    node_power_watts: float | None
    node_power: NodeDraw | None
    node_energy_joules_total: float | None
    node_power_envelope_watts: float | None
    node_power_envelope_exceeded: bool | None
    cpu_package_power_watts: list[PackagePowerRow]


class DegradationFlag(TypedDict):
    """One active degradation."""

    kind: str
    subject: str
    detail: str


class HealthFields(TypedDict):
    """Degradation of the node."""

    ignore_conditions: NotRequired[list[str]]
    """The entries of that setting, if it has any."""
    degradation_score: int | None
    degradation_flags: list[DegradationFlag]
    disk_degraded: bool | None
    network_degraded: bool | None
    swap_degraded: bool | None


class AppStatus(TypedDict):
    """Throughput of the inference servers."""

    tokens_per_sec: float | None
    tokens_per_joule: float | None
    cost_per_million_tokens: float | None
    carbon_grams_per_token: float | None
    window_seconds: float | None
    endpoints: list[AppEndpointRow]


class CollectorStatus(TypedDict):
    """One collector and target."""

    collector: str
    target: str
    state: str
    reason: str
    age_seconds: float | None
    duration_seconds: float | None
    stalled_seconds: float | None
    interval_seconds: float
    errors_total: int
    stalls_total: int
    is_ignored: NotRequired[bool]
    """Whether `ignore_conditions` covers the collector's failure."""


class SnapshotStatus(HostFields, PowerFields, HealthFields):
    """The part of the document that derives from a snapshot."""

    schema: str
    agent_version: str
    hostname: str
    tags: dict[str, str]
    healthy: bool
    uptime_seconds: float | None
    last_scrape_unix_ms: int
    last_errors: list[CollectorErrorRow]
    gpu_driver: GpuDriver | None
    gpus: list[GpuStatus]
    app_tokens_per_sec: float | None
    app_tokens_per_watt: float | None
    app: AppStatus
    filesystems: list[FilesystemRow]
    network_interfaces: list[InterfaceRow]
    disks: list[DiskRow]
    numa_nodes: list[NumaRow]
    gpu_jobs: list[GpuJobRow]
    work: list[WorkRow]
    sources: list[CollectorStatus]
    absent: dict[str, list[AbsentValue]]
    dropped_series: dict[str, int]


class NodeStatus(SnapshotStatus, total=False):
    """The whole document, with the keys that controllers add."""

    conditions: list["ConditionDocument"]
    cluster: NodeCluster | None
    """Null outside a cluster."""
    alert_receivers: list[AlertReceiverRow] | None
    """Null if no cluster alerts are sent."""
    history: HistoryState | None
    rca_events: list[IncidentRow] | None
    risk_assessments: list[RiskRow] | None
