"""Finds the GPUs that a device cgroup may deny to a job."""

from collections.abc import Collection

from esnode.model.readings.snapshot import Snapshot


def other_gpu_minors(uuids: Collection[str], snapshot: Snapshot) -> tuple[int, ...]:
    """Return the minor numbers of the other GPUs; none unless NVIDIA's driver has named them all.

    A GPU's index is not its minor number, and a simulated GPU has no device file.
    """
    inventory = snapshot.gpu_inventory
    if inventory is None or inventory.driver != "nvml":
        return ()
    minors = {gpu.uuid: gpu.minor_number for gpu in inventory.gpus if gpu.minor_number is not None}
    if len(set(minors.values())) != len(inventory.gpus) or not minors.keys() >= set(uuids):
        return ()
    return tuple(minor for uuid, minor in minors.items() if uuid not in uuids)
