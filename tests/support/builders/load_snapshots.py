"""Builds the telemetry snapshots from which the agent derives each device's power load."""

from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.snapshot import GpuState, NodePower, PowerState, Snapshot


def snapshot(
    gpu_watts: float | None,
    meter_watts: float | None,
    *,
    reasons: tuple[str, ...] | None = (),
    meter_age_seconds: float = 0.1,
    gpu_age_seconds: float = 0.1,
    is_estimated: bool = False,
) -> Snapshot:
    identity = GpuIdentity(uuid="gpu", index=0, name="a GPU", vendor="nobody")
    reading = GpuReading(identity=identity, power_average_watts=gpu_watts, throttle_reasons=reasons)
    node = None
    if meter_watts is not None:
        node = NodePower(
            power_watts=meter_watts,
            source="dcmi",
            is_estimated=is_estimated,
            age_seconds=meter_age_seconds,
        )
    return Snapshot(
        taken_at_seconds=0.0,
        sequence=1,
        gpus=(
            GpuState(uuid="gpu", is_up=True, index=0, reading=reading, age_seconds=gpu_age_seconds),
        ),
        power=PowerState(node=node),
    )
