"""What a GPU's driver reports by itself, and what such reports have left to be done.

Its own file because drivers make the first and snapshots carry the second; what a code means is in
`esnode.telemetry.events`.
"""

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
"""Every kind of event of a driver: the `event` label of `esnode_gpu_events_total`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuEvent:
    """One report of a driver."""

    gpu: str
    """The GPU's UUID; empty where the driver does not say whose it is."""
    kind: str
    """One of `GPU_EVENT_KINDS`."""
    code: int | None = None
    """The number of an Xid; of a recovery action, what has to be done now."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuTrouble:
    """A GPU that will not be well before somebody does something."""

    gpu: str
    """Its UUID, or its PCI address where nobody knows that."""
    line: str
    """What is wrong, and what to do."""
    is_lost: bool = False
    """It does not come back without a reboot."""
