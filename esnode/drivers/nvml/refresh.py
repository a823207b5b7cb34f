"""Refreshes a reading between two full reads, with five calls while the load is steady.

A *full read* (`Session.read`) makes many NVML calls. A refresh always reads the draw, energy,
throttle reasons, temperature and memory use. It reads other values only if one of those has changed
in a way that suggests they have too, and copies the rest from the last reading.
"""

from cluster.base.structs import replace
from esnode.drivers.call_stats import NVML_CALLS
from esnode.drivers.nvml import activity
from esnode.drivers.nvml.fields import NvmlFieldReader, Values, to_float, to_hertz
from esnode.drivers.nvml.processes import ReadName, read_processes
from esnode.model.readings.gpu import GpuReading

# The load counts as steady while the draw changes by less than this fraction.
_STEADY_RATIO = 0.03


def refreshed(
    last: GpuReading,
    fields: NvmlFieldReader,
    read_name: ReadName,
    driver_version: str | None = None,
) -> GpuReading | None:
    """Read what control needs, and what has probably changed with it.

    Return None if a value has appeared or vanished; a full read then records the reason.
    """
    gpu = last.identity
    values = activity.read_draw(gpu, fields) | activity.read_energy(gpu, fields)
    values["throttle_reasons"] = activity.take_throttle_reasons(fields)
    values["temperature_celsius"] = celsius = to_float(activity.take_core_temperature(fields))
    if celsius != last.temperature_celsius:
        values |= activity.read_temperatures(gpu, fields)
    values |= activity.read_memory(gpu, fields)
    if values["memory_used_bytes"] != last.memory_used_bytes:
        values["processes"] = read_processes(
            fields, read_name, last.memory_total_bytes, driver_version=driver_version
        )
    if not NVML_CALLS.is_slow and ("processes" in values or not _is_steady(last, values)):
        values |= activity.read_core_utilization(gpu, fields)
        values |= activity.read_limits_in_force(gpu, fields)
        values["clock_sm_hertz"] = to_hertz(activity.read_sm_megahertz(fields))
    if any((value is None) != (getattr(last, name) is None) for name, value in values.items()):
        return None
    return replace(last, **values)


def _is_steady(last: GpuReading, values: Values) -> bool:
    """Whether the draw and the throttle reasons are about the same as in the last reading."""
    name = "power_average_watts" if last.power_average_watts else "power_instant_watts"
    before = getattr(last, name) or 0.0
    watts = values[name] or 0.0
    is_close = abs(watts - before) < _STEADY_RATIO * before
    return is_close and values["throttle_reasons"] == last.throttle_reasons
