"""Builds a telemetry snapshot from given GPU readings."""

from esnode.model.readings.gpu import GpuInventory
from esnode.model.readings.snapshot import GpuState, Snapshot


def snapshot_of(*readings, lost=0):
    gpus = tuple(GpuState(uuid=one.identity.uuid, is_up=True, reading=one) for one in readings)
    inventory = GpuInventory(driver="", found_count=len(gpus) + lost)
    return Snapshot(taken_at_seconds=0, sequence=1, gpus=gpus, gpu_inventory=inventory)
