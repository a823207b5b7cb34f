"""Reads numeric GPU attributes from sysfs, recording why any is missing.

0 W, 0 degrees and percentages above 100 indicate a broken sensor and are discarded.

Each method takes `what`, the name of the `GpuReading` field that the value is for. If the value is
missing, an `Absence` with that name and the reason is added to `absent`. A *passing* absence is
temporary, as during a reset.
"""

from collections.abc import Mapping
from dataclasses import fields

from cluster.base.structs import replace
from esnode.drivers.files import (
    ReadFile,
    Unreadable,
    list_folder,
    parse_count,
    parse_whole,
    read_number,
)
from esnode.drivers.hwmon import MAX_POWER_WATTS, read_millidegrees
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.host import Absence

_NVIDIA_ONLY = (
    "performance_state",
    "is_mig_enabled",
    "is_persistence_enabled",
    "compute_mode",
    "board_id",
)
"""NVIDIA-only fields, not reported as missing for other vendors."""


class SysfsFieldReader:
    """Reads one card's attributes and collects the reasons for missing values."""

    def __init__(self, read: ReadFile) -> None:
        self.read = read
        self.absent: list[Absence] = []

    def mark_absent(self, what: str, reason: str, *, is_passing: bool = False) -> None:
        """Record a missing value."""
        self.absent.append(Absence(what=what, reason=reason, is_passing=is_passing))

    def leave_out_cap(self, why: Absence) -> None:
        """Record the power limit and its range as missing."""
        for what in ("enforced_watts", "min_watts", "max_watts"):
            self.mark_absent(f"power_limit_{what}", why.reason, is_passing=why.is_passing)

    @property
    def passing(self) -> Absence | None:
        """The first value missing because of a transient error."""
        return next((absence for absence in self.absent if absence.is_passing), None)

    def count(self, what: str, path: str) -> int | None:
        """Read a non-negative integer."""
        return self._known(what, read_number(path, parse_count, self.read))

    def ratio(self, what: str, path: str) -> float | None:
        """Read a percentage as a ratio."""
        percent = self.count(what, path)
        if percent is not None and percent > 100:
            self.mark_absent(what, f"{path} reports {percent}%")
            return None
        return None if percent is None else percent / 100

    def watts(self, what: str, path: str, *, is_draw: bool = False) -> float | None:
        """Read microwatts as watts. A draw of 0 indicates an inactive sensor."""
        microwatts = self.count(what, path)
        if microwatts is None:
            return None
        watts = microwatts / 1e6
        if (is_draw and watts == 0) or watts > MAX_POWER_WATTS:
            self.mark_absent(what, f"{path} reports {watts:g} W: implausible value")
            return None
        return watts

    def celsius(self, what: str, path: str) -> float | None:
        """Read millidegrees as degrees Celsius. Exactly 0 indicates an inactive sensor."""
        celsius = self._known(what, read_millidegrees(path, self.read))
        if celsius == 0:
            self.mark_absent(what, f"{path} reports 0 degrees Celsius: the sensor is inactive")
            return None
        return celsius

    def hertz(self, what: str, path: str, factor: float = 1.0) -> float | None:
        """Read a clock frequency. 0 is valid for an idle engine."""
        value = self._known(what, read_number(path, parse_whole, self.read))
        return None if value is None else value * factor

    def _known[Number: (int, float)](self, what: str, value: Number | Unreadable) -> Number | None:
        if isinstance(value, Unreadable):
            self.mark_absent(what, value.reason, is_passing=value.is_passing)
            return None
        return value


def hwmon_folder(device: str, read: ReadFile, name: str) -> str | None:
    """Return the card's hwmon directory with this chip name, if any."""
    chips = list_folder(f"{device}/hwmon")
    for chip in () if isinstance(chips, Unreadable) else chips:
        folder = f"{device}/hwmon/{chip}"
        chip_name = read(f"{folder}/name")
        if not isinstance(chip_name, Unreadable) and chip_name.strip() == name:
            return folder
    return None


def labelled(folder: str, kind: str, read: ReadFile) -> Mapping[str, str]:
    """Map sensor labels to paths, such as ``junction`` to ``.../temp2``."""
    names = list_folder(folder)
    by_label = {}
    for name in () if isinstance(names, Unreadable) else names:
        if name.startswith(kind) and name.endswith("_label"):
            label = read(f"{folder}/{name}")
            if not isinstance(label, Unreadable):
                by_label[label.strip()] = f"{folder}/{name.removesuffix('_label')}"
    return by_label


def with_absence_reasons(reading: GpuReading, absent: list[Absence], why: str) -> GpuReading:
    """Attach a reason to every missing value, with `why` as the default."""
    explained = {absence.what for absence in absent}
    rest = [
        Absence(what=field.name, reason=why)
        for field in fields(reading)
        if getattr(reading, field.name) is None and field.name not in {*explained, *_NVIDIA_ONLY}
    ]
    return replace(reading, absent=(*absent, *rest))
