"""Which faults of a GPU that is out of service are only notices.

The operator has already acted on such a GPU, and its faults harm no job. Two faults still concern
the whole node: heat, and a needed reboot. No condition that a guarantee depends on is listed here.
"""

from collections.abc import Iterable

from cluster.status.conditions import ConditionKind
from esnode.model.readings.events import GpuFault
from esnode.model.readings.gpu import GpuReading

_KINDS = (
    ConditionKind.GPU_FAULT,
    ConditionKind.GPU_MISSING,
    ConditionKind.GPU_ECC,
    ConditionKind.GPU_THROTTLE,
    ConditionKind.FABRIC_NOT_READY,
    ConditionKind.POWER_BRAKE,
    ConditionKind.HARDWARE_DEGRADED,
    ConditionKind.FAILED_SOURCE,
    ConditionKind.STALLED_SOURCE,
)
_THERMAL_REASONS = frozenset({"hw_thermal_slowdown", "sw_thermal_slowdown"})


def drained_faults(
    out_of_service: Iterable[str], readings: Iterable[GpuReading], faults: Iterable[GpuFault]
) -> frozenset[tuple[str, str]]:
    """Return (kind, UUID) of each condition that would be a notice."""
    notices: set[tuple[str, str]] = {(kind, uuid) for uuid in out_of_service for kind in _KINDS}
    if not notices:
        return frozenset()
    notices -= {(ConditionKind.GPU_FAULT, fault.gpu) for fault in faults if fault.is_lost}
    for reading in readings:
        if _THERMAL_REASONS.intersection(reading.slowdown_reasons or ()):
            notices.discard((ConditionKind.GPU_THROTTLE, reading.identity.uuid))
    return frozenset(notices)
