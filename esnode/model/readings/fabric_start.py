"""The start of NVIDIA's Fabric Manager, as the agent has seen it."""

from cluster.base.structs import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class FabricManagerStart:
    """One start of the systemd unit, on the monotonic clock."""

    began_at_seconds: float
    ended_at_seconds: float | None = None
    """None while the unit is starting, or waits for the units before it."""
