"""Decides whether a GPU answers, for every vendor."""

from esnode.drivers.base import DeviceFault
from esnode.model.readings.gpu import GpuReading

_VITAL = (
    "utilization_ratio",
    "temperature_celsius",
    "power_instant_watts",
    "power_average_watts",
    "energy_joules_total",
)
"""Values that come from the device itself. A kernel driver knows the memory's use without it."""


def has_sensor_values(reading: GpuReading) -> bool:
    """Whether the device itself gave a value."""
    return any(getattr(reading, name) is not None for name in _VITAL)


def require_answer(reading: GpuReading, *, had_sensor_values: bool) -> None:
    """Reject a reading in which the device gave nothing, unless it merely has no sensors.

    Raises:
        DeviceFault: the device does not answer.
    """
    if has_sensor_values(reading):
        return
    absences = [
        absence
        for absence in reading.absent
        if absence.what.startswith((*_VITAL, "memory_total_bytes"))
    ]
    errors = {absence.what.partition("_")[0]: absence for absence in absences if absence.is_passing}
    has_memory = reading.memory_used_bytes is not None
    # A virtual GPU has one sensor at most, and the failure of one sensor is not the device's.
    if len(errors) > int(has_memory):
        raise DeviceFault(f"every sensor fails: {next(iter(errors.values())).reason}")
    if had_sensor_values and not has_memory and absences:
        raise DeviceFault(f"the GPU has stopped reporting: {absences[0].reason}")
