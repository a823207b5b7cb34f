"""The name of a numeric field ends with its unit."""

import dataclasses
import types
import typing
from collections.abc import Iterator
from types import ModuleType

import pytest

from esnode.model.readings import (
    app,
    gpu,
    gpu_detail,
    hardware,
    host,
    power,
    sample,
    snapshot,
    system,
    textfile,
    work,
)
from esnode.telemetry import degradation
from esnode.telemetry.derive import power as fold_power

UNITS = (
    "watts", "joules", "microjoules", "celsius", "hertz", "bytes", "seconds", "ratio", "ratios",
    "rpm", "grams", "total", "pages", "count", "bits",
)  # fmt: skip
RATES = ("_per_second", "_per_joule", "_per_token", "_per_kilowatt_hour", "_per_million_tokens")

NUMBERS_WITHOUT_A_UNIT = {
    # Load averages, states and scores, which have no unit.
    "CpuReading.load1", "CpuReading.load5", "CpuReading.load15", "GpuReading.performance_state",
    "Snapshot.sequence", "HealthState.score",
    # Counts of the thing that the name states.
    "CpuReading.processes_running", "CpuReading.processes_blocked",
    "FilesystemReading.inodes_free", "BlockDeviceReading.io_in_progress",
    "NetworkReading.tcp_connections_established", "AppReading.requests_running",
    "AppReading.requests_waiting", "GpuReading.recovery_action",
    "GpuReading.pcie_link_generation",
    "GpuReading.pcie_link_generation_max", "GpuReading.pcie_link_width",
    "GpuReading.pcie_link_width_max",
    "RdmaPortReading.state_number", "RdmaPortReading.physical_state_number",
    "WatchdogReading.boot_status",
    "ClockReading.loop_constant",
    "NetworkReading.tracked_connections_max", "SystemReading.file_handles",
    "SystemReading.file_handles_max", "ArrayReading.disks_active", "ArrayReading.disks_failed",
    "ArrayReading.disks_spare", "ArrayReading.disks_required", "LinkReading.queue_length_max",
    "BondReading.links", "BondReading.links_up",
    # Identifiers.
    "ProcessorReading.cpu", "RunQueueReading.cpu",
    "ProcessReading.pid", "SoftnetReading.cpu",
    "GpuIdentity.index", "GpuIdentity.minor_number", "GpuIdentity.numa_node",
    "GpuIdentity.board_id", "GpuProcess.pid", "GpuState.index", "NumaNodeReading.node",
    "RaplZoneReading.socket", "RaplZoneState.socket", "GpuLink.link", "GpuFabric.clique_id",
    "GpuInstance.gpu_instance", "ComputeInstance.compute_instance",
}  # fmt: skip

MODULES = (
    app,
    gpu,
    gpu_detail,
    hardware,
    host,
    power,
    sample,
    system,
    textfile,
    work,
    snapshot,
    degradation,
    fold_power,
)


def numeric_fields(module: ModuleType) -> Iterator[str]:
    for value in vars(module).values():
        if not (isinstance(value, type) and dataclasses.is_dataclass(value)):
            continue
        if value.__module__ != module.__name__:
            continue
        hints = typing.get_type_hints(value)
        for field in dataclasses.fields(value):
            if is_number(hints[field.name]):
                yield f"{value.__name__}.{field.name}"


def is_number(hint: object) -> bool:
    options = typing.get_args(hint) if isinstance(hint, types.UnionType) else (hint,)
    return bool({int, float} & set(options))


def has_unit(name: str) -> bool:
    field = name.partition(".")[2]
    return field.rpartition("_")[2] in UNITS or field.endswith(RATES)


@pytest.mark.parametrize("module", MODULES, ids=lambda module: module.__name__)
def test_numeric_names_end_with_their_unit(module: ModuleType) -> None:
    bare = {name for name in numeric_fields(module) if not has_unit(name)}

    assert bare <= NUMBERS_WITHOUT_A_UNIT


def test_unit_exception_list_has_no_stale_entries() -> None:
    everything = {name for module in MODULES for name in numeric_fields(module)}

    assert everything >= NUMBERS_WITHOUT_A_UNIT
    assert not {name for name in NUMBERS_WITHOUT_A_UNIT if has_unit(name)}
