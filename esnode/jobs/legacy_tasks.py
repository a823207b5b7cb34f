"""Devices and tasks of the legacy orchestrator API.

Local GPUs are always devices; more can be registered. A task with a command becomes a job. Other
tasks are only assigned to a device.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from cluster.base.structs import replace
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.spec_parser import SpecRefused, spec_of
from esnode.jobs.placement.rules.curves import PEAKS
from esnode.jobs.placement.rules.legacy_devices import (
    KINDS,
    LATENCY_WEIGHTS,
    Device,
    Submission,
    Task,
    submit,
)
from esnode.model.documents.orchestrator import OrchestratorDevice
from esnode.model.readings.snapshot import GpuState, Snapshot

DEVICES_MAX = 1000
PENDING_MAX = 1000
_NUMBERS = (
    "peak_flops_tflops",
    "mem_gb",
    "power_watts_idle",
    "power_watts_max",
    "current_load",
)


class TaskRefused(Exception):
    """A device or task request was rejected."""


class Tasks:
    """Registered devices and pending tasks."""

    def __init__(self) -> None:
        self._devices: dict[str, Device] = {}
        self._pending: dict[str, Task] = {}

    @property
    def pending(self) -> tuple[str, ...]:
        """Ids of unassigned tasks."""
        return tuple(self._pending)

    def register(self, body: Mapping[str, Any]) -> Device:
        """Add or replace a device. Raises `TaskRefused`."""
        device = read_device(body)
        if device.id not in self._devices and len(self._devices) >= DEVICES_MAX:
            raise TaskRefused(f"the limit of {DEVICES_MAX} devices is reached")
        self._devices[device.id] = device
        return device

    def devices(self, snapshot: Snapshot | None) -> tuple[Device, ...]:
        """Return local GPUs and registered devices."""
        own = [] if snapshot is None else list(filter(None, map(_own_device, snapshot.gpus)))
        names = {device.id for device in own}
        return (*own, *(device for device in self._devices.values() if device.id not in names))

    def submit(self, task: Task, snapshot: Snapshot | None, *, is_thermal_on: bool) -> Submission:
        """Assign a task, or queue it until a device is available."""
        self._try_pending(snapshot, is_thermal_on=is_thermal_on)
        result = submit(task, self.devices(snapshot), is_thermal_on=is_thermal_on)
        if result.assigned_device is None:
            if task.id not in self._pending and len(self._pending) >= PENDING_MAX:
                raise TaskRefused(f"the limit of {PENDING_MAX} pending tasks is reached")
            self._pending[task.id] = task
        self._store_devices(result.devices)
        return result

    def _try_pending(self, snapshot: Snapshot | None, *, is_thermal_on: bool) -> None:
        for task in list(self._pending.values()):
            result = submit(task, self.devices(snapshot), is_thermal_on=is_thermal_on)
            if result.assigned_device is not None:
                del self._pending[task.id]
                self._store_devices(result.devices)

    def _store_devices(self, devices: Iterable[Device]) -> None:
        for device in devices:
            if device.id in self._devices:
                self._devices[device.id] = device


def read_device(body: Mapping[str, Any]) -> Device:
    """Parse a device from a request body. Raises `TaskRefused`."""
    values = {name: _number(body, name) for name in _NUMBERS}
    kind = body.get("kind", "gpu")
    if not isinstance(kind, str) or kind.lower() not in KINDS:
        raise TaskRefused(f"kind: must be one of {', '.join(KINDS)}")
    tasks = body.get("assigned_tasks", [])
    if not isinstance(tasks, list) or not all(isinstance(task, str) for task in tasks):
        raise TaskRefused("assigned_tasks: must be a list of ids")
    if not 0 <= values["current_load"] <= 1:
        raise TaskRefused("current_load: must be 0 to 1")
    return Device(
        id=_id(body),
        kind=kind.lower(),
        temperature_celsius=_number(body, "temperature_celsius", None),
        real_power_watts=_number(body, "real_power_watts", None),
        assigned_tasks=tuple(tasks),
        **values,
    )


def read_task(body: Mapping[str, Any]) -> Task:
    """Parse a task from a request body. Raises `TaskRefused`."""
    latency = str(body.get("latency_class", "medium")).lower()
    if latency not in LATENCY_WEIGHTS:
        raise TaskRefused(f"latency_class: must be one of {', '.join(LATENCY_WEIGHTS)}")
    kinds = body.get("preferred_kinds")
    if kinds is not None and not (
        isinstance(kinds, list) and all(isinstance(kind, str) for kind in kinds)
    ):
        raise TaskRefused(f"preferred_kinds: must be a list of {', '.join(KINDS)}")
    return Task(
        id=_id(body),
        est_flops=_number(body, "est_flops"),
        est_bytes=_number(body, "est_bytes", 0.0) or 0.0,
        latency_class=latency,
        preferred_kinds=None if kinds is None else tuple(kind.lower() for kind in kinds),
    )


def job_spec_of(body: Mapping[str, Any], task: Task) -> JobSpec | None:
    """Convert a task to a job spec; None if it has no command. Raises `TaskRefused`."""
    command = body.get("command")
    if command is None:
        return None
    kinds = task.preferred_kinds or ()
    name = re.sub(r"[^a-z0-9._-]+", "-", task.id.lower()).strip("-._")[:63].rstrip("-._")
    document: dict[str, Any] = {
        "name": name or "task",
        "command": command,
        "latency": task.latency_class,
        "devices": {"gpu": 1 if "gpu" in kinds or not kinds else 0},
    }
    try:
        return spec_of(document)
    except SpecRefused as refused:
        raise TaskRefused("; ".join(refused.lines)) from None


def document_of_device(device: Device) -> OrchestratorDevice:
    """Serialize a device in the legacy format."""
    return {
        "id": device.id,
        "kind": device.kind,
        "peak_flops_tflops": device.peak_flops_tflops,
        "mem_gb": device.mem_gb,
        "power_watts_idle": device.power_watts_idle,
        "power_watts_max": device.power_watts_max,
        "current_load": device.current_load,
        "temperature_celsius": device.temperature_celsius,
        "real_power_watts": device.real_power_watts,
        "assigned_tasks": list(device.assigned_tasks),
    }


def _own_device(gpu: GpuState) -> Device | None:
    """Convert a local GPU to a device; None if a required value is unknown."""
    reading = gpu.reading
    if reading is None or reading.utilization_ratio is None:
        return None
    maximum = reading.power_limit_max_watts
    memory = reading.memory_total_bytes
    draw = reading.power_watts
    if maximum is None or memory is None or draw is None:
        return None
    name = reading.identity.name.lower()
    peaks = [peak.tensor_teraflops_per_second for key, peak in PEAKS.items() if key in name]
    if not peaks:
        return None
    return Device(
        id=gpu.uuid,
        kind="gpu",
        peak_flops_tflops=peaks[0],
        mem_gb=memory / 1e9,
        power_watts_idle=min(draw, reading.power_limit_min_watts or maximum),
        power_watts_max=maximum,
        current_load=min(1.0, max(0.0, reading.utilization_ratio)),
        temperature_celsius=reading.temperature_celsius,
        real_power_watts=draw,
    )


def with_tasks(devices: Sequence[Device], held: Mapping[str, str]) -> tuple[Device, ...]:
    """Return the devices with their assigned jobs."""
    return tuple(
        replace(device, assigned_tasks=(held[device.id],)) if device.id in held else device
        for device in devices
    )


def _id(body: Mapping[str, Any]) -> str:
    value = body.get("id")
    if not isinstance(value, str) or not value or len(value) > 200:
        raise TaskRefused("id: must be a string of 1 to 200 characters")
    return value


_NEEDED = object()


def _number(body: Mapping[str, Any], name: str, default: Any = _NEEDED) -> Any:
    value = body.get(name)
    if value is None:
        if default is _NEEDED:
            raise TaskRefused(f"{name}: a number is needed")
        return default
    if isinstance(value, bool) or not isinstance(value, int | float) or not abs(value) < 1e300:
        raise TaskRefused(f"{name}: {value!r} is not a number")
    return float(value)
