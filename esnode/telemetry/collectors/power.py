"""Collector of raw RAPL and hwmon power readings."""

import os

from esnode.drivers.descriptor_cache import DescriptorCache
from esnode.drivers.files import ReadFile, Unreadable
from esnode.drivers.hwmon import ChipCache, read_power
from esnode.drivers.rapl import read_zones
from esnode.readings.host import Absence
from esnode.readings.power import PowerReading, PowerSensorReading
from esnode.telemetry.collectors.root import HostRoot, require_sysfs


class PowerCollector:
    """Reads the power meters of one host."""

    name = "power"

    def __init__(
        self,
        root: HostRoot,
        *,
        read: ReadFile | None = None,
        skipped_chips: frozenset[str] = frozenset(),
    ) -> None:
        self._root = root
        self._skipped_chips = skipped_chips
        self._files = DescriptorCache()
        self._read = read or self._files
        self._chips = ChipCache(os.fspath(root.sysfs), self._read)

    def read(self) -> PowerReading:
        """Read all meters; missing ones are reported in `absent`.

        Raises:
            CollectFailed: there is no sysfs.
        """
        self._files.begin_round()
        require_sysfs(self._root)
        sysfs = os.fspath(self._root.sysfs)
        zones, zones_absent = read_zones(sysfs, self._read)
        sensors, sensors_absent = self._read_sensors()
        return PowerReading(zones=zones, sensors=sensors, absent=zones_absent + sensors_absent)

    def _read_sensors(
        self,
    ) -> tuple[tuple[PowerSensorReading, ...], tuple[Absence, ...]]:
        chips = self._chips.list()
        if isinstance(chips, Unreadable):
            return (), (Absence(what="hwmon", reason=f"no hwmon chips: {chips.reason}"),)
        sensors: list[PowerSensorReading] = []
        absent: list[Absence] = []
        for chip in chips:
            if chip.driver in self._skipped_chips:
                continue
            found, missing = read_power(chip, self._read)
            sensors.extend(found)
            absent.extend(missing)
        if not sensors and not absent:
            absent.append(Absence(what="hwmon", reason="no hwmon chip has a power sensor"))
        return tuple(sensors), tuple(absent)
