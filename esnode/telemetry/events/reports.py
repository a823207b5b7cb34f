"""One source's word for one thing that happened: what readers hand in and `book` takes.

Its own file because the kernel's log and the drivers both make these, and neither knows the other.
"""

from cluster.base.structs import dataclass
from esnode.readings.events import XID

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
    SXID,
)
"""What the kernel reports besides Xids: the `event` label of `esnode_kernel_events_total`."""

QUIET_KINDS = frozenset({"clock", "performance_state", "pcie_corrected", "memory_corrected"})
"""These come in masses and ask for nothing: they are counted, and not listed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """One thing that one source said."""

    source: str
    """`KERNEL_LOG` or `DRIVER`."""
    kind: str
    """One of `GPU_EVENT_KINDS` or `NODE_EVENT_KINDS`."""
    at_unix_seconds: float
    device: str = ""
    """The UUID of a GPU, or a PCI address such as ``0000:9b:00``; empty for the whole node."""
    code: int | None = None
    """Of an Xid, an SXid or a recovery action."""
    text: str = ""
    """The source's own words."""
    process: str = ""
    """Whose fault or loss it was, as far as the source says: name and pid."""
    is_echo: bool = False
    """It may say again what was said already, and is no second fault beside that."""

    @property
    def is_xid(self) -> bool:
        """Whether it has an Xid's number."""
        return self.kind == XID


@dataclass(frozen=True, slots=True, kw_only=True)
class Naming:
    """The UUID of the GPU at a PCI address."""

    address: str
    uuid: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DriverLoaded:
    """The GPU driver was loaded anew: whatever needed a reset has had it."""

    at_unix_seconds: float


Finding = Report | Naming | DriverLoaded


def short_address(text: str) -> str:
    """A PCI address as the kernel's GPU lines write it: ``00000000:9B:00.0`` is ``0000:9b:00``."""
    domain, _, rest = text.strip().lower().partition(":")
    return f"{domain[-4:].rjust(4, '0')}:{rest.partition('.')[0]}"
