"""Raw event reports from the kernel log and GPU drivers, before deduplication."""

from cluster.base.structs import dataclass
from esnode.model.readings.events import XID

KERNEL_LOG = "kernel-log"
DRIVER = "driver"

SXID = "sxid"
NODE_EVENT_KINDS = (
    "oom_kill",
    "hung_task",
    "machine_check",
    "memory_corrected",
    "memory_uncorrected",
    "hardware_error",
    "pcie_corrected",
    "pcie_uncorrected",
    "gpu_ring_timeout",
    "gpu_reset",
    "gpu_reset_failed",
    "gpu_memory_uncorrected",
    "gpu_memory_deferred",
    "gpu_init_failed",
    "gpu_unresponsive",
    "gpu_hardware_error",
    "gpu_overheated",
    "cpu_lockup",
    "machine_check_corrected",
    "hardware_reset",
    "device_failed",
    SXID,
)
"""Kernel event kinds other than Xids: the `event` label of `esnode_kernel_events_total`."""

QUIET_KINDS = frozenset({"clock", "performance_state", "pcie_corrected", "memory_corrected"})
"""High-volume kinds that need no action; counted but not listed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EventReport:
    """An event as reported by one source."""

    source: str
    """`KERNEL_LOG` or `DRIVER`."""
    kind: str
    """One of `GPU_EVENT_KINDS` or `NODE_EVENT_KINDS`."""
    at_unix_seconds: float
    device: str = ""
    """The UUID of a GPU, or a PCI address such as ``0000:9b:00``; empty for the whole node."""
    code: int | None = None
    """Xid, SXid or recovery action code."""
    text: str = ""
    """The original message."""
    process: str = ""
    """Name and PID of the process involved, if reported."""
    is_echo: bool = False
    """May repeat an earlier report, in which case it is not a separate fault."""

    @property
    def is_xid(self) -> bool:
        """Whether this is an Xid error."""
        return self.kind == XID


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuAddressMapping:
    """The UUID of the GPU at a PCI address."""

    address: str
    uuid: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DriverLoaded:
    """The GPU driver was loaded, which resets all GPUs."""

    at_unix_seconds: float


Finding = EventReport | GpuAddressMapping | DriverLoaded


def short_address(text: str) -> str:
    """Convert a PCI address to its kernel log form: ``00000000:9B:00.0`` to ``0000:9b:00``."""
    domain, _, rest = text.strip().lower().partition(":")
    return f"{domain[-4:].rjust(4, '0')}:{rest.partition('.')[0]}"
