"""Conditions that follow the hardware's present state: each is found after a restart too."""

from collections.abc import Iterator

from cluster.rack.conditions import Condition, ConditionKind
from esnode.readings.snapshot import Snapshot
from esnode.telemetry._pending_recovery import driver_mismatch


def hardware_conditions(snapshot: Snapshot) -> Iterator[Condition]:
    """Yield the faults of the GPU driver, the power supplies, the drives and the memory."""
    if mismatch := driver_mismatch(snapshot):
        yield Condition.of(ConditionKind.DRIVER_MISMATCH, mismatch)
    if ipmi := snapshot.ipmi:
        states = dict.fromkeys(ipmi.missing_supplies, "no supply")
        states |= {one.sensor: one.state for one in ipmi.supplies if not one.is_ok}
        for sensor, state in states.items():
            text = f"Power supply sensor {sensor} reports: {state}"
            yield Condition.of(ConditionKind.SUPPLY_FAULT, text, sensor)
    for subject, text in _host_faults(snapshot):
        yield Condition.of(ConditionKind.HARDWARE_FAULT, text, subject)


def braked_gpus(snapshot: Snapshot) -> list[str]:
    """Return the UUIDs of the GPUs that the power brake slows now."""
    return [
        gpu.uuid
        for gpu in snapshot.gpus
        if gpu.reading and "hw_power_brake_slowdown" in (gpu.reading.throttle_reasons or ())
    ]


def _host_faults(snapshot: Snapshot) -> Iterator[tuple[str, str]]:
    hardware = snapshot.hardware
    for drive in hardware.drives if hardware else ():
        faults = [*(drive.health.warnings if drive.health else ()), *{drive.state} & {"dead"}]
        if faults:
            yield drive.device, f"Drive {drive.device} reports: {', '.join(faults)}"
    for memory in hardware.memory_errors if hardware else ():
        if memory.uncorrected_errors_total and not memory.place:
            name = f"mc{memory.controller}"
            yield name, f"Memory controller {name} has had uncorrected errors since the boot"
    for array in snapshot.system.arrays if snapshot.system else ():
        if array.state != "inactive" and array.disks_active < array.disks_required:
            count = f"{array.disks_active} of {array.disks_required}"
            yield array.array, f"RAID array {array.array} is degraded: {count} disks are active"
