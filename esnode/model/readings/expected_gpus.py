"""The GPUs that a node should have, and those of them that it lacks."""

from collections.abc import Mapping
from dataclasses import field

from cluster.base.structs import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpectedGpu:
    """A GPU that the driver has listed on this node, in this boot or an earlier one."""

    uuid: str
    index: int
    """The index when the GPU was last listed. Another GPU may have that index now."""
    name: str
    address: str = ""
    """The PCI address as sysfs writes it; empty if unknown."""
    has_sensors: bool = False
    """Whether the GPU has ever reported a temperature, a draw or a utilization."""
    is_missing: bool = False
    """Whether the GPU has been reported as missing. A restart then does not delay the warning."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuExpectations:
    """What the state directory says about the GPUs, and the PCI bus to compare it with."""

    gpus: tuple[ExpectedGpu, ...] = ()
    bus: Mapping[str, str] | None = None
    """The kernel driver of each accelerator, by PCI address; None if the bus was not read."""
    reported_errors: Mapping[str, int] = field(default_factory=dict)
    """By UUID: the uncorrected memory errors that earlier agents have reported in this boot."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MissingGpu:
    """A GPU that the node should have, but that the agent cannot read at all."""

    expected: ExpectedGpu | None
    """None if the driver counts a GPU that no agent has ever identified."""
    reason: str
    """Completes a sentence about the GPU, such as "is no longer on the PCI bus"."""
    lost_name: str = ""
    """``gpu:INDEX`` if the driver counts the GPU but cannot open it; otherwise empty."""
    kernel_driver: str | None = None
    """Empty if the GPU is on the bus without a driver; None if it is not known to be there."""

    @property
    def subject(self) -> str:
        """The UUID, or else ``gpu:INDEX``."""
        return self.expected.uuid if self.expected else self.lost_name

    @property
    def text(self) -> str:
        """A sentence that names the GPU, and says why it is missing."""
        if (gpu := self.expected) is None:
            return f"GPU {self.lost_name.removeprefix('gpu:')} is missing: it {self.reason}"
        place = f" at {gpu.address}" if gpu.address else ""
        return f"GPU {gpu.index} is missing: {gpu.name}{place} {self.reason}"
