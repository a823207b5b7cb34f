"""GPU faults that the driver reports as a state. Their event may predate the agent."""

from collections.abc import Iterable

from esnode.readings.events import GpuFault
from esnode.readings.snapshot import GpuState
from esnode.telemetry.events.remedies import FAULT_REMEDIES, Remedy
from esnode.telemetry.events.xids import explain_action


def with_pending_recovery(
    faults: tuple[GpuFault, ...], gpus: Iterable[GpuState]
) -> tuple[GpuFault, ...]:
    """Add a fault for each GPU that awaits a reset or a reboot, unless an event reported one."""
    for gpu in gpus:
        action = gpu.reading.recovery_action if gpu.reading else None
        if not action or any(fault.gpu == gpu.uuid for fault in faults):
            continue
        if (meaning := explain_action(action)).remedy in FAULT_REMEDIES:
            line = f"GPU {gpu.uuid}: {meaning.name}; {meaning.advice}"
            is_lost = meaning.remedy is Remedy.REBOOT_NODE
            faults += (GpuFault(gpu=gpu.uuid, line=line, is_lost=is_lost),)
    return faults
