"""Slowly polled GPU readings: links, traffic, activity and MIG instances.

Values are in base units. Unavailable ones are ``None`` or omitted; see `GpuDetail.absent`.
"""

from cluster.base.structs import dataclass
from esnode.model.readings.gpu import EccCount
from esnode.model.readings.host import Absence

ACTIVE = "active"
"""The state of a link that carries data."""
SWITCH = "switch"
"""Peer kind of an NVSwitch, which connects to all other GPUs of the host."""

ACTIVITY_UNITS = (
    "graphics",
    "sm",
    "sm_occupancy",
    "tensor",
    "dram",
    "integer",
    "fp64",
    "fp32",
    "fp16",
)
"""``graphics`` is any engine, ``sm_occupancy`` the fraction of maximum warps, and ``dram`` the
fraction of memory bandwidth. The others are fractions of SM time.
"""

Activity = tuple[tuple[str, float], ...]
"""(one of `ACTIVITY_UNITS`, ratio), averaged since the previous reading."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuLink:
    """State and local counters of one NVLink."""

    link: int
    """Link index on the device."""
    state: str | None = None
    """``active``, ``inactive``, ``sleep`` or ``disabled``."""
    version: str | None = None
    speed_bytes_per_second: float | None = None
    """Capacity per direction."""
    peer: str | None = None
    """PCI address of the device at its other end."""
    peer_kind: str | None = None
    """``gpu``, ``switch`` or ``npu``."""
    transmit_bytes_total: int | None = None
    receive_bytes_total: int | None = None
    errors: tuple[tuple[str, int], ...] = ()
    """(kind, count) since driver load; unsupported kinds are omitted."""

    @property
    def is_up(self) -> bool:
        """Whether the link works. An idle link may sleep to save power."""
        return self.state in (ACTIVE, "sleep")


@dataclass(frozen=True, slots=True, kw_only=True)
class PcieErrors:
    """Errors of one severity that the PCIe port of a device reported (AER)."""

    severity: str
    """``correctable``, ``nonfatal`` or ``fatal``."""
    errors_total: int
    kinds: tuple[tuple[str, int], ...] = ()
    """(kernel error name, count) of non-zero counters."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuFabric:
    """A GPU's registration in an NVLink fabric."""

    state: str
    """``not_started``, ``in_progress`` or ``completed``."""
    status: str = ""
    """NVML result of the registration."""
    cluster_uuid: str = ""
    clique_id: int | None = None
    problems: tuple[str, ...] | None = None
    """Faults reported by the fabric manager; ``None`` if unknown."""

    @property
    def is_ready(self) -> bool:
        """Whether registration has succeeded, or has found that there is no fabric to join."""
        is_error = self.status not in ("", "success") and "NOT_SUPPORTED" not in self.status
        return self.state == "completed" and not is_error


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuNeighbour:
    """The topology path to another GPU of the same host."""

    uuid: str
    path: str
    """As in ``nvidia-smi topo``: ``PIX``, ``PXB``, ``PHB``, ``NODE``, ``SYS``."""
    has_nvlink: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ComputeInstance:
    """A MIG compute instance: a subset of a GPU instance's multiprocessors."""

    compute_instance: int
    uuid: str
    profile: str
    """As ``nvidia-smi -L`` prints it: ``1g.10gb``, ``1c.3g.40gb``."""
    multiprocessor_count: int | None = None
    placement: str | None = None
    """First slice and number of slices, within its GPU instance: ``0:1``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuInstance:
    """A MIG GPU instance: a partition with dedicated memory."""

    gpu_instance: int
    profile: str
    placement: str | None = None
    """First slice and number of slices of the device: ``4:2``."""
    memory_total_bytes: int | None = None
    memory_used_bytes: int | None = None
    bar1_total_bytes: int | None = None
    bar1_used_bytes: int | None = None
    ecc: tuple[EccCount, ...] = ()
    activity: Activity = ()
    compute_instances: tuple[ComputeInstance, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuDetail:
    """Slowly polled values of one GPU, complementing `GpuReading`."""

    uuid: str
    activity: Activity = ()
    pcie_transmit_bytes_per_second: float | None = None
    pcie_receive_bytes_per_second: float | None = None
    pcie_errors: tuple[PcieErrors, ...] = ()
    links: tuple[GpuLink, ...] = ()
    nvlink_transmit_bytes_per_second: float | None = None
    """Sum over all links."""
    nvlink_receive_bytes_per_second: float | None = None
    fabric: GpuFabric | None = None
    scope_power_watts: tuple[tuple[str, float], ...] = ()
    """(scope, watts); the scope is ``module`` (a superchip's GPU and CPU) or ``memory``."""
    is_retirement_pending: bool | None = None
    """Whether pages will be retired at the next reset."""
    is_sram_threshold_exceeded: bool | None = None
    """Whether uncorrectable SRAM errors qualify the GPU for return."""
    is_memory_unrepairable: bool | None = None
    """Whether the GPU has faulty memory that it cannot replace. From Hopper on."""
    is_repair_pending: bool | None = None
    """Whether a memory channel or a processing cluster will be replaced at the next reset."""
    remap_banks: tuple[tuple[str, int], ...] = ()
    """(spare rows left: ``max``, ``high``, ``partial``, ``low``, ``none``; banks of memory)."""
    neighbours: tuple[GpuNeighbour, ...] = ()
    instances: tuple[GpuInstance, ...] | None = None
    """``None`` if MIG is disabled or was not queried."""
    absent: tuple[Absence, ...] = ()
