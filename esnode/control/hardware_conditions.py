"""Derives conditions from the hardware's present state.

A *condition* is a named, ongoing state of the node, such as a failed power supply. Status pages and
alerts show it for as long as it lasts. Its *subject* is the affected device.

None of them depends on having seen an event, so each is found again after a restart.
"""

from collections.abc import Iterator

from cluster.status.conditions import Condition, ConditionKind
from esnode.model.readings.hardware import NvmeReading
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.gpu_problems import detected_problems
from esnode.telemetry.memory_repairs import is_flag_unfounded, is_repair_precautionary


def hardware_conditions(snapshot: Snapshot) -> Iterator[Condition]:
    """Yield the faults of the GPUs, the power supplies, the drives and the memory."""
    for problem in detected_problems(snapshot):
        if problem.is_confirmed:
            yield problem.condition
    yield from _missing_gpus(snapshot)
    if ipmi := snapshot.ipmi:
        states = dict.fromkeys(ipmi.missing_supplies, "no supply")
        for supply in ipmi.supplies:
            if not supply.is_ok:
                states[supply.sensor] = supply.state
        for sensor, state in states.items():
            text = f"Power supply sensor {sensor} reports: {state}"
            yield Condition.of(ConditionKind.SUPPLY_FAULT, text, sensor)
    for subject, text in _host_faults(snapshot):
        yield Condition.of(ConditionKind.HARDWARE_FAULT, text, subject)
    for subject, text in _wear(snapshot):
        yield Condition.of(ConditionKind.HARDWARE_WEAR, text, subject)


def _missing_gpus(snapshot: Snapshot) -> Iterator[Condition]:
    kind = ConditionKind.GPU_MISSING
    ignored = snapshot.ignored
    for gpu in snapshot.missing_gpus:
        if not gpu.lost_name:
            remedy = "if it was removed on purpose, run `esnode node accept-gpus`"
            yield Condition.of(kind, gpu.text, gpu.subject).with_remedy(remedy)
        # An entry for `failed_source` that hid this GPU's loss still does so after a restart.
        elif ignored.is_notice(kind, gpu.subject) or not ignored.covers_lost_gpu(gpu.lost_name):
            yield Condition.of(kind, gpu.text, gpu.subject)


def braked_gpus(snapshot: Snapshot) -> list[str]:
    """Return the UUIDs of the GPUs that the power brake slows now."""
    return [
        gpu.uuid
        for gpu in snapshot.gpus
        if gpu.reading and "hw_power_brake_slowdown" in (gpu.reading.throttle_reasons or ())
    ]


def _host_faults(snapshot: Snapshot) -> Iterator[tuple[str, str]]:
    """Yield the subject and the text of each fault of a drive, the memory or a RAID array."""
    hardware = snapshot.hardware
    for drive in hardware.drives if hardware else ():
        faults = list(drive.health.warnings) if drive.health else []
        if drive.state == "dead":
            faults.append(drive.state)
        if faults and not _is_only_worn(drive):
            yield drive.device, f"Drive {drive.device} reports: {', '.join(faults)}"
    for memory in hardware.memory_errors if hardware else ():
        # An entry without a place holds the totals of a whole controller.
        if memory.uncorrected_errors_total and not memory.place:
            name = f"mc{memory.controller}"
            yield name, f"Memory controller {name} has had uncorrected errors since the boot"
    for array in snapshot.system.arrays if snapshot.system else ():
        if array.state != "inactive" and array.disks_active < array.disks_required:
            count = f"{array.disks_active} of {array.disks_required}"
            yield array.array, f"RAID array {array.array} is degraded: {count} disks are active"


def _wear(snapshot: Snapshot) -> Iterator[tuple[str, str]]:
    """Yield the hardware's warnings that its other readings show to be harmless."""
    for drive in snapshot.hardware.drives if snapshot.hardware else ():
        if drive.health and _is_only_worn(drive):
            text = (
                f"Drive {drive.device} has used {drive.health.wear_ratio:.0%} of its rated "
                f"endurance, with {drive.health.spare_ratio:.0%} spare capacity and no media errors"
            )
            yield drive.device, text
    for gpu in snapshot.gpus:
        if is_repair_precautionary(gpu):
            yield (
                gpu.uuid,
                f"GPU {gpu.index} replaces memory with corrected errors at its next reset",
            )
        elif is_flag_unfounded(gpu, snapshot):
            yield (
                gpu.uuid,
                f"GPU {gpu.index} reports unrepairable memory, as all GPUs here do, but has never "
                "had a memory error",
            )


def _is_only_worn(drive: NvmeReading) -> bool:
    """Whether a drive's only warning is explained by wear.

    Some drives report degraded reliability as soon as they pass their rated endurance.
    """
    health = drive.health
    return (
        health is not None
        and drive.state != "dead"
        and health.warnings == ("reliability_degraded",)
        and health.wear_ratio >= 1.0
        and health.media_errors_total == 0
        and health.spare_ratio > health.spare_threshold_ratio
    )
