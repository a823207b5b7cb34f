"""Finds and interprets the Redfish resources that report power (DMTF DSP0268).

Redfish resources are JSON documents that link to each other through ``@odata.id``. Vendors report
power in different places, so `power_paths` tries several, and `watts_of` knows each form of a
reading. A *chassis* is any enclosure: a server, but also a part of one or a rack.
"""

import re
from collections.abc import Callable, Iterator

from cluster.power.meter import MeterState
from esnode.drivers.meters.base import MeterError, lookup, number_of

ROOT = "/redfish/v1/"
MEMBERS_MAX = 128
SERVER_TYPES = ("RackMount", "StandAlone", "Blade", "Sled")
GPU_BASEBOARD = "/HGX_"
_AMBIGUOUS_TYPES = ("Shelf", "Other", "Enclosure", "Drawer", "Cartridge", None)
"""A whole server on some models (GB200, DGX H100), and a part or several servers on others."""
_COMPONENT_CONTEXTS = (
    "CPU", "CPUSubsystem", "GPU", "GPUSubsystem", "Accelerator", "Memory", "MemorySubsystem", "Fan",
)  # fmt: skip
_WATTS_PER_UNIT = {"w": 1, "watt": 1, "watts": 1, "kw": 1000}
# Matches a name for the whole system and a word for power, in either order.
_TOTAL_SENSOR = re.compile(
    r"(power|chassis0?)?"
    r"((total(hsc)?|sys|system(board)?|node|chassis|server|platform)+(input)?(power|pwr)"
    r"(consumption)?|(power|pwr|pw)(total|sys|system|consumption|meter))0?"
)
"""Sensor IDs without separators: PWR_SYSTEM, power_total_power, SystemBoardPwrConsumption."""
_SENSOR_PAGES_MAX = 32
_VENDOR_TOTALS = (
    "/Oem/ts_fujitsu/ChassisPowerConsumption/CurrentPowerConsumptionW",
    "/Oem/Public/TotalPower",  # Inspur
)
"""JSON pointers into `Power`, for BMCs that leave the standard properties empty."""

Fetch = Callable[[str], object]
"""Returns the resource at a path, or None if it does not exist."""


def watts_of(resource: object) -> float | None:
    """Return the reading of a Power, Sensor, Circuit, power supply or metrics resource.

    A bare number, to which a JSON pointer leads, is taken as watts.
    """
    resource = _whole_control(resource) or resource
    if lookup(resource, "Status", "State") not in (None, "Enabled", "StandbySpare"):
        return None
    return next((watts for watts in _readings(resource) if watts is not None), None)


def _whole_control(resource: object) -> object:
    """Return the first `PowerControl` entry. Later ones are subsystems, unless they say not."""
    controls = lookup(resource, "PowerControl")
    if not isinstance(controls, list):
        return controls  # some BMCs have a single object
    if lookup(controls, "0", "PhysicalContext") not in _COMPONENT_CONTEXTS:
        return lookup(controls, "0")
    whole = (item for item in controls if lookup(item, "PhysicalContext") in ("Chassis", "Intake"))
    return next(whole, None)


def _readings(resource: object) -> Iterator[float | None]:
    """Yield the watts from each Redfish property that can hold them; None where there are none."""
    yield _number(resource)
    yield _number(resource, "PowerConsumedWatts")
    is_power = lookup(resource, "ReadingType") == "Power"
    unit = lookup(resource, "ReadingUnits") or ("W" if is_power else "")
    scale = _WATTS_PER_UNIT.get(str(unit).lower())
    reading = _number(resource, "Reading")
    yield reading * scale if scale and reading is not None else None
    yield _number(resource, "PowerWatts", "Reading")
    yield _number(resource, "InputPowerWatts", "Reading")
    # Some BMCs give a supply's rating as its input.
    watts = _number(resource, "PowerInputWatts")
    rating = _rating(resource)
    yield None if watts and rating and watts >= rating else watts
    yield _number(resource, "Oem", "Huawei", "PowerInputWatts")
    if isinstance(phases := lookup(resource, "PolyPhasePowerWatts"), dict):
        lines = [_number(phases, name, "Reading") for name in phases if name.endswith("ToNeutral")]
        # A sum over the phases counts only if every phase has a reading.
        yield sum(filter(None, lines)) if lines and None not in lines else None


def _rating(supply: object) -> float | None:
    """Return a supply's capacity, or else its highest output at any input voltage."""
    ranges = lookup(supply, "InputRanges")
    outputs = [_number(one, "OutputWattage") for one in ranges] if isinstance(ranges, list) else []
    return _number(supply, "PowerCapacityWatts") or max(filter(None, outputs), default=None)


def _number(resource: object, *path: str) -> float | None:
    value = lookup(resource, *path)
    return None if isinstance(value, bool) else number_of(value)


def power_paths(fetch: Fetch, path: str) -> list[str]:
    """Return the resources whose readings add up to the chassis, PDU or sensor at `path`."""
    resource = fetch(path)
    if watts_of(resource) is not None:
        return [path]
    at_zero: list[str] = []
    for paths in _sources(fetch, resource):
        readings = [watts_of(fetch(link)) for link in paths]
        if paths and None not in readings:
            if any(readings):
                return paths
            at_zero = at_zero or paths  # some BMCs leave an unused resource at 0 W
    return collection_members(fetch, resource, "Mains") or at_zero


def _sources(fetch: Fetch, resource: object) -> Iterator[list[str]]:
    """Yield the alternative ways to measure a chassis or PDU, best first.

    Each is a list of resources whose readings add up to the total: one for a meter or a sensor, and
    several for the power supplies.
    """
    for name in ("EnvironmentMetrics", "Power", "Metrics"):
        if link := _link(resource, name):
            yield [link]
    # A resource with `Mains` is a PDU, to which the ways below do not apply.
    if lookup(resource, "Mains") is not None:
        return
    for link in _total_sensors(fetch, resource):
        yield [link]

    # Next come the power supplies: those of `PowerSubsystem`, then those of the older `Power`.
    if link := _link(resource, "PowerSubsystem"):
        supplies = map(fetch, collection_members(fetch, fetch(link), "PowerSupplies"))
        links = [_link(supply, "Metrics") for supply in supplies if not _is_absent(supply)]
        yield links if all(links) else []
    link = _link(resource, "Power")
    listed = lookup(fetch(link), "PowerSupplies") if link else None
    if isinstance(listed, list):
        present = [index for index, supply in enumerate(listed) if not _is_absent(supply)]
        yield [f"{link}#/PowerSupplies/{index}" for index in present[:MEMBERS_MAX]]
    if link:
        yield from ([f"{link}#{pointer}"] for pointer in _VENDOR_TOTALS)


def _is_absent(supply: object) -> bool:
    return lookup(supply, "Status", "State") == "Absent"


def _total_sensors(fetch: Fetch, resource: object) -> Iterator[str]:
    """Yield the sensors whose ID names the total. A GPU server has too many to fetch each."""
    link: object = _link(resource, "Sensors")
    for _ in range(_SENSOR_PAGES_MAX):
        page = fetch(link) if link and isinstance(link, str) else None
        if not isinstance(members := lookup(page, "Members"), list):
            return
        for sensor in map(_link, members):
            name = re.sub("[^a-z0-9]", "", sensor.rstrip("/").rpartition("/")[2].lower())
            if _TOTAL_SENSOR.fullmatch(name.removeprefix("power")) or _TOTAL_SENSOR.fullmatch(name):
                yield sensor
        link = lookup(page, "Members@odata.nextLink")


def find_server(fetch: Fetch) -> str:
    """Return the path of the only chassis that is a whole server and reports power.

    Raises `MeterError` if there is none, or more than one.
    """
    paths = [
        path
        for path in collection_members(fetch, fetch(ROOT), "Chassis")
        if GPU_BASEBOARD not in path
    ]
    chassis_types = {}
    host_counts = {}
    for path in paths:
        chassis = fetch(path)
        chassis_types[path], host_counts[path] = (
            lookup(chassis, "ChassisType"),
            _host_count(chassis),
        )
    candidates = [path for path in paths if chassis_types[path] in SERVER_TYPES]
    servers = [path for path in candidates if power_paths(fetch, path)]

    # Without a server type that reports power, accept an ambiguous type that holds at most one
    # host. Not if there are blades or sleds, whose enclosure would include their neighbours.
    if not servers and not any(chassis_types[path] in ("Blade", "Sled") for path in candidates):
        servers = [
            path
            for path in paths
            if chassis_types[path] in _AMBIGUOUS_TYPES
            and host_counts[path] <= 1
            and (
                host_counts[path]
                or chassis_types[path] == "Shelf"
                or any(_total_sensors(fetch, fetch(path)))
            )
            and power_paths(fetch, path)
        ]
    # Prefer a chassis with exactly one host.
    servers = [path for path in servers if host_counts[path] == 1] or servers
    if len(servers) == 1:
        return servers[0]
    remedy = "set path to the whole node's chassis"
    if servers:
        message = f"several chassis report power ({', '.join(servers[:4])}); {remedy}"
    else:
        message = f"no server chassis reports power; {remedy}, or to its watts: RESOURCE#/Oem/NAME"
    raise MeterError(MeterState.MISCONFIGURED, message)


def _host_count(chassis: object) -> int:
    """Count the systems in a chassis, apart from GPU baseboards."""
    systems = lookup(chassis, "Links", "ComputerSystems")
    links = map(_link, systems) if isinstance(systems, list) else ()
    return sum(GPU_BASEBOARD not in link for link in links)


def find_pdus(fetch: Fetch) -> list[str]:
    """Return the rack PDUs or, without any, the power shelves."""
    link = _link(fetch(ROOT), "PowerEquipment")
    equipment = fetch(link) if link else None
    return collection_members(fetch, equipment, "RackPDUs") or collection_members(
        fetch, equipment, "PowerShelves"
    )


def _link(resource: object, *path: str) -> str:
    link = lookup(resource, *path, "@odata.id")
    return link if isinstance(link, str) else ""


def collection_members(fetch: Fetch, resource: object, name: str) -> list[str]:
    """Return the paths of the members of a resource's collection."""
    link = _link(resource, name)
    collection = fetch(link) if link else None
    members = lookup(collection, "Members")
    if not isinstance(members, list):
        return []
    if len(members) > MEMBERS_MAX or lookup(collection, "Members@odata.nextLink"):
        raise MeterError(MeterState.MISCONFIGURED, f"{name} has too many members; set path")
    return list(dict.fromkeys(map(_link, members)))
