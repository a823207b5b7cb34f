"""Loads recorded nvidia-smi output into the stand-in NVML library.

A capture has headings such as `# load :: query-gpu`, each followed by the tool's output. `COLUMNS`
maps each column to the library's values, their unit, and the agent's metric. A test can therefore
compare the agent's metrics with what nvidia-smi printed for the same driver.
"""

import csv
import re
from collections.abc import Iterator
from dataclasses import dataclass

from tests.support.fakes.nvml_library.library import UNSUPPORTED, NvmlLibrary, Value

MIB = 1 << 20
_MEGA = 1e6
_MILLI = 1000
_WORDS = {"Enabled": 1, "Disabled": 0, "Yes": 1, "No": 0, "Active": 1, "Not Active": 0}


@dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    name: str
    values: tuple[str, ...]
    """The names under which the stand-in NVML library stores this nvidia-smi column."""
    units: int = 1
    """The factor from the column's unit to NVML's, such as 1000 for watts to milliwatts."""
    family: str
    """The metric's name, without the prefix `esnode_gpu_`."""
    label: str = ""
    """The label that selects the series, if the metric has several for each GPU."""
    base_units: float = 1
    """The factor from the column's unit to the metric's, such as 0.01 for a percentage."""


def _clock(name: str, number: int, label: str) -> tuple[Column, ...]:
    now = Column(
        name=f"clocks.current.{name}", values=(f"clock.{number}",),
        family="clock_hertz", label=f'clock="{label}"', base_units=_MEGA,
    )  # fmt: skip
    if name == "video":
        return (now,)
    most = Column(
        name=f"clocks.max.{name}", values=(f"clock_max.{number}",),
        family="clock_max_hertz", label=f'clock="{label}"', base_units=_MEGA,
    )  # fmt: skip
    return now, most


def _ecc(error: str, scope: str) -> Column:
    numbers = f"{int(error == 'uncorrected')}.{int(scope == 'aggregate')}"
    return Column(
        name=f"ecc.errors.{error}.{scope}.total",
        values=(f"ecc.{numbers}",),
        family="ecc_errors_total",
        label=f'error="{error}",scope="{scope}"',
    )


def _watts(name: str, family: str, *values: str) -> Column:
    return Column(name=name, values=values, units=_MILLI, family=family)


def _bytes(name: str, family: str) -> Column:
    return Column(name=name, values=(family,), units=MIB, family=f"{family}_bytes", base_units=MIB)


def _percent(name: str, value: str, family: str) -> Column:
    return Column(name=name, values=(value,), family=family, base_units=0.01)


COLUMNS = (
    _percent("utilization.gpu", "utilization_gpu", "utilization_ratio"),
    _percent("utilization.memory", "utilization_memory", "memory_utilization_ratio"),
    _percent("utilization.encoder", "utilization_encoder", "encoder_utilization_ratio"),
    _percent("utilization.decoder", "utilization_decoder", "decoder_utilization_ratio"),
    *(_bytes(f"memory.{kind}", f"memory_{kind}") for kind in ("total", "reserved", "used", "free")),
    Column(name="temperature.gpu", values=("temperature.0",), family="temperature_celsius"),
    Column(name="temperature.memory", values=("field.82",), family="memory_temperature_celsius"),
    Column(
        name="temperature.gpu.tlimit",
        values=("temperature_margin",),
        family="temperature_margin_celsius",
    ),
    _watts("power.draw.average", "power_average_watts", "power_usage", "field.185"),
    _watts("power.draw.instant", "power_instant_watts", "field.186"),
    _watts("power.limit", "power_limit_requested_watts", "power_limit"),
    _watts("enforced.power.limit", "power_limit_watts", "enforced_power_limit"),
    _watts("power.default_limit", "power_limit_default_watts", "power_limit_default"),
    _watts("power.min_limit", "power_limit_min_watts", "power_limit_min"),
    _watts("power.max_limit", "power_limit_max_watts", "power_limit_max"),
    *_clock("graphics", 0, "graphics"),
    *_clock("sm", 1, "sm"),
    *_clock("memory", 2, "memory"),
    *_clock("video", 3, "video"),
    Column(name="pstate", values=("performance_state",), family="pstate"),
    *(_ecc(error, scope) for error in ("corrected", "uncorrected")
      for scope in ("volatile", "aggregate")),
    Column(name="ecc.mode.current", values=("ecc_mode",), family="ecc_enabled"),
    Column(
        name="remapped_rows.correctable",
        values=("remapped_rows_corrected",),
        family="remapped_rows",
        label='kind="corrected"',
    ),
    Column(
        name="remapped_rows.uncorrectable",
        values=("remapped_rows_uncorrected",),
        family="remapped_rows",
        label='kind="uncorrected"',
    ),
    Column(
        name="pcie.link.gen.current",
        values=("pcie_link_generation",),
        family="pcie_link_generation",
    ),
    Column(name="pcie.link.width.current", values=("pcie_link_width",), family="pcie_link_width"),
    Column(name="persistence_mode", values=("persistence_mode",), family="persistence_enabled"),
    Column(name="mig.mode.current", values=("mig_mode",), family="mig_enabled"),
)  # fmt: skip

_TEXTS = {
    "name": "name",
    "uuid": "uuid",
    "pci.bus_id": "pci_bus_id",
    "vbios_version": "vbios_version",
}


def read_rows(capture: str, heading: str) -> list[dict[str, str]]:
    """Return the rows of the table below a heading, by column name without the unit."""
    _, _, rest = capture.partition(f"# {heading}")
    assert rest, f"no {heading} in this capture"
    body = rest.partition("####\n")[2].partition("\n\n")[0]
    table = csv.reader(body.splitlines(), skipinitialspace=True)
    names = [re.sub(r" \[.*", "", name) for name in next(table)]
    return [dict(zip(names, row, strict=True)) for row in table]


def number_in(text: str) -> float | None:
    """Return the number in a cell, or None if it is not available."""
    if text in _WORDS:
        return _WORDS[text]
    found = re.match(r"P?(-?[\d.]+)", text)
    return None if found is None else float(found[1])


def install_capture(library: NvmlLibrary, capture: str, moment: str) -> list[dict[str, str]]:
    """Load one moment of a capture, such as ``load``, into the library; return its GPU rows.

    A column that is not available becomes a value that the device does not support.
    """
    rows = read_rows(capture, f"{moment} :: query-gpu")
    processes = read_rows(capture, f"{moment} :: query-compute-apps")
    library.load_module(rows[0]["driver_version"])
    library.install(rows[0]["driver_version"])
    for gpu, row in enumerate(rows):
        values: dict[str, Value] = {value: row[name] for name, value in _TEXTS.items()}
        for column in COLUMNS:
            number = number_in(row[column.name])
            reported = UNSUPPORTED if number is None else round(number * column.units)
            values |= dict.fromkeys(column.values, reported)
        ours = [one for one in processes if one["gpu_uuid"] == row["uuid"]]
        for place, one in enumerate(ours):
            used = round((number_in(one["used_gpu_memory"]) or 0) * MIB)
            values[f"compute_process.{place}"] = f"{one['pid']} {used}"
        library.change(values, gpu=gpu)
    library.bind(*range(len(rows)))
    return rows


def expected_series(row: dict[str, str]) -> Iterator[tuple[str, str, float | None]]:
    """Yield each metric, label and value that the agent must serve; None if it must be absent."""
    for column in COLUMNS:
        number = number_in(row[column.name])
        value = None if number is None else number * column.base_units
        yield f"esnode_gpu_{column.family}", column.label, value
