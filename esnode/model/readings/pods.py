"""Disruptions of Kubernetes pods."""

from cluster.base.structs import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class PodEvent:
    """A disruption of a pod on this node. It has no message, which may contain secrets."""

    pod: str
    """``namespace/name``."""
    uid: str
    reason: str
    uses_gpus: bool
