"""Reads hwmon temperatures, fans and power, with chip names that are stable across reboots.

Source: kernel documentation, hwmon/sysfs-interface.

hwmon is the kernel's sensor interface. A *chip* is one directory in /sys/class/hwmon. A *channel*
is one of its sensors, such as ``temp1``, whose files are ``temp1_input``, ``temp1_label`` and so
on.
"""

import os
import re
from collections import Counter
from collections.abc import Iterable

from cluster.base.structs import dataclass, replace
from esnode.drivers.files import (
    ReadFile,
    Unreadable,
    list_folder,
    parse_count,
    parse_whole,
    read_number,
    read_text,
)
from esnode.model.readings.hardware import FanReading
from esnode.model.readings.host import Absence, TemperatureReading
from esnode.model.readings.power import PowerSensorReading

MAX_POWER_WATTS = 100_000.0
"""Higher values indicate a broken sensor."""

_COLDEST_CELSIUS = -60.0
_HOTTEST_CELSIUS = 200.0
"""Plausible range; -128 and 255 are common "no value" codes."""

# A channel's value file, such as "temp1_input" or "power2_average".
_CHANNEL = re.compile(r"(temp|power|fan)(\d+)_(input|average)")
_KINDS = ("temp", "power", "fan")
# Characters that node_exporter replaces in a chip's name.
_UNFIT = re.compile(r"[^a-z0-9:_]")


@dataclass(frozen=True, slots=True, kw_only=True)
class HwmonChip:
    """One folder of `class/hwmon`."""

    chip: str
    """The stable name: parent device and device, as node_exporter builds it."""
    driver: str
    """The `name` file, e.g. ``coretemp``; empty when the chip has none."""
    folder: str
    attributes: tuple[tuple[str, str], ...]
    """Sorted (attribute, directory) pairs; old drivers use `device/`."""


def _clean(name: str) -> str:
    return _UNFIT.sub("_", name.strip().lower()).strip("_")


def name_chip(folder: str, driver: str) -> str:
    """Name a chip by its device's path, which does not depend on the order of driver loading.

    Source: node_exporter, collector/hwmon_linux.go (hwmonName).
    """
    device = os.path.join(folder, "device")
    if os.path.exists(device):
        parent, own = os.path.split(os.path.realpath(device))
        cleaned = [part for part in (_clean(os.path.basename(parent)), _clean(own)) if part]
        if cleaned:
            return "_".join(cleaned)
    return _clean(driver) or _clean(os.path.basename(folder))


def list_chips(sysfs: str, read: ReadFile = read_text) -> tuple[HwmonChip, ...] | Unreadable:
    """List the chips, with unique names."""
    base = f"{sysfs}/class/hwmon"
    names = list_folder(base)
    if isinstance(names, Unreadable):
        return names
    return _disambiguate([_open_chip(f"{base}/{name}", read) for name in names])


class ChipCache:
    """Caches the chip list until the hwmon directory names change.

    The kernel renumbers chips on driver load. A scan costs ten times as much as the sensor reads.
    """

    def __init__(self, sysfs: str, read: ReadFile) -> None:
        self._sysfs = sysfs
        self._read = read
        self._names: tuple[str, ...] | None = None
        self._chips: tuple[HwmonChip, ...] | Unreadable = ()

    def list(self) -> tuple[HwmonChip, ...] | Unreadable:
        """Return the cached result of `list_chips`."""
        names = list_folder(f"{self._sysfs}/class/hwmon")
        if isinstance(names, Unreadable):
            self._names = None
            return names
        if names != self._names:
            self._chips = list_chips(self._sysfs, self._read)
            self._names = names
        return self._chips


def _open_chip(folder: str, read: ReadFile) -> HwmonChip:
    attributes: dict[str, str] = {}
    for place in (f"{folder}/device", folder):  # the chip's own folder wins
        names = list_folder(place)
        if not isinstance(names, Unreadable):
            attributes.update(
                (name, place) for name in names if name == "name" or name.startswith(_KINDS)
            )
    driver = read(f"{attributes['name']}/name") if "name" in attributes else ""
    driver = "" if isinstance(driver, Unreadable) else driver.strip()
    return HwmonChip(
        chip=name_chip(folder, driver),
        driver=driver,
        folder=folder,
        attributes=tuple(sorted(attributes.items())),
    )


def _disambiguate(chips: Iterable[HwmonChip]) -> tuple[HwmonChip, ...]:
    """Make names unique by appending the driver name, then the directory name."""
    by_driver = _lengthen([(chip, chip.driver) for chip in chips])
    return tuple(_lengthen([(chip, os.path.basename(chip.folder)) for chip in by_driver]))


def _lengthen(chips: list[tuple[HwmonChip, str]]) -> list[HwmonChip]:
    """Append each suffix to its chip's name if that name is duplicated."""
    taken = Counter(chip.chip for chip, _ in chips)
    return [
        replace(chip, chip=f"{chip.chip}_{_clean(word)}".rstrip("_"))
        if taken[chip.chip] > 1
        else chip
        for chip, word in chips
    ]


def _channels(chip: HwmonChip, kind: str) -> dict[str, dict[str, str]]:
    """Sensor (``temp1``) to {attribute suffix: path}, by number."""
    numbers = sorted(
        {
            int(match[2])
            for name, _ in chip.attributes
            if (match := _CHANNEL.fullmatch(name)) and match[1] == kind and len(match[2]) < 6
        }
    )
    paths: dict[str, dict[str, str]] = {f"{kind}{number}": {} for number in numbers}
    for name, place in chip.attributes:
        sensor, _, suffix = name.partition("_")
        if sensor in paths:
            paths[sensor][suffix] = f"{place}/{name}"
    return paths


def _read_label(paths: dict[str, str], read: ReadFile) -> str:
    path = paths.get("label") or paths.get("oem_info")  # ACPI power meters have no label
    text = read(path) if path else ""
    return "" if isinstance(text, Unreadable) else " ".join(text.split())


def _is_set(paths: dict[str, str], suffix: str, value: int, read: ReadFile) -> bool:
    """Whether an optional channel attribute has this value."""
    return suffix in paths and read_number(paths[suffix], parse_whole, read) == value


def read_temperatures(
    chip: HwmonChip, read: ReadFile = read_text
) -> tuple[tuple[TemperatureReading, ...], tuple[Absence, ...]]:
    """Read the temperature sensors of one chip."""
    readings: list[TemperatureReading] = []
    absent: list[Absence] = []
    for sensor, paths in _channels(chip, "temp").items():
        celsius = _read_celsius(paths, read)
        if isinstance(celsius, Unreadable):
            absent.append(Absence(what=f"hwmon:{chip.chip}:{sensor}", reason=celsius.reason))
            continue
        readings.append(
            TemperatureReading(
                chip=chip.chip,
                sensor=sensor,
                label=_read_label(paths, read),
                temperature_celsius=celsius,
                critical_celsius=_read_critical(paths, read),
            )
        )
    return tuple(readings), tuple(absent)


def _read_celsius(paths: dict[str, str], read: ReadFile) -> float | Unreadable:
    if "input" not in paths:
        return Unreadable(reason="the sensor has no input file")
    if _is_set(paths, "enable", 0, read):
        return Unreadable(reason="the sensor is switched off (enable is 0)")
    if _is_set(paths, "fault", 1, read):
        return Unreadable(reason="the driver reports a sensor fault (fault is 1)")
    return read_millidegrees(paths["input"], read)


def _read_critical(paths: dict[str, str], read: ReadFile) -> float | None:
    """Return the critical temperature, or None if it is missing or 0."""
    celsius = read_millidegrees(paths["crit"], read) if "crit" in paths else 0.0
    return None if isinstance(celsius, Unreadable) or celsius <= 0 else celsius


def read_millidegrees(path: str, read: ReadFile = read_text) -> float | Unreadable:
    """Read millidegrees as degrees Celsius, rejecting implausible values."""
    number = read_number(path, parse_whole, read)
    if isinstance(number, Unreadable):
        return number
    celsius = number / 1000
    if not _COLDEST_CELSIUS <= celsius <= _HOTTEST_CELSIUS:
        return Unreadable(reason=f"{path} reports {celsius:g} degrees Celsius: implausible value")
    return celsius


def read_fans(
    chip: HwmonChip, read: ReadFile = read_text
) -> tuple[tuple[FanReading, ...], tuple[Absence, ...]]:
    """Read one chip's fans. 0 RPM is a valid reading."""
    readings: list[FanReading] = []
    absent: list[Absence] = []
    for sensor, paths in _channels(chip, "fan").items():
        speed = (
            read_number(paths["input"], parse_count, read)
            if "input" in paths
            else Unreadable(reason="the fan has no input file")
        )
        if isinstance(speed, Unreadable):
            absent.append(Absence(what=f"hwmon:{chip.chip}:{sensor}", reason=speed.reason))
        elif not _is_set(paths, "fault", 1, read):
            label = _read_label(paths, read)
            readings.append(
                FanReading(chip=chip.chip, sensor=sensor, label=label, fan_speed_rpm=speed)
            )
    return tuple(readings), tuple(absent)


def read_power(
    chip: HwmonChip, read: ReadFile = read_text
) -> tuple[tuple[PowerSensorReading, ...], tuple[Absence, ...]]:
    """Read one chip's power sensors, preferring instantaneous to average values.

    Each channel yields one reading, so sums do not double-count.
    """
    readings: list[PowerSensorReading] = []
    absent: list[Absence] = []
    for sensor, paths in _channels(chip, "power").items():
        reading: tuple[float, bool] | Unreadable
        if _is_set(paths, "enable", 0, read):
            reading = Unreadable(reason="the sensor is switched off (enable is 0)")
        else:
            reading = _read_draw(paths, read)
        if isinstance(reading, Unreadable):
            absent.append(Absence(what=f"hwmon:{chip.chip}:{sensor}", reason=reading.reason))
            continue
        watts, is_average = reading
        readings.append(
            PowerSensorReading(
                chip=chip.chip,
                sensor=sensor,
                label=_read_label(paths, read),
                power_watts=watts,
                is_average=is_average,
                chip_driver=chip.driver,
                interval_seconds=_read_interval(paths, read) if is_average else None,
            )
        )
    return tuple(readings), tuple(absent)


def _read_interval(paths: dict[str, str], read: ReadFile) -> float | None:
    """Return the averaging interval in seconds; None if it is missing, 0 or above 10 minutes."""
    text = read(paths["average_interval"]) if "average_interval" in paths else None
    milliseconds = parse_count(text) if isinstance(text, str) else None
    return milliseconds / 1000 if milliseconds and milliseconds <= 600_000 else None


def read_power_labels(chip: HwmonChip, read: ReadFile = read_text) -> list[str]:
    """Return the label of each power sensor, whether or not the sensor has a reading."""
    return [_read_label(paths, read) for paths in _channels(chip, "power").values()]


def _read_draw(paths: dict[str, str], read: ReadFile) -> tuple[float, bool] | Unreadable:
    """Return a channel's (watts, is_average), or the first error."""
    failed: Unreadable | None = None
    for suffix in ("input", "average"):
        if suffix in paths:
            watts = _read_microwatts(paths[suffix], read)
            if not isinstance(watts, Unreadable):
                return watts, suffix == "average"
            failed = failed or watts
    return failed or Unreadable(reason="the sensor has no input and no average file")


def _read_microwatts(path: str, read: ReadFile) -> float | Unreadable:
    text = read(path)
    if isinstance(text, Unreadable):
        return text
    microwatts = parse_count(text)
    if microwatts is None:
        return Unreadable(reason=f"{path} contains {text.strip()[:40]!r}, expected microwatts")
    watts = microwatts / 1e6
    if watts == 0:
        return Unreadable(reason=f"{path} reports 0 W: the meter is not measuring")
    if watts > MAX_POWER_WATTS:
        return Unreadable(reason=f"{path} reports {watts:g} W: implausibly high")
    return watts
