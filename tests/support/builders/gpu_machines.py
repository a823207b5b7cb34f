"""Builds telemetry snapshots of a machine with a few GPUs."""

from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.snapshot import GpuState, Snapshot


def gpu(number: int, **more) -> GpuState:
    identity = GpuIdentity(
        uuid=f"GPU-{number}", index=number, name="NVIDIA H100 80GB HBM3", vendor="nvidia"
    )
    given = {
        "memory_total_bytes": 80 << 30,
        "memory_used_bytes": 0,
        "utilization_ratio": 0.0,
        "power_limit_min_watts": 200.0,
        "power_limit_max_watts": 700.0,
        "processes": (),
        **more,
    }
    return GpuState(
        uuid=identity.uuid,
        index=number,
        is_up=True,
        age_seconds=1.0,
        reading=GpuReading(identity=identity, **given),
    )


def machine(*gpus: GpuState) -> Snapshot:
    return Snapshot(taken_at_seconds=0.0, sequence=1, gpus=gpus)
