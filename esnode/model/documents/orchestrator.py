"""The documents of `/orchestrator`, in the form that esnode-core serves."""

from typing import NotRequired, TypedDict


class DeviceRegistration(TypedDict):
    """A device was registered."""

    status: str
    message: str


class TaskAssignment(TypedDict):
    """A submitted task. Only a task with a command becomes a job."""

    status: str
    assigned_device: str | None
    job: NotRequired[str]


class OrchestratorDevice(TypedDict):
    """A GPU of this node, or a registered device."""

    id: str
    kind: str
    peak_flops_tflops: float
    mem_gb: float
    power_watts_idle: float
    power_watts_max: float
    current_load: float
    temperature_celsius: float | None
    real_power_watts: float | None
    assigned_tasks: list[str]


class OrchestratorStatus(TypedDict):
    """The devices, and the tasks that wait for one."""

    device_count: int
    pending_tasks: list[str]
    devices: list[OrchestratorDevice]
