"""The reasons to move work off a node."""

from enum import StrEnum


class Cause(StrEnum):
    """Why a job migrates or a node is drained. Sorts most urgent first.

    The values are stored, and appear in Slurm's drain reasons and in Kubernetes taints.
    """

    DRAIN = "cluster-drain"
    FAULT = "gpu-fault"
    HEAT = "overheating"
    GATE = "power-gate"
    DRIVER = "driver-mismatch"
    FABRIC = "fabric-not-ready"
    BRAKE = "power-brake"
    SHORTAGE = "power-shortage"
    POLICY = "policy"
    OPERATOR = "operator"

    @property
    def word(self) -> str:
        """The label used in the metrics and audit logs of esnode jobs."""
        return _WORDS.get(self, self.value)


_WORDS = {
    Cause.DRAIN: "drain",
    Cause.FAULT: "failing",
    Cause.HEAT: "thermal",
    Cause.SHORTAGE: "power",
}
