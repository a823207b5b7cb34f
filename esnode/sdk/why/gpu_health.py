"""Finds what is wrong with the GPU that `esnode why` asks about."""

from collections.abc import Mapping
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.model.documents.control import ControlStatus
from esnode.sdk.why.subject import Subject


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuHealth:
    """The problems of a GPU."""

    unusable: Mapping[str, str] = field(default_factory=dict)
    """Why the GPU gets no new jobs, by UUID."""
    degraded: tuple[str, ...] = ()
    """What works worse than before."""


def gpu_health(control: ControlStatus, subject: Subject) -> GpuHealth:
    """Select the subject's problems from its node's control status."""
    unusable = control.get("unusable_gpus", {})
    return GpuHealth(
        unusable={uuid: reason for uuid, reason in unusable.items() if subject.means_gpu(uuid)},
        degraded=tuple(
            condition["message"]
            for condition in control.get("conditions", ())
            if condition.get("kind") == "hardware_degraded"
            and subject.means_gpu(condition["subject"])
        ),
    )
