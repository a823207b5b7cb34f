"""`GET /v1/events`: the faults of a node's GPUs."""

from typing import TypedDict


class GpuEvent(TypedDict):
    """A fault, counted while it repeats."""

    id: int
    at: str
    last_at: str
    count: int
    kind: str
    code: int | None
    title: str
    severity: str
    gpu: str | None
    pci_address: str | None
    process: str | None
    text: str | None
    sources: list[str]
    meaning: str | None
    action: str
    advice: str


class GpuEventList(TypedDict):
    """Faults, oldest first."""

    schema: str
    events: list[GpuEvent]


class FlightDocument(TypedDict):
    """The telemetry around a fault. Each sample has one value for each of `columns`."""

    schema: str
    event_id: int
    gpu: str
    began_at_unix_seconds: float
    also: list[int]
    is_over: bool
    columns: list[str]
    samples: list[list[float | bool | list[str] | None]]


class FlightSampleRow(TypedDict):
    """A sample of a `FlightDocument`, by column."""

    at_unix_seconds: float
    is_up: bool
    node_power_watts: float | None
    power_watts: float | None
    power_limit_watts: float | None
    temperature_celsius: float | None
    memory_temperature_celsius: float | None
    utilization_ratio: float | None
    memory_used_bytes: int | None
    clock_sm_hertz: float | None
    pcie_replays_total: int | None
    throttle_reasons: list[str]


class GpuEventDetail(TypedDict):
    """One fault. The event and its telemetry expire separately."""

    schema: str
    event: GpuEvent | None
    flight: FlightDocument | None


class ResolvedGpuEvents(TypedDict):
    """The faults that a request has cleared."""

    schema: str
    resolved: list[str]
