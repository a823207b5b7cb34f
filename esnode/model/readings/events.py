"""GPU driver events and unresolved faults. `esnode.telemetry.events` interprets the codes."""

from cluster.base.structs import dataclass

XID = "xid"
RECOVERY_ACTION = "recovery_action"

GPU_EVENT_KINDS = (
    XID,
    "ecc_single_bit",
    "ecc_double_bit",
    "ecc_single_bit_storm",
    "memory_retirement",
    "memory_retirement_failure",
    "poison_contained",
    "poison_uncontained",
    "gpu_unavailable",
    RECOVERY_ACTION,
    "mig_config",
    "power_source",
    "performance_state",
    "clock",
)
"""Driver event kinds: the `event` label of `esnode_gpu_events_total`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuEvent:
    """An event reported by a GPU driver."""

    gpu: str
    """GPU UUID; empty if the driver does not identify the GPU."""
    kind: str
    """One of `GPU_EVENT_KINDS`."""
    code: int | None = None
    """Xid number or recovery action code."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuFault:
    """A GPU fault that requires operator action."""

    gpu: str
    """GPU UUID, or the PCI address if the UUID is unknown."""
    line: str
    """Description and recommended action."""
    is_lost: bool = False
    """Recovery requires a reboot."""
    xid: int | None = None
    """Set if an Xid opened the fault."""
    symptom: str = ""
    """The description alone; empty for a fault that an earlier release has stored."""
