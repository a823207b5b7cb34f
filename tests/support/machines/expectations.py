"""The values that the agent must show for a card, computed from the driver's data alone."""

from collections.abc import Collection, Mapping
from typing import Any

import pytest

from esnode.telemetry.collectors.gpu import PROCESS_COUNT_MAX
from tests.support.fakes.nvml_library.library import Value

_MEMORY = ("MemoryInfo_v2", "MemoryInfo")
_RANGE = ("PowerManagementLimitConstraints",)
SHOWN = {
    # The key in /status: the library's value, its factor, and the functions that can give it.
    "util_percent": ("utilization_gpu", 1, ("UtilizationRates",)),
    "memory_total_bytes": ("memory_total", 1, _MEMORY),
    "temperature_celsius": ("temperature.0", 1, ("TemperatureV", "Temperature")),
    "temperature_margin_celsius": ("temperature_margin", 1, ("MarginTemperature",)),
    "memory_temperature_celsius": ("field.82", 1, ("FieldValues",)),
    "clock_mem_mhz": ("clock.2", 1, ("ClockInfo",)),
    "power_limit/enforced_watts": ("enforced_power_limit", 1e-3, ("EnforcedPowerLimit",)),
    "power_limit/requested_watts": ("power_limit", 1e-3, ("PowerManagementLimit",)),
    "power_limit/default_watts": ("power_limit_default", 1e-3, ("PowerManagementDefaultLimit",)),
    "power_limit/min_watts": ("power_limit_min", 1e-3, _RANGE),
    "health/pstate": ("performance_state", 1, ("PerformanceState",)),
    "fan_percent": ("fan_speed.0", 1, ("NumFans", "FanSpeed_v2", "FanSpeed")),
}
_ZERO_IS_MISSING = ("temperature.0", "field.82")
_THROTTLE = ("CurrentClocksEventReasons", "CurrentClocksThrottleReasons")
_PROCESSES = tuple(f"ComputeRunningProcesses{version}" for version in ("_v3", "_v2", ""))
_BRAKE_AND_HEAT = 0b11101000


def check_values(
    shown: Mapping[str, Any],
    gpu: Mapping[str, Value],
    missing: Collection[str] = (),
    failing: Collection[str] = (),
) -> None:
    """Check a GPU of `/status`. A value may be absent only if the driver does not give it."""

    def check(key: str, value: object, expected: object, names: tuple[str, ...]) -> None:
        functions = {f"nvmlDeviceGet{name}" for name in names}
        if functions <= set(missing):
            assert value is None, (key, value)
        elif value is not None or functions.isdisjoint(failing):
            assert value == expected, (key, value, expected)

    for key, (name, factor, functions) in SHOWN.items():
        group, _, leaf = key.rpartition("/")
        raw = gpu.get(name)
        is_missing = raw is None or (raw == 0 and name in _ZERO_IS_MISSING)
        expected = None if is_missing else pytest.approx(raw * factor)
        check(key, (shown[group] if group else shown)[leaf], expected, functions)
    draws = [gpu[name] / 1000 for name in ("power_usage", "field.185", "field.186") if name in gpu]
    is_readable = {"nvmlDeviceGetPowerUsage"}.isdisjoint({*missing, *failing})
    assert shown["power_watts"] in (draws if draws and is_readable else [*draws, None])
    bits, reasons = gpu.get("clocks_event_reasons"), shown["health"]["throttle_reasons"]
    count = None if reasons is None else len(reasons)
    check("throttle reasons", count, None if bits is None else bits.bit_count(), _THROTTLE)
    pids = None
    if shown["processes"] is not None:
        pids = {process["pid"] for process in shown["processes"] if process["kind"] == "compute"}
    if (shown["process_count"] or 0) <= PROCESS_COUNT_MAX:
        check("processes", pids, set(listed_processes(gpu, "compute")), _PROCESSES)


def listed_processes(gpu: Mapping[str, Value], kind: str) -> dict[int, int]:
    """Return the memory of the processes in one of the driver's lists, by PID."""
    entries = (text.split() for key, text in gpu.items() if key.startswith(f"{kind}_process."))
    return {int(pid): int(used_bytes) for pid, used_bytes in entries}


def is_healthy(gpu: Mapping[str, Value]) -> bool:
    return not (
        gpu.get("clocks_event_reasons", 0) & _BRAKE_AND_HEAT
        or gpu.get("remapped_rows_pending")
        or gpu.get("remapped_rows_failed")
    )


def is_working(gpu: Mapping[str, Value]) -> bool:
    """Whether a program computes on the card, as its owner would see in nvidia-smi."""
    is_loaded = gpu.get("utilization_gpu", 0) >= 50
    computing = listed_processes(gpu, "compute").keys() - listed_processes(gpu, "graphics").keys()
    return is_loaded or bool(computing)
