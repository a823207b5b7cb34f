"""Reads utilization, memory, temperatures, power, clocks and fans from NVML.

Converts NVML's percent, milliwatts, millijoules and megahertz to base units.

Each `read_*` function gets an `NvmlFieldReader` and returns `Values`: `GpuReading` fields by name.
``fields.take(what, function, *arguments)`` calls NVML. If the call fails, it returns None and
records why the value `what` is absent.

A *violation* is NVML's term for time spent throttled. BAR1 is the part of GPU memory that is mapped
into the host's address space. SM stands for streaming multiprocessor, the GPU's compute unit.
"""

from collections.abc import Callable, Mapping

import pynvml

from esnode.drivers.nvml.fields import (
    FieldId,
    NvmlFieldReader,
    Values,
    from_milli,
    to_float,
    to_hertz,
)
from esnode.drivers.nvml.identity import is_power_usage_averaged
from esnode.model.readings.gpu import THROTTLE_REASONS, GpuIdentity

_RECOVERY_ACTION = (230, 0)
"""NVML_FI_DEV_GET_GPU_RECOVERY_ACTION, which older bindings lack."""
_NANO = 1_000_000_000
_CELSIUS_MAX = 150
"""Far above any shutdown temperature. A sensor that is not powered can read 255 or 511."""


_POWER_FIELDS = ("power_average_watts", "power_instant_watts")
_DRAW_FIELDS: dict[str, FieldId] = {
    "power_average_watts": (pynvml.NVML_FI_DEV_POWER_AVERAGE, pynvml.NVML_POWER_SCOPE_GPU),
    "power_instant_watts": (pynvml.NVML_FI_DEV_POWER_INSTANT, pynvml.NVML_POWER_SCOPE_GPU),
    "memory_temperature_celsius": (pynvml.NVML_FI_DEV_MEMORY_TEMP, 0),
}

_PERFORMANCE_STATES = range(16)
"""NVML's 32 means that the state is unknown."""

_POLICY_FIELDS: dict[str, FieldId] = {
    "power": (pynvml.NVML_FI_DEV_PERF_POLICY_POWER, 0),
    "thermal": (pynvml.NVML_FI_DEV_PERF_POLICY_THERMAL, 0),
    "sync_boost": (pynvml.NVML_FI_DEV_PERF_POLICY_SYNC_BOOST, 0),
    "board_limit": (pynvml.NVML_FI_DEV_PERF_POLICY_BOARD_LIMIT, 0),
    "low_utilization": (pynvml.NVML_FI_DEV_PERF_POLICY_LOW_UTILIZATION, 0),
    "reliability": (pynvml.NVML_FI_DEV_PERF_POLICY_RELIABILITY, 0),
}
"""Nanosecond counters by policy. Field values, since nvmlDeviceGetViolationStatus is deprecated.

Source: nvml.h, NVML_FI_DEV_PERF_POLICY_*.
"""

_REASON_COUNTERS = ("sw_thermal_slowdown", "hw_thermal_slowdown", "hw_power_brake_slowdown")
_REASON_FIELDS_FROM = ((590, 269), (581, None), (575, 251), (0, None))
"""(first driver branch, field ID of the first of the consecutive `_REASON_COUNTERS`).

NVIDIA renumbered these fields: a counter in one branch is a power smoothing setting in another, and
the installed binding need not match the driver. Unknown branches are not queried. Source:
nvidia-ml-py 12.570, 12.575, 13.580 and 13.590, NVML_FI_DEV_CLOCKS_EVENT_REASON_*.
"""


def violation_fields(driver_version: str | None) -> dict[str, FieldId]:
    """Return the field IDs of throttle time counters for this driver version."""
    major = (driver_version or "").partition(".")[0]
    branch = int(major) if major.isascii() and major.isdigit() and len(major) < 6 else 0
    first = next(field for since, field in _REASON_FIELDS_FROM if branch >= since)
    if first is None:
        return _POLICY_FIELDS
    reasons = {name: (first + index, 0) for index, name in enumerate(_REASON_COUNTERS)}
    return _POLICY_FIELDS | reasons


def read_core_utilization(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read the utilization of the GPU's cores and memory."""
    rates = fields.take("utilization_ratio", pynvml.nvmlDeviceGetUtilizationRates, fields.handle)
    if rates is None:
        fields.leave_out_too("memory_utilization_ratio")
    return {
        "utilization_ratio": _to_ratio(
            "utilization_ratio", None if rates is None else rates.gpu, fields
        ),
        "memory_utilization_ratio": _to_ratio(
            "memory_utilization_ratio", None if rates is None else rates.memory, fields
        ),
    }


def read_video_utilization(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read the utilization of the video encoder and decoder."""
    values: Values = {}
    for what, function in (
        ("encoder_utilization_ratio", pynvml.nvmlDeviceGetEncoderUtilization),
        ("decoder_utilization_ratio", pynvml.nvmlDeviceGetDecoderUtilization),
    ):
        sample = fields.take(what, function, fields.handle)
        values[what] = _to_ratio(what, None if sample is None else sample[0], fields)
    return values


def read_memory(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read device memory usage."""
    reserved: int | None = None
    memory: pynvml.c_nvmlMemory_t | pynvml.c_nvmlMemory_v2_t | None = fields.take(
        "memory_reserved_bytes",
        pynvml.nvmlDeviceGetMemoryInfo,
        fields.handle,
        pynvml.nvmlMemory_v2,
    )
    if isinstance(memory, pynvml.c_nvmlMemory_v2_t):
        reserved = memory.reserved
    else:
        # Drivers before 510 have only v1, which counts reserved memory as used.
        memory = fields.take("memory_total_bytes", pynvml.nvmlDeviceGetMemoryInfo, fields.handle)
    if memory is not None and max(memory.used, memory.free, reserved or 0) > memory.total:
        # Symptom of a struct version mismatch.
        for what in ("memory_total_bytes", "memory_used_bytes", "memory_free_bytes"):
            fields.mark_absent(
                what,
                f"nvmlDeviceGetMemoryInfo: {memory.used} bytes used and {memory.free} free of "
                f"{memory.total} is inconsistent",
            )
        memory = None
        reserved = None
    return {
        "memory_total_bytes": None if memory is None else memory.total,
        "memory_used_bytes": None if memory is None else memory.used,
        "memory_free_bytes": None if memory is None else memory.free,
        "memory_reserved_bytes": reserved,
    }


def read_bar1(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read BAR1 memory usage."""
    bar1 = fields.take("bar1_total_bytes", pynvml.nvmlDeviceGetBAR1MemoryInfo, fields.handle)
    return {
        "bar1_total_bytes": None if bar1 is None else bar1.bar1Total,
        "bar1_used_bytes": None if bar1 is None else bar1.bar1Used,
    }


def read_temperatures(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read the core temperature and its margin to the limit."""
    celsius = take_core_temperature(fields)
    margin: int | None = None
    if hasattr(pynvml, "nvmlDeviceGetMarginTemperature"):
        margin = fields.take(
            "temperature_margin_celsius", pynvml.nvmlDeviceGetMarginTemperature, fields.handle
        )
    else:
        fields.mark_absent(
            "temperature_margin_celsius",
            "this version of nvidia-ml-py has no nvmlDeviceGetMarginTemperature",
        )
    return {
        "temperature_celsius": to_float(celsius),
        "temperature_margin_celsius": to_float(margin),
    }


def read_draw(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read power draw and memory temperature, in one call if supported."""
    values = fields.take_field_values(_DRAW_FIELDS)
    what = "memory_temperature_celsius"
    memory_celsius = _plausible_celsius(what, values.get(what), fields)
    draw = {name: from_milli(fields.without_zero(name, values.get(name))) for name in _POWER_FIELDS}
    # nvmlDeviceGetPowerUsage is averaged or instantaneous, depending on the model.
    older = _POWER_FIELDS[0] if is_power_usage_averaged(identity) else _POWER_FIELDS[1]
    if draw[older] is None:
        milliwatts = fields.take(f"{older}.usage", pynvml.nvmlDeviceGetPowerUsage, fields.handle)
        if milliwatts:
            fields.absent = [absence for absence in fields.absent if absence.what != older]
            draw[older] = from_milli(milliwatts)
    return dict(memory_temperature_celsius=to_float(memory_celsius), **draw)


def read_violations(fields: NvmlFieldReader, violations: Mapping[str, FieldId]) -> Values:
    """Read the cumulative throttle time per policy and, in the same call, the recovery action."""
    key_of = {name: f"violation_seconds_total.{name}" for name in violations}
    wanted = {key_of[name]: violations[name] for name in violations}
    values = fields.take_field_values(wanted | {"recovery_action": _RECOVERY_ACTION})
    for name in _REASON_COUNTERS:
        if name not in violations:
            fields.mark_absent(
                f"violation_seconds_total.{name}",
                "the field ID is not known for this driver branch",
            )
    return {
        "recovery_action": int(values["recovery_action"]) if "recovery_action" in values else None,
        "violation_seconds_total": tuple(
            (name, values[key] / _NANO) for name, key in key_of.items() if key in values
        ),
    }


def read_energy(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read the energy used since the driver was loaded."""
    function = pynvml.nvmlDeviceGetTotalEnergyConsumption
    millijoules = fields.take("energy_joules_total", function, fields.handle)
    return {"energy_joules_total": from_milli(millijoules)}


def read_limits_in_force(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read the requested and enforced power limits."""

    def take(what: str, function: Callable[[pynvml.c_nvmlDevice_t], int]) -> float | None:
        return from_milli(fields.without_zero(what, fields.take(what, function, fields.handle)))

    return {
        "power_limit_enforced_watts": take(
            "power_limit_enforced_watts", pynvml.nvmlDeviceGetEnforcedPowerLimit
        ),
        "power_limit_requested_watts": take(
            "power_limit_requested_watts", pynvml.nvmlDeviceGetPowerManagementLimit
        ),
    }


def read_draw_now(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read the instantaneous and the average draw, and throttle reasons."""
    draws = fields.take_field_values({name: _DRAW_FIELDS[name] for name in _POWER_FIELDS})
    milliwatts = draws.get("power_instant_watts")
    if milliwatts is None and not is_power_usage_averaged(identity):
        milliwatts = fields.take(
            "power_instant_watts.usage", pynvml.nvmlDeviceGetPowerUsage, fields.handle
        )
    return {
        "power_instant_watts": from_milli(milliwatts or None),
        "power_average_watts": from_milli(draws.get("power_average_watts") or None),
        "throttle_reasons": take_throttle_reasons(fields),
    }


def read_sm_megahertz(fields: NvmlFieldReader) -> int | None:
    """Read only the SM clock."""
    read = pynvml.nvmlDeviceGetClockInfo
    clock = pynvml.NVML_CLOCK_SM
    hertz = to_hertz(fields.take("clock_sm_hertz", read, fields.handle, clock))
    return round(hertz / 1e6) if hertz else None


def read_clocks(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read clocks, performance state and throttle reasons."""

    def take(what: str, clock: int) -> float | None:
        value = fields.take(what, pynvml.nvmlDeviceGetClockInfo, fields.handle, clock)
        return to_hertz(value)

    return {
        "clock_sm_hertz": take("clock_sm_hertz", pynvml.NVML_CLOCK_SM),
        "clock_memory_hertz": take("clock_memory_hertz", pynvml.NVML_CLOCK_MEM),
        "clock_graphics_hertz": take("clock_graphics_hertz", pynvml.NVML_CLOCK_GRAPHICS),
        "clock_video_hertz": take("clock_video_hertz", pynvml.NVML_CLOCK_VIDEO),
        "performance_state": _take_performance_state(fields),
        "throttle_reasons": take_throttle_reasons(fields),
    }


def read_fans(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    """Read all fan speeds or none, because fans are identified by position."""
    count = fields.take("fan_speed_ratios", pynvml.nvmlDeviceGetNumFans, fields.handle)
    if count is None and "FUNCTION_NOT_FOUND" in fields.absent[-1].reason:
        # Drivers before 510 cannot count fans, and give one speed for the card.
        percent = fields.take("fan_speed_ratios.card", pynvml.nvmlDeviceGetFanSpeed, fields.handle)
        if percent is None:
            return {}
        fields.absent.pop()
        return {"fan_speed_ratios": (percent / 100,)}
    speeds: list[float] = []
    for fan in range(count or 0):
        percent = fields.take(
            "fan_speed_ratios", pynvml.nvmlDeviceGetFanSpeed_v2, fields.handle, fan
        )
        if percent is None:
            return {}
        # Relative to the rated maximum, so it may exceed 1 (nvml.h).
        speeds.append(percent / 100)
    return {"fan_speed_ratios": tuple(speeds)}


def name_throttle_reasons(bits: int) -> tuple[str, ...]:
    """Name the active bits in `THROTTLE_REASONS` order; a bit that nvml.h does not name is kept."""
    return tuple(
        THROTTLE_REASONS[bit] if bit < len(THROTTLE_REASONS) else f"bit_{bit}"
        for bit in range(bits.bit_length())
        if bits >> bit & 1
    )


def take_core_temperature(fields: NvmlFieldReader) -> int | None:
    """Read the core temperature; None if it is unavailable or implausible."""
    what = "temperature_celsius"
    return _plausible_celsius(what, _take_reported_temperature(fields), fields)


def _plausible_celsius[Number: (int, float)](
    what: str, celsius: Number | None, fields: NvmlFieldReader
) -> Number | None:
    if celsius is None or celsius <= _CELSIUS_MAX:
        return fields.without_zero(what, celsius)
    fields.mark_absent(what, f"NVML reports {celsius:g} degrees Celsius, which is impossible")
    return None


def _take_reported_temperature(fields: NvmlFieldReader) -> int | None:
    what = "temperature_celsius"
    if hasattr(pynvml, "nvmlDeviceGetTemperatureV"):
        celsius = fields.take(
            f"{what}.versioned",
            pynvml.nvmlDeviceGetTemperatureV,
            fields.handle,
            pynvml.NVML_TEMPERATURE_GPU,
        )
        if celsius is not None:
            return celsius
        # Drop the absence, since the older function may still succeed.
        fields.absent.pop()
    # The older function is deprecated, and the only one that drivers before 570 have.
    return fields.take(
        what, pynvml.nvmlDeviceGetTemperature, fields.handle, pynvml.NVML_TEMPERATURE_GPU
    )


def _take_performance_state(fields: NvmlFieldReader) -> int | None:
    state = fields.take("performance_state", pynvml.nvmlDeviceGetPerformanceState, fields.handle)
    if state is None or state in _PERFORMANCE_STATES:
        return state
    fields.mark_absent("performance_state", f"nvmlDeviceGetPerformanceState: {state}, unknown")
    return None


def take_throttle_reasons(fields: NvmlFieldReader) -> tuple[str, ...] | None:
    """Read the names of the reasons for which the clocks are lowered."""
    # Driver 535 renamed the function.
    versions = (
        pynvml.nvmlDeviceGetCurrentClocksEventReasons,
        pynvml.nvmlDeviceGetCurrentClocksThrottleReasons,
    )
    bits = fields.take_newest("throttle_reasons", versions, fields.handle)
    return None if bits is None else name_throttle_reasons(bits)


def _to_ratio(what: str, percent: int | None, fields: NvmlFieldReader) -> float | None:
    """Convert a percentage to a ratio, rejecting values above 100."""
    if percent is None:
        return None
    if percent > 100:
        fields.mark_absent(what, f"NVML reports {percent}%, which is out of range")
        return None
    return percent / 100
