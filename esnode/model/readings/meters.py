"""Readings of external meters and sensors, which `[[drivers]]` tables configure."""

from cluster.base.structs import dataclass
from cluster.power.meter import MeterState
from esnode.model.readings.currents import MeterCurrents


@dataclass(frozen=True, slots=True, kw_only=True)
class Point:
    """One value from a device: an OID, a register, a topic or a Redfish resource."""

    name: str
    value: float | None
    sensor_type: str = "power"
    unit: str = "watts"
    age_seconds: float = 0.0
    """Age when polled."""
    reason: str = ""
    """Why the value is unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MeterStatus:
    """The latest result of one meter. Contains no address and no secret."""

    id: str
    protocol: str
    role: str
    state: MeterState
    reason: str = ""
    watts: float | None = None
    age_seconds: float | None = None
    max_age_seconds: float = 0.0
    points: tuple[Point, ...] = ()
    currents: MeterCurrents | None = None
    """A PDU's line and bank currents; None if it reports none, or none within `max_age_seconds`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pue:
    """Power usage effectiveness: facility power divided by IT power."""

    facility_watts: float | None
    it_watts: float | None
    it_source: str
    """``meters`` or ``cluster``."""
    ratio: float | None = None
    overhead_watts: float | None = None
    reason: str = ""
    """Why the ratio is unknown."""
