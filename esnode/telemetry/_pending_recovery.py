"""GPU faults that the driver reports as a state. Their event may predate the agent."""

import re
from collections.abc import Iterable

from esnode.readings.events import GpuFault
from esnode.readings.snapshot import GpuState, Snapshot
from esnode.telemetry.events.remedies import FAULT_REMEDIES, Remedy
from esnode.telemetry.events.xids import explain_action

_MISMATCH = "LIB_RM_VERSION_MISMATCH"
"""NVML's name for the error, which the driver's reasons quote."""
_VERSIONS = re.compile(r"library [\w.]+, module [\w.]+")


def driver_mismatch(snapshot: Snapshot) -> str:
    """Describe a mismatch, whether the agent's session predates it or cannot open because of it."""
    reasons = [source.reason for source in snapshot.sources if source.collector == "gpu"]
    reasons += (
        one.reason for one in (snapshot.gpu_inventory.absent if snapshot.gpu_inventory else ())
    )
    for reason in (one for one in reasons if _MISMATCH in one):
        versions = "".join(f" ({one})" for one in _VERSIONS.findall(reason)[:1])
        return f"New processes cannot use the GPUs: the NVIDIA driver is half upgraded{versions}"
    return ""


def unusable_gpus(snapshot: Snapshot) -> dict[str, str]:
    """Return the GPUs that their driver reports as unusable now, with the reason."""
    if driver_mismatch(snapshot):
        return {gpu.uuid: "the driver is half upgraded" for gpu in snapshot.gpus}
    return {
        fault.gpu: f"the driver asks for a {'reboot' if fault.is_lost else 'reset'}"
        for fault in with_pending_recovery((), snapshot.gpus)
    }


def faulty_gpus(snapshot: Snapshot) -> set[str]:
    """Return the UUIDs of the GPUs that are unusable or have an unresolved fault."""
    return {*unusable_gpus(snapshot), *(fault.gpu for fault in snapshot.troubles)}


def with_pending_recovery(
    faults: tuple[GpuFault, ...], gpus: Iterable[GpuState]
) -> tuple[GpuFault, ...]:
    """Add a fault for each GPU that awaits a reset or a reboot, unless an event reported one."""
    for gpu in gpus:
        action = gpu.reading.recovery_action if gpu.reading else None
        if not action or any(fault.gpu == gpu.uuid for fault in faults):
            continue
        if (meaning := explain_action(action)).remedy in FAULT_REMEDIES:
            line = f"GPU {gpu.uuid}: {meaning.name}; {meaning.advice_for(gpu.uuid)}"
            is_lost = meaning.remedy is Remedy.REBOOT_NODE
            faults += (GpuFault(gpu=gpu.uuid, line=line, is_lost=is_lost),)
    return faults
