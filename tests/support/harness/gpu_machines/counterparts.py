"""Compares an agent's GPU metrics with the output of `nvidia-smi -q -x`."""

import re
from dataclasses import dataclass

from prometheus_client.parser import text_string_to_metric_families

_UNITS = {"MiB": 1 << 20, "MHz": 1e6, "%": 0.01, "us": 1e-6}
_WORDS = {"Enabled": 1, "Disabled": 0, "Yes": 1, "No": 0, "Active": 1, "Not Active": 0}
_LINK = "pci/pci_gpu_link_info"
_REASON = "clocks_event_reasons/clocks_event_reason_"
_COUNTER = "clocks_event_reasons_counters/clocks_event_reasons_counters_"


@dataclass(frozen=True)
class Counterpart:
    """A series, named without `esnode_gpu_` and with its labels' values, and its source."""

    series: str
    paths: str
    """The elements whose sum is the series' value, separated by spaces."""
    tolerance: float = 0
    """How far a value may be from nvidia-smi's, through rounding or between two of its samples."""

    def read(self, gpu):
        """Return nvidia-smi's value in the metric's unit, or None if it shows none."""
        numbers = [_number(gpu.findtext(path, "")) for path in self.paths.split()]
        return None if None in numbers else sum(numbers)


def _memory(series, path):
    return Counterpart(f"{series}_bytes", path, tolerance=1 << 20)


def _ecc_errors():
    for scope in ("volatile", "aggregate"):
        for error, dram, sram in (
            ("corrected", "dram_correctable", ["sram_correctable"]),
            (
                "uncorrected",
                "dram_uncorrectable",
                ["sram_uncorrectable_parity", "sram_uncorrectable_secded"],
            ),
        ):
            in_dram = f"ecc_errors/{scope}/{dram}"
            in_sram = " ".join(f"ecc_errors/{scope}/{name}" for name in sram)
            yield Counterpart(f"ecc_errors_total {error} {scope}", f"{in_dram} {in_sram}")
            yield Counterpart(f"ecc_location_errors_total {error} {scope} device_memory", in_dram)
            yield Counterpart(f"ecc_location_errors_total {error} {scope} sram", in_sram)


def _clocks():
    for clock, tag in (("graphics",) * 2, ("sm",) * 2, ("memory", "mem"), ("video",) * 2):
        yield Counterpart(f"clock_hertz {clock}", f"clocks/{tag}_clock", tolerance=60e6)
        yield Counterpart(f"clock_max_hertz {clock}", f"max_clocks/{tag}_clock")


COUNTERPARTS = (
    Counterpart("utilization_ratio", "utilization/gpu_util", 0.02),
    *(
        Counterpart(f"{unit}_utilization_ratio", f"utilization/{unit}_util", 0.02)
        for unit in ("memory", "encoder", "decoder")
    ),
    *(
        _memory(f"memory_{part}", f"fb_memory_usage/{part}")
        for part in ("total", "reserved", "used", "free")
    ),
    *(_memory(f"bar1_{part}", f"bar1_memory_usage/{part}") for part in ("total", "used")),
    Counterpart("temperature_celsius", "temperature/gpu_temp", 1),
    Counterpart("memory_temperature_celsius", "temperature/memory_temp", 1),
    Counterpart("temperature_margin_celsius", "temperature/gpu_temp_tlimit", 1),
    Counterpart("slowdown_temperature_celsius", "temperature/gpu_temp_slow_threshold"),
    Counterpart("shutdown_temperature_celsius", "temperature/gpu_temp_max_threshold"),
    Counterpart("fan_speed_ratio 0", "fan_speed", 0.02),
    Counterpart("power_watts", "gpu_power_readings/average_power_draw", 5),
    Counterpart("power_average_watts", "gpu_power_readings/average_power_draw", 5),
    Counterpart("power_instant_watts", "gpu_power_readings/instant_power_draw", 15),
    Counterpart("scope_power_watts memory", "gpu_memory_power_readings/average_power_draw", 5),
    Counterpart("scope_power_watts module", "module_power_readings/average_power_draw", 15),
    Counterpart("power_limit_watts", "gpu_power_readings/current_power_limit", 0.01),
    *(
        Counterpart(f"power_limit_{kind}_watts", f"gpu_power_readings/{kind}_power_limit", 0.01)
        for kind in ("requested", "default", "min", "max")
    ),
    Counterpart("pstate", "performance_state"),
    *_clocks(),
    *(
        Counterpart(f"clocks_event_reason {reason}", _REASON + reason)
        for reason in (
            "gpu_idle",
            "applications_clocks_setting",
            "sw_power_cap",
            "hw_slowdown",
            "sync_boost",
            "sw_thermal_slowdown",
            "hw_thermal_slowdown",
            "hw_power_brake_slowdown",
            "display_clocks_setting",
        )
    ),
    *(
        Counterpart(f"violation_seconds_total {policy}", _COUNTER + tag, 0.001)
        for policy, tag in (
            ("power", "sw_power_cap"),
            ("sync_boost", "sync_boost"),
            ("sw_thermal_slowdown", "sw_therm_slowdown"),
            ("hw_thermal_slowdown", "hw_therm_slowdown"),
            ("hw_power_brake_slowdown", "hw_power_brake"),
        )
    ),
    Counterpart("ecc_enabled", "ecc_mode/current_ecc"),
    *_ecc_errors(),
    Counterpart("sram_threshold_exceeded", "ecc_errors/aggregate/sram_threshold_exceeded"),
    Counterpart("page_retirement_pending", "retired_pages/pending_retirement"),
    Counterpart("remapped_rows corrected", "remapped_rows/remapped_row_corr"),
    Counterpart("remapped_rows uncorrected", "remapped_rows/remapped_row_unc"),
    Counterpart("row_remap_pending", "remapped_rows/remapped_row_pending"),
    Counterpart("row_remap_failed", "remapped_rows/remapped_row_failure"),
    *(
        Counterpart(f"remap_banks {spare}", f"remapped_rows/*/row_remapper_histogram_{spare}")
        for spare in ("max", "high", "partial", "low", "none")
    ),
    Counterpart("pcie_link_generation", f"{_LINK}/pcie_gen/current_link_gen"),
    Counterpart("pcie_link_generation_max", f"{_LINK}/pcie_gen/max_link_gen"),
    Counterpart("pcie_link_width", f"{_LINK}/link_widths/current_link_width"),
    Counterpart("pcie_link_width_max", f"{_LINK}/link_widths/max_link_width"),
    Counterpart("pcie_replays_total", "pci/replay_counter"),
    Counterpart("persistence_enabled", "persistence_mode"),
    Counterpart("mig_enabled", "mig_mode/current_mig"),
)

WITHOUT_COUNTERPART = {
    "the agent computes it": (
        "up|reading_age_seconds|throttle_seconds_total|failure_risk_score|energy_source_info"
        "|job_.*|xid_.*|events?_.*|mig_supported|pcie_utilization_ratio|pcie_.x_bytes_total"
    ),
    "another check covers it": "info|driver_info|processes|energy_joules_total",
    "it is a sample of 20 ms, which no second reader can repeat": "pcie_.x_bytes_per_second",
    "`nvidia-smi -q` does not show it as a number": (
        "activity_ratio|nvlink.*|neighbour_info|fabric_.*|scope_.*|pcie_errors_total"
        "|violation_seconds_total|retired_pages|fan_speed_ratio"
    ),
}
"""Patterns of the other metrics, by the reason for which they are not compared."""


def _number(text):
    if found := re.fullmatch(r"P?(-?[\d.]+) ?(.*)", text):
        return float(found[1]) * _UNITS.get(found[2], 1)
    return _WORDS.get(text)


def gpu_series(exposition):
    """Return the values of an agent's only GPU, by the series' names in `Counterpart`."""
    return {
        " ".join(
            [
                sample.name.removeprefix("esnode_gpu_"),
                *(value for label, value in sample.labels.items() if label != "uuid"),
            ]
        ): sample.value
        for family in text_string_to_metric_families(exposition)
        for sample in family.samples
        if sample.name.startswith("esnode_gpu_")
    }


def disagreements(series, gpus):
    """Describe each series that is missing, or outside the range of these nvidia-smi samples."""
    found = {}
    for one in COUNTERPARTS:
        numbers = [number for gpu in gpus if (number := one.read(gpu)) is not None]
        if not numbers:
            continue
        low, high = min(numbers), max(numbers)
        value = series.get(one.series)
        if value is None or not low - one.tolerance <= value <= high + one.tolerance:
            found[one.series] = f"{value}, but nvidia-smi shows {low} to {high}"
    return found


def not_compared(series, gpu):
    """Return the reason for each series that nvidia-smi does not confirm; None if there is none."""
    counterparts = {one.series: one.read(gpu) for one in COUNTERPARTS}

    def reason(name):
        if name in counterparts:
            return "nvidia-smi shows no value for this GPU"
        metric = name.split()[0]
        reasons = (why for why, names in WITHOUT_COUNTERPART.items() if re.fullmatch(names, metric))
        return next(reasons, None)

    return {name: reason(name) for name in series if counterparts.get(name) is None}
