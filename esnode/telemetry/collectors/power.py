"""Collector of raw RAPL and hwmon power readings."""

import os

from cluster.base.structs import replace
from esnode.drivers.descriptor_cache import DescriptorCache
from esnode.drivers.files import ReadFile, Unreadable
from esnode.drivers.hwmon import ChipCache, read_power, read_power_labels
from esnode.drivers.rapl import read_zones
from esnode.model.readings.host import Absence
from esnode.model.readings.power import ACPI_METER_CHIPS, PowerReading, PowerSensorReading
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
        hwmon = self._read_sensors()
        return replace(hwmon, zones=zones, absent=zones_absent + hwmon.absent)

    def _read_sensors(self) -> PowerReading:
        chips = self._chips.list()
        if isinstance(chips, Unreadable):
            reason = f"no hwmon chips: {chips.reason}"
            return PowerReading(absent=(Absence(what="hwmon", reason=reason),))
        unread: list[str] = []
        incomplete: list[str] = []
        sensors: list[PowerSensorReading] = []
        absent: list[Absence] = []
        for chip in chips:
            if chip.driver in self._skipped_chips:
                continue
            readings, missing = read_power(chip, self._read)
            sensors.extend(readings)
            absent.extend(missing)
            if missing:
                incomplete.append(chip.driver)
            if not readings and chip.driver in ACPI_METER_CHIPS:
                unread += read_power_labels(chip, self._read)
        if not sensors and not absent:
            absent.append(Absence(what="hwmon", reason="no hwmon chip has a power sensor"))
        return PowerReading(
            sensors=tuple(sensors),
            absent=tuple(absent),
            unread_meters=tuple(unread),
            incomplete_drivers=tuple(incomplete),
        )
