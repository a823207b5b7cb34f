"""Names what holds a GPU's SM clock down."""

from collections.abc import Iterable
from typing import Literal, NamedTuple

from esnode.model.readings.gpu import SW_POWER_CAP, GpuReading

ClockCause = Literal["brake", "heat", "hardware", "lock", "power"]

HARDWARE_CAUSES = ("brake", "heat", "hardware")
"""The causes whose slowdown no speed curve estimates."""
GPU_FAULT = "fault"
"""The `limited_by` of a job that has a lost or faulty GPU."""
_CAUSES: dict[str, ClockCause] = {
    "hw_power_brake_slowdown": "brake",
    "hw_thermal_slowdown": "heat",
    "sw_thermal_slowdown": "heat",
    "hw_slowdown": "hardware",
    "applications_clocks_setting": "lock",
    "sync_boost": "lock",
    SW_POWER_CAP: "power",
}
"""The cause for each of the driver's throttle reasons, in order of precedence. The power limit is
last: while any other reason is active, a higher limit would not raise the clock.
"""


def core_clock_hertz(reading: GpuReading) -> float | None:
    """Return the clock that sets the speed. AMD and Intel report it as the graphics clock."""
    has_sm_clock = reading.clock_sm_hertz is not None
    return reading.clock_sm_hertz if has_sm_clock else reading.clock_graphics_hertz


def core_clock_max_hertz(reading: GpuReading) -> float | None:
    """Return the highest value of that clock."""
    return reading.clock_sm_max_hertz or reading.clock_graphics_max_hertz


def hardware_clock_percent(readings: Iterable[GpuReading]) -> int | None:
    """Return the lowest clock that the hardware throttles, in percent of its highest value."""
    percents = (
        min(100, round(100 * hertz / highest_hertz))
        for reading in readings
        if clock_cause(reading) in HARDWARE_CAUSES
        and (hertz := core_clock_hertz(reading))
        and (highest_hertz := core_clock_max_hertz(reading))
    )
    return min(percents, default=None)


def is_far_below_limit(draw_watts: float | None, limit_watts: float | None) -> bool:
    """Whether a draw is known to be so low that only short bursts could reach the limit."""
    return draw_watts is not None and limit_watts is not None and 2 * draw_watts < limit_watts


def is_idle(reading: GpuReading) -> bool:
    """Whether a GPU ran no work at this reading, by its load and by its draw."""
    has_no_load = reading.utilization_ratio == 0 or not reading.has_work
    limit_watts = reading.power_limit_enforced_watts
    return has_no_load and is_far_below_limit(reading.power_watts, limit_watts)


def is_power_throttled(reading: GpuReading) -> bool | None:
    """Whether the power limit holds a GPU's work back; None if the driver does not say.

    Some drivers set the flag on an idle GPU. A working GPU can reach its limit in bursts that its
    mean draw does not show, so there the flag counts.
    """
    if reading.throttle_reasons is None:
        return None
    return SW_POWER_CAP in reading.throttle_reasons and not is_idle(reading)


def clock_cause(reading: GpuReading) -> ClockCause | None:
    """Return the main cause; None if the GPU reports none."""
    reasons = reading.throttle_reasons or ()
    cause = next((cause for reason, cause in _CAUSES.items() if reason in reasons), None)
    return None if cause == "power" and is_idle(reading) else cause


def is_brake_only(kind: str, detail: str) -> bool:
    """Return whether a degradation flag only repeats the `power_brake` condition."""
    causes = {cause for reason, cause in _CAUSES.items() if reason in detail}
    return kind == "gpu_throttle" and "brake" in causes and "heat" not in causes


class SlowestGpu(NamedTuple):
    """The throttled GPU with the lowest SM clock, which sets a synchronous job's pace."""

    gpu_index: int
    clock_megahertz: int
    cause: str
    """A `ClockCause`."""


def slowest_gpu(readings: Iterable[GpuReading]) -> SlowestGpu | None:
    """Return None unless a GPU is throttled and reports its clock."""
    throttled = (
        SlowestGpu(reading.identity.index, round(hertz / 1e6), cause)
        for reading in readings
        if (hertz := core_clock_hertz(reading)) and (cause := clock_cause(reading))
    )
    return min(throttled, key=lambda gpu: gpu.clock_megahertz, default=None)
