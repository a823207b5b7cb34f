"""A job's spec as JSON. It has the keys of a job file, and omits those that have their default.

A duration is text, such as `30s`. Bytes and watts are numbers, but the input may add a unit.
"""

from typing import Required, TypedDict


class SpecDevices(TypedDict, total=False):
    """The GPUs that a job needs."""

    gpu: int
    gpu_memory: int | str
    shared: bool
    gpu_model: list[str]


class SpecPower(TypedDict, total=False):
    """A job's power needs and its own limit."""

    minimum: int
    expected: int
    limit: int | str
    reserve: int | str


class SpecRestart(TypedDict, total=False):
    """When a job is restarted."""

    policy: str
    maximum: int
    backoff: str


class SpecStop(TypedDict, total=False):
    """How a job is stopped."""

    signal: str
    grace: str


SpecCheckpoint = TypedDict(
    "SpecCheckpoint",
    {
        "class": str,
        "signal": str,
        "ready": str,
        "timeout": str,
        "path": str,
        "shared": bool,
        "resume_args": str,
    },
    total=False,
)


class SpecEngine(TypedDict, total=False):
    """The inference server that a job runs."""

    kind: str
    url: str
    drain_timeout: str
    replicated: bool


class SpecLogs(TypedDict, total=False):
    """The rotation of a job's output."""

    size: int
    files: int
    copy: str


class SpecPlacement(TypedDict, total=False):
    """Where a job may run."""

    nodes: list[str]
    racks: list[str]
    patience: str
    pinned: bool


class SpecDocument(TypedDict, total=False):
    """A job's spec."""

    name: Required[str]
    command: Required[list[str]]
    adapter: str
    workdir: str
    environment: dict[str, str]
    devices: SpecDevices
    cpus: int
    memory: int | str
    priority: int
    preemptible: bool
    latency: str
    load: str
    power: SpecPower
    restart: SpecRestart
    stop: SpecStop
    checkpoint: SpecCheckpoint
    instrument: bool
    idempotent: bool
    engine: SpecEngine
    metrics_url: str
    logs: SpecLogs
    placement: SpecPlacement
    time_limit: str
    interactive: bool
    notify: bool
    account: str
    after: list[str]
    after_any: list[str]
    at_most: int
    retries: int
