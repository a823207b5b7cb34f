"""Reads the GPUs and their processes.

NVIDIA GPUs are read with `nvidia-smi`, which unlike a library call can be killed if it hangs.
"""

import csv
import math
import os
from pathlib import Path

import psutil

from esnode.config.load import simulated_hardware_file
from esnode.drivers.base import DeviceFault, DriverUnavailable, GpuDriver
from esnode.drivers.drm import Amd, DrmDriver, Intel
from esnode.drivers.simulated.driver import SimulatedGpus
from esnode.drivers.simulated.store import Store
from esnode.model.readings.gpu import GpuReading
from esnode.views.overview.command_lines import model_of
from esnode.views.overview.deadline import ProbeFailed, run_tool
from esnode.views.overview.model import Gpu, Note, Section, Target

_FIELDS = (
    "index,uuid,name,utilization.gpu,memory.used,memory.total,temperature.gpu,power.draw,"
    "enforced.power.limit"
)
_SCALES = (0.01, 1 << 20, 1 << 20, 1, 1, 1)
"""The factors that convert the numeric `_FIELDS` to a ratio, bytes, bytes, °C, W and W."""
_FORMAT = "--format=csv,noheader,nounits"
_UNEXPECTED = "nvidia-smi: unexpected output"


def read_nvidia() -> Section[Gpu]:
    """List the NVIDIA GPUs."""
    output, _ = run_tool("nvidia-smi", f"--query-gpu={_FIELDS}", _FORMAT)
    return Section(parse_nvidia(output))


def parse_nvidia(output: str) -> list[Gpu]:
    """Parse the CSV of `nvidia-smi`, or raise `ProbeFailed`."""
    gpus = []
    try:
        for index, uuid, name, *cells in csv.reader(output.splitlines(), skipinitialspace=True):
            busy, used, total, celsius, draw, cap = map(_number, cells, _SCALES, strict=False)
            gpus.append(Gpu(int(index), uuid, name, busy, used, total, celsius, draw, cap))
    except ValueError, csv.Error:
        raise ProbeFailed(_UNEXPECTED) from None
    return gpus


def _number(cell: str, scale: float) -> float | None:
    try:
        value = float(cell) * scale
    except ValueError:  # [N/A], [Not Supported], [GPU requires reset]
        return None
    return value if math.isfinite(value) else None


def read_nvidia_models() -> dict[str, dict[int, str]]:
    """Return the models on NVIDIA GPUs, by UUID and pid."""
    output, _ = run_tool("nvidia-smi", "--query-compute-apps=pid,gpu_uuid", _FORMAT)
    models: dict[str, dict[int, str]] = {}
    for line in output.splitlines():
        pid, _, uuid = line.partition(", ")
        if not pid.isdecimal():
            raise ProbeFailed(_UNEXPECTED)
        models.setdefault(uuid, {})[int(pid)] = _process_label(int(pid))
    return models


def _process_label(pid: int) -> str:
    """Name a process by its model. Model servers open the GPUs in child processes."""
    try:
        process = psutil.Process(pid)
        models = (model_of(candidate.cmdline()) for candidate in (process, *process.parents()[:2]))
        return next(filter(None, models), process.name())
    except psutil.Error:
        return "hidden process"


def simulated_driver(target: Target) -> SimulatedGpus | None:
    """Return the driver of the agent's simulated machine, if there is one."""
    path = simulated_hardware_file(target.config, os.environ)
    return SimulatedGpus(path, Store(path).read().spec) if os.path.exists(path) else None


def read_others(target: Target) -> Section[Gpu]:
    """List AMD, Intel and simulated GPUs, all of which are read from files."""
    procfs = Path(target.config.procfs_path)
    sysfs = Path(target.config.sysfs_path)
    drivers: list[GpuDriver | None] = [
        DrmDriver(Amd(procfs=procfs, sysfs=sysfs), procfs=procfs, sysfs=sysfs),
        DrmDriver(Intel(procfs=procfs), procfs=procfs, sysfs=sysfs),
        simulated_driver(target),
    ]
    section: Section[Gpu] = Section()
    for driver in filter(None, drivers):
        try:
            _read_driver(driver, section)
        except DriverUnavailable as error:
            if not error.is_absent:
                section.notes.append(Note(f"{driver.name}: {error}", level="warning"))
        finally:
            driver.release()
    return section


def _read_driver(driver: GpuDriver, section: Section[Gpu]) -> None:
    inventory = driver.discover()
    section.notes += [Note(f"{gpu.what}: {gpu.reason}", level="critical") for gpu in inventory.lost]
    for gpu in inventory.gpus:
        try:
            section.rows.append(_row(driver.read(gpu)))
        except DeviceFault as fault:
            section.notes.append(Note(f"GPU {gpu.index}: {fault.reason}", level="critical"))


def _row(reading: GpuReading) -> Gpu:
    processes = reading.processes
    return Gpu(
        index=reading.identity.index,
        uuid=reading.identity.uuid,
        name=reading.identity.name,
        utilization_ratio=reading.utilization_ratio,
        memory_used_bytes=reading.memory_used_bytes,
        memory_total_bytes=reading.memory_total_bytes,
        temperature_celsius=reading.temperature_celsius,
        draw_watts=reading.power_watts,
        cap_watts=reading.power_limit_enforced_watts,
        models=None
        if processes is None
        else {process.pid: _process_label(process.pid) for process in processes},
    )
