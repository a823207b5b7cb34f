"""What takes long to ask of a GPU, so it is asked seldom: links, traffic, activity, MIG instances.

Values as in `readings.gpu`: base units, ``None`` or an absent entry for what the device does not
give, and `GpuDetail.absent` for the reason.
"""

from cluster.base.structs import dataclass
from esnode.readings.gpu import EccCount
from esnode.readings.host import Absence

ACTIVE = "active"
"""The state of a link that carries data."""
SWITCH = "switch"
"""The kind of peer behind which every other GPU of the machine lies."""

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
"""What `activity` tells of: ``graphics`` is any engine, ``sm_occupancy`` the share of the warps
that would fit, ``dram`` that of the memory's bandwidth; the others are shares of the SMs' time."""

Activity = tuple[tuple[str, float], ...]
"""(one of `ACTIVITY_UNITS`, share from 0 to 1), over the time since the reading before."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuLink:
    """One NVLink of a device, as its own end counts."""

    link: int
    """Its number on the device."""
    state: str | None = None
    """``active``, ``inactive``, ``sleep`` or ``disabled``."""
    version: str | None = None
    speed_bytes_per_second: float | None = None
    """What it can carry each way."""
    peer: str | None = None
    """PCI address of the device at its other end."""
    peer_kind: str | None = None
    """``gpu``, ``switch`` or ``npu``."""
    transmit_bytes_total: int | None = None
    receive_bytes_total: int | None = None
    errors: tuple[tuple[str, int], ...] = ()
    """(kind, errors) since the driver was loaded; a kind that the part does not count is absent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PcieErrors:
    """Errors of one severity that the PCIe port of a device reported (AER)."""

    severity: str
    """``correctable``, ``nonfatal`` or ``fatal``."""
    errors_total: int
    kinds: tuple[tuple[str, int], ...] = ()
    """(kind as the kernel names it, errors), for those that happened."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuFabric:
    """A device's place in an NVLink fabric that spans machines or switches."""

    state: str
    """``not_started``, ``in_progress`` or ``completed``."""
    status: str = ""
    """How joining it ended, by NVML's own word."""
    cluster_uuid: str = ""
    clique_id: int | None = None
    problems: tuple[str, ...] | None = None
    """What the fabric manager finds wrong; ``None`` where it does not tell."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuNeighbour:
    """The way from one device to another of the same machine."""

    uuid: str
    path: str
    """By the words of ``nvidia-smi topo``: ``PIX``, ``PXB``, ``PHB``, ``NODE``, ``SYS``."""
    has_nvlink: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ComputeInstance:
    """One MIG device, as programs see it: a share of the processors of a GPU instance."""

    compute_instance: int
    uuid: str
    profile: str
    """As ``nvidia-smi -L`` prints it: ``1g.10gb``, ``1c.3g.40gb``."""
    multiprocessor_count: int | None = None
    placement: str | None = None
    """First slice and number of slices, within its GPU instance: ``0:1``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuInstance:
    """One partition of a device, with memory of its own."""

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
    """One device at one instant, as far as `GpuReading` does not tell it."""

    uuid: str
    activity: Activity = ()
    pcie_transmit_bytes_per_second: float | None = None
    pcie_receive_bytes_per_second: float | None = None
    pcie_errors: tuple[PcieErrors, ...] = ()
    links: tuple[GpuLink, ...] = ()
    nvlink_transmit_bytes_per_second: float | None = None
    """Of all links together."""
    nvlink_receive_bytes_per_second: float | None = None
    fabric: GpuFabric | None = None
    scope_power_watts: tuple[tuple[str, float], ...] = ()
    """(scope, draw) beyond the GPU's own: ``module`` (a superchip with its CPU), ``memory``."""
    is_retirement_pending: bool | None = None
    """Whether pages wait for a reset to be taken out of use."""
    remap_banks: tuple[tuple[str, int], ...] = ()
    """(spare rows left: ``max``, ``high``, ``partial``, ``low``, ``none``; banks of memory)."""
    neighbours: tuple[GpuNeighbour, ...] = ()
    instances: tuple[GpuInstance, ...] | None = None
    """``None`` where the device is not split, or nobody asked."""
    absent: tuple[Absence, ...] = ()
