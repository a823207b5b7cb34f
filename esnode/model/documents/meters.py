"""The external meters in the power documents. Null is unknown."""

from typing import NotRequired, TypedDict


class MeterPoint(TypedDict):
    """One value from a device: an OID, a register, a topic or a Redfish resource."""

    name: str
    value: float | None
    sensor_type: str
    unit: str
    age_seconds: float
    reason: str


class MeterCircuit(TypedDict):
    """One input line or bank, as a PDU reports it."""

    circuit: str
    pdu: int
    inlet: int | None
    amperes: float | None
    rating_amperes: float | None
    lines: list[str]


class MeterCircuits(TypedDict):
    """One reading of all circuits of a meter."""

    circuits: list[MeterCircuit]
    age_seconds: float


class LocalMeter(TypedDict):
    """A meter that this node reads."""

    id: str
    protocol: str
    role: str
    state: str
    reason: str
    watts: float | None
    age_seconds: float | None
    max_age_seconds: float
    points: list[MeterPoint]
    currents: NotRequired[MeterCircuits | None]


class SharedMeter(TypedDict):
    """One meter of a domain, however many nodes read it."""

    id: str
    state: str
    watts: float | None
    age_seconds: float | None
    readers: list[str]


class MeterTotal(TypedDict):
    """The sum of a domain's meters, compared with its known loads."""

    state: str
    reason: str
    meters: list[SharedMeter]
    watts: float | None
    age_seconds: float | None
    nodes_watts: float | None
    nodes_missing_count: int
    static_watts: int
    unaccounted_watts: float | None
    lower_bound_watts: float | None
    repeated_seconds: NotRequired[float]
    assumed_watts: NotRequired[float | None]


class PueStatus(TypedDict):
    """Power usage effectiveness: facility power divided by IT power."""

    facility_watts: float | None
    it_watts: float | None
    it_source: str
    ratio: float | None
    overhead_watts: float | None
    reason: str
