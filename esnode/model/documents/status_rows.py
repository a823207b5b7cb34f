"""The rows and nested objects of `GET /status`."""

from typing import NotRequired, TypedDict


class GpuIdentityRow(TypedDict):
    """What identifies a GPU, its link and its driver."""

    pci_bus_id: str | None
    pci_gen: int | None
    pci_link_width: int | None
    pci_gen_max: int | None
    pci_link_width_max: int | None
    serial: str | None
    vbios_version: str | None
    architecture: str | None
    board_id: int | None
    numa_node: int | None
    device_id: str | None
    subsystem_id: str | None
    driver_version: str | None
    nvml_version: str | None
    cuda_driver_version: str | None


class EccRow(TypedDict):
    """One counter of memory errors."""

    error: str
    scope: str
    location: str
    count: int


class GpuHealthRow(TypedDict):
    """A GPU's throttling and error counters."""

    pstate: int | None
    throttle_reasons: list[str] | None
    throttle_seconds_total: dict[str, float]
    ecc_mode: bool | None
    ecc: list[EccRow]
    retired_pages: dict[str, int]
    remapped_rows: dict[str, int]
    remap_pending: bool | None
    remap_failed: bool | None
    encoder_util_percent: float | None
    decoder_util_percent: float | None
    bar1_total_bytes: int | None
    bar1_used_bytes: int | None
    pcie_replays_total: int | None


class GpuCapabilityRow(TypedDict):
    """What a GPU reports and accepts."""

    power_limit: str
    """`settable`, `fixed`, `firmware`, `none` or `unknown`."""
    has_draw: bool | None
    has_memory_owners: bool


class ProcessOwnerRow(TypedDict):
    """The job, pod, container or unit of a process."""

    kind: str
    name: str


class GpuProcessRow(TypedDict):
    """A process that uses a GPU."""

    pid: int
    name: str | None
    kind: str
    memory_used_bytes: int | None
    keeper: ProcessOwnerRow | None


class PcieRow(TypedDict):
    """A GPU's PCIe traffic, and its errors by severity and kind."""

    tx_bytes_per_sec: float | None
    rx_bytes_per_sec: float | None
    errors: dict[str, dict[str, int]]


class FaultyLinkRow(TypedDict):
    """An NVLink that is down or has errors."""

    link: int
    state: str | None
    peer: str | None
    peer_kind: str | None
    errors: dict[str, int]


class NvlinkRow(TypedDict):
    """The totals of a GPU's NVLinks."""

    links: int
    active: int
    version: str | None
    tx_bytes_per_sec: float | None
    rx_bytes_per_sec: float | None
    tx_bytes_total: int | None
    rx_bytes_total: int | None
    errors: dict[str, int]
    not_well: list[FaultyLinkRow]


class FabricRow(TypedDict):
    """A GPU's registration with the NVLink fabric."""

    state: str
    status: str | None
    cluster_uuid: str | None
    clique_id: int | None
    problems: list[str] | None


class NeighbourRow(TypedDict):
    """The path to another GPU."""

    path: str | None
    nvlink: bool | None


class ComputeInstanceRow(TypedDict):
    """A MIG compute instance."""

    compute_instance: int
    uuid: str
    profile: str
    placement: str | None
    multiprocessors: int | None


class MigInstanceRow(TypedDict):
    """A MIG GPU instance."""

    gpu_instance: int
    profile: str
    placement: str | None
    memory_total_bytes: int | None
    memory_used_bytes: int | None
    activity: dict[str, float] | None
    compute_instances: list[ComputeInstanceRow]


class TemperatureRow(TypedDict):
    """A temperature sensor of the host."""

    sensor: str
    celsius: float | None


class PackagePowerRow(TypedDict):
    """The draw of a CPU power zone."""

    package: str
    zone: str
    socket: int | None
    watts: float


class TokenCountRow(TypedDict):
    """The tokens of one model and kind."""

    model: str
    kind: str
    total: float


class AppEndpointRow(TypedDict):
    """An inference server."""

    endpoint: str
    engine: str | None
    requests_running: float | None
    requests_waiting: float | None
    tokens: list[TokenCountRow]


class CollectorErrorRow(TypedDict):
    """The latest error of a collector."""

    collector: str
    message: str
    unix_ms: int | None


class FilesystemRow(TypedDict):
    """A mounted filesystem."""

    mountpoint: str
    device: str
    fstype: str
    size_bytes: int
    free_bytes: int
    available_bytes: int


class InterfaceRow(TypedDict):
    """The traffic of a network interface."""

    interface: str
    receive_bytes_per_second: float | None
    transmit_bytes_per_second: float | None
    drops_per_second: float | None


class DiskRow(TypedDict):
    """The load of a block device."""

    device: str
    busy_ratio: float | None
    latency_seconds: float | None


class NumaRow(TypedDict):
    """A NUMA node."""

    node: int
    cpus: int
    memory_total_bytes: int | None
    memory_free_bytes: int | None
    cpu_utilization_ratio: float | None


class GpuJobRow(TypedDict):
    """A GPU that Slurm or Kubernetes has allocated."""

    uuid: str
    kind: str
    job_id: str
    namespace: str
    pod: str
    container: str
    user: str
    mig_uuid: str
    age_seconds: float


class WorkRow(TypedDict):
    """The CPU time, memory and energy of a control group."""

    kind: str
    name: str
    cpu_seconds_total: float | None
    memory_bytes: int | None
    estimated_energy_joules_total: float | None


class AlertReceiverRow(TypedDict):
    """A URL that gets cluster alerts."""

    kind: str
    is_sender: bool
    is_left_to_prometheus: NotRequired[bool]
    error: str | None


class HistoryState(TypedDict):
    """The size of the local history, and why it is not recording."""

    size_bytes: int | None
    error: str | None
