"""Maps a scheduler's GPU numbers to GPUs. No I/O.

Slurm numbers GPUs in the driver's order or in that of their device files, depending on its version
and on `gres.conf`. Each MIG instance takes a number of its own.
"""

from collections.abc import Sequence

from esnode.model.readings.snapshot import GpuState


def numberings(gpus: Sequence[GpuState]) -> dict[str, dict[int, str]]:
    """Return the GPU UUID of each number, for each order in which a scheduler may number GPUs.

    The orders are by the driver's index, by the device file's minor number, and by the rank of that
    minor number. The orders' names are persisted, so they must not change.
    """
    minors = {}
    for gpu in gpus:
        identity = gpu.reading.identity if gpu.reading else gpu.last_identity
        if identity and identity.minor_number is not None:
            minors[identity.uuid] = identity.minor_number
    orders = {
        "driver": {gpu.uuid: gpu.index for gpu in gpus if gpu.index is not None},
        "minor": minors,
        "minor rank": {
            uuid: rank for rank, uuid in enumerate(sorted(minors, key=minors.__getitem__))
        },
    }
    counts = {gpu.uuid: _device_count(gpu) for gpu in gpus}
    return {
        name: _number(order, counts) for name, order in orders.items() if order or name == "driver"
    }


def _device_count(gpu: GpuState) -> int:
    """Return how many numbers a GPU takes: one per MIG compute instance, and at least one."""
    instances = (gpu.detail and gpu.detail.instances) or ()
    return max(1, sum(len(instance.compute_instances) for instance in instances))


def _number(order: dict[str, int], counts: dict[str, int]) -> dict[int, str]:
    """Map numbers to UUIDs. A GPU that takes several numbers shifts all later GPUs."""
    numbers: dict[int, str] = {}
    shift = 0
    for uuid in sorted(order, key=order.__getitem__):
        count = counts.get(uuid, 1)
        numbers |= {order[uuid] + shift + offset: uuid for offset in range(count)}
        shift += count - 1
    return numbers
