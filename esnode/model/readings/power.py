"""Raw power meter readings. `esnode.telemetry.derive.power` selects the node's power source."""

import dataclasses

from cluster.base.structs import dataclass
from esnode.model.readings.host import Absence

ACPI_METER_CHIPS = frozenset({"power_meter", "acpi_power_meter"})
"""The hwmon drivers of ACPI meters, which can measure a whole node."""
PROCESSOR_CHIPS = ("amd_hsmp_hwmon", "zenpower", "fam15h_power", "apm_xgene")
"""The hwmon drivers whose power sensors add up to the CPU sockets. They repeat each other."""
METER_AGE_SECONDS_MAX = 30.0
"""Power control does not use a node meter that has not answered for this long."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RaplZoneReading:
    """One powercap zone (kernel documentation, power/powercap)."""

    path: str
    """Folder below `class/powercap`, e.g. ``intel-rapl:0:1``: unique, unlike the name."""
    zone: str
    """The zone's own name without its number: ``package``, ``core``, ``dram``, ``psys`` ..."""
    socket: int | None
    """The package the zone belongs to; ``None`` for psys and other zones of the whole machine."""
    energy_microjoules: int
    """The raw counter: wraps at `energy_range_microjoules`."""
    energy_range_microjoules: int | None
    """``None`` if unreadable; a counter decrease is then skipped."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class PowerSensorReading:
    """A hwmon or BMC power sensor."""

    chip: str
    """Stable chip name (hwmon) or ``bmc``."""
    sensor: str
    """``power1``, or the BMC's sensor name."""
    label: str
    power_watts: float
    is_average: bool = False
    """Whether the value is the meter's own average (`power*_average`) and not the present draw."""
    chip_driver: str = ""
    """The hwmon chip's `name` file, e.g. ``power_meter`` for an ACPI meter."""
    entity: str = dataclasses.field(default="", compare=False)
    """IPMI entity ID, e.g. 7 for the system board and 10 for a power supply."""
    interval_seconds: float | None = dataclasses.field(default=None, compare=False)
    """The averaging interval that an ACPI meter declares."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PowerReading:
    """RAPL zones and hwmon power sensors of the host."""

    zones: tuple[RaplZoneReading, ...] = ()
    sensors: tuple[PowerSensorReading, ...] = ()
    absent: tuple[Absence, ...] = ()
    unread_meters: tuple[str, ...] = ()
    """Labels of the ACPI meters without a reading."""
    incomplete_drivers: tuple[str, ...] = ()
    """The hwmon drivers of which a power sensor has no reading."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DcmiPowerReading:
    """`ipmitool dcmi power reading`: the draw of the whole chassis."""

    power_watts: float
    minimum_watts: float | None
    maximum_watts: float | None
    average_watts: float | None
    is_active: bool
    """Whether the BMC reports measurement as active. A value of 0 W is not a valid reading."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BmcSensorReading:
    """A BMC temperature or fan sensor."""

    sensor: str
    kind: str
    """``temperature`` (value in Celsius) or ``fan`` (value in revolutions per minute)."""
    temperature_celsius: float | None = None
    fan_speed_rpm: float | None = None
    is_critical: bool = False
    """The BMC rates a fan's speed as critical or non-recoverable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SupplyReading:
    """The status of an installed power supply."""

    sensor: str
    is_ok: bool
    state: str
    """BMC status text, e.g. ``Presence detected, Power Supply AC lost``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IpmiReading:
    """The result of one BMC poll with `ipmitool`."""

    dcmi: DcmiPowerReading | None = None
    power_sensors: tuple[PowerSensorReading, ...] = ()
    sensors: tuple[BmcSensorReading, ...] = ()
    supplies: tuple[SupplyReading, ...] = ()
    absent: tuple[Absence, ...] = ()
    zero_sensors: tuple[PowerSensorReading, ...] = ()
    """Sensors at 0 W, such as a standby supply. Not exported: 0 W can also mean unknown."""
    unread_sensors: tuple[str, ...] = ()
    """Names of the sensors without a reading."""
    missing_supplies: tuple[str, ...] = ()
    """Status sensors of the empty bays that should hold a supply."""
    unpaired_supplies: tuple[str, ...] = ()
    """Those of `missing_supplies` that were never seen filled, and so may be spare bays."""
    clear_supply_sensors: tuple[str, ...] = ()
    """The supply sensors that answer without a fault, even if they name no healthy state."""
    is_supply_list_complete: bool = False
    """Whether the BMC listed all its supply sensors, without an error."""
    total_sensors: tuple[str, ...] = ()
    """The sensors named by `ipmi_power_sensor`, whose sum is the node's draw."""
    total_age_seconds: float | None = None
    """Set if `total_sensors` are polled separately from the other sensors: the age of their reading
    when this read began, or negative if that reading came later.
    """
    total_call_seconds: float | None = None
    """How long the BMC took to answer, if this read polled only `total_sensors`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChassisPowerReading:
    """The total power draw of a simulated machine."""

    power_watts: float
    supply: SupplyReading | None = None
    """The one supply sensor that the simulated machine has."""
