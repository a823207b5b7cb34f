"""Reads rarely changing device bounds: temperature thresholds, maximum clocks, power range.

``fields.take(what, function, *arguments)`` calls NVML, and returns None if the call fails. T.Limit
is NVIDIA's name for the distance to the maximum operating temperature.
"""

import pynvml

from esnode.drivers.nvml.fields import NvmlFieldReader, Values, from_milli, to_float, to_hertz
from esnode.model.readings.gpu import DEFAULT_MEMORY_LIMIT_CELSIUS, GpuIdentity

_ABSOLUTE_CELSIUS = range(60, 131)
"""A memory threshold outside this range is unset, or an offset from T.Limit."""


def read_thresholds(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read the slowdown, shutdown and maximum memory temperatures."""

    def take(what: str, threshold: int) -> float | None:
        function = pynvml.nvmlDeviceGetTemperatureThreshold
        celsius = fields.take(what, function, fields.handle, threshold)
        return to_float(fields.without_zero(what, celsius))

    memory = take("memory_limit_celsius", pynvml.NVML_TEMPERATURE_THRESHOLD_MEM_MAX)
    if memory is None:
        fields.absent.pop()  # not exported, and thermal control has a default
    if memory not in _ABSOLUTE_CELSIUS:
        memory = DEFAULT_MEMORY_LIMIT_CELSIUS
    return {
        "memory_limit_celsius": memory,
        "slowdown_celsius": take("slowdown_celsius", pynvml.NVML_TEMPERATURE_THRESHOLD_SLOWDOWN),
        "shutdown_celsius": take("shutdown_celsius", pynvml.NVML_TEMPERATURE_THRESHOLD_SHUTDOWN),
    }


def read_highest_clocks(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read the maximum clocks."""

    def take(what: str, clock: int) -> float | None:
        return to_hertz(fields.take(what, pynvml.nvmlDeviceGetMaxClockInfo, fields.handle, clock))

    return {
        "clock_sm_max_hertz": take("clock_sm_max_hertz", pynvml.NVML_CLOCK_SM),
        "clock_memory_max_hertz": take("clock_memory_max_hertz", pynvml.NVML_CLOCK_MEM),
        "clock_graphics_max_hertz": take("clock_graphics_max_hertz", pynvml.NVML_CLOCK_GRAPHICS),
        "clock_video_max_hertz": take("clock_video_max_hertz", pynvml.NVML_CLOCK_VIDEO),
    }


def read_limit_range(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read the minimum, maximum and default power limits."""
    limits = fields.take(
        "power_limit_min_watts",
        pynvml.nvmlDeviceGetPowerManagementLimitConstraints,
        fields.handle,
    )
    if limits is None:
        fields.leave_out_too("power_limit_max_watts")
    function = pynvml.nvmlDeviceGetPowerManagementDefaultLimit
    default = fields.take("power_limit_default_watts", function, fields.handle)
    return {
        "power_limit_min_watts": None if limits is None else from_milli(limits[0]),
        "power_limit_max_watts": None if limits is None else from_milli(limits[1]),
        "power_limit_default_watts": from_milli(default),
    }
