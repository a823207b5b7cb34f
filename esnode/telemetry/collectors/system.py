"""Collector of OS identity and resource limits.

Sources: os-release(5); kernel documentation, admin-guide/sysctl/fs (file-nr) and
watchdog/watchdog-api; ABI/testing/sysfs-class-watchdog; drivers/firmware/dmi-id.c.
"""

from collections.abc import Iterable

from esnode.drivers.files import (
    Unreadable,
    list_folder,
    parse_count,
    parse_whole,
    read_number,
    read_text,
)
from esnode.drivers.hwmon import read_millidegrees
from esnode.model.readings.host import Absence
from esnode.model.readings.system import SystemReading, Texts, WatchdogReading, ZoneReading
from esnode.telemetry.collectors.cpu_detail import parse_run_queues, read_processors
from esnode.telemetry.collectors.raid import parse_arrays, read_disks
from esnode.telemetry.collectors.root import HostRoot, read_section, require_sysfs

BOARD_FILES = (
    "bios_date", "bios_release", "bios_vendor", "bios_version", "board_asset_tag", "board_name",
    "board_serial", "board_vendor", "board_version", "chassis_asset_tag", "chassis_serial",
    "chassis_vendor", "chassis_version", "product_family", "product_name", "product_serial",
    "product_sku", "product_uuid", "product_version", "sys_vendor",
)  # fmt: skip
_DISTRIBUTION_FILES = ("/etc/os-release", "/usr/lib/os-release")
_CLOCK_SOURCES = "devices/system/clocksource/clocksource0"


def parse_os_release(text: str) -> Texts | None:
    """Parse os-release assignments such as ``ID=debian``; ``None`` if there are none."""
    values = {}
    for line in text.splitlines():
        name, separator, value = line.strip().partition("=")
        if separator and name.isidentifier():
            values[name.lower()] = value.strip("\"'")
    return tuple(sorted(values.items())) or None


def parse_file_handles(text: str) -> tuple[int, int] | None:
    """Parse `/proc/sys/fs/file-nr` into (in use, maximum)."""
    counts = [count for word in text.split() if (count := parse_count(word)) is not None]
    if len(counts) != 3:
        return None
    allocated, unused, maximum = counts
    return allocated - unused, maximum


class SystemCollector:
    """Reads OS identity, resource limits, RAID arrays and watchdogs."""

    name = "system"

    def __init__(self, root: HostRoot) -> None:
        self._root = root

    def read(self) -> SystemReading:
        """Read OS state; unavailable values are reported in `absent`.

        Raises:
            CollectFailed: there is no sysfs.
        """
        require_sysfs(self._root)
        absent: list[Absence] = []
        sources = self._root.sys(_CLOCK_SOURCES)
        handles = read_section(
            self._root.proc("sys/fs/file-nr"),
            parse_file_handles,
            what="file_handles",
            absent=absent,
        )
        queues = read_section(
            self._root.proc("schedstat"), parse_run_queues, what="run_queues", absent=absent
        )
        arrays = read_text(self._root.proc("mdstat"))  # missing where no RAID was ever made
        handles_in_use, handles_max = handles or (None, None)
        return SystemReading(
            distribution=self._read_distribution(absent),
            board=self._read_texts("class/dmi/id", BOARD_FILES),
            clock_source=self._text(f"{sources}/current_clocksource"),
            clock_sources=tuple(self._text(f"{sources}/available_clocksource").split()),
            file_handles=handles_in_use,
            file_handles_max=handles_max,
            entropy_available_bits=self._count("sys/kernel/random/entropy_avail"),
            entropy_pool_bits=self._count("sys/kernel/random/poolsize"),
            processors=read_processors(self._root),
            run_queues=queues or (),
            arrays=() if isinstance(arrays, Unreadable) else parse_arrays(arrays),
            disks=read_disks(self._root),
            watchdogs=tuple(map(self._read_watchdog, self._list("class/watchdog", "watchdog"))),
            zones=tuple(self._read_zones(absent)),
            absent=tuple(absent),
        )

    def _read_distribution(self, absent: list[Absence]) -> Texts:
        failures: list[Absence] = []
        for name in _DISTRIBUTION_FILES:
            found = read_section(
                self._root.within(name), parse_os_release, what="distribution", absent=failures
            )
            if found is not None:
                return found
        absent.append(failures[0])
        return ()

    def _read_watchdog(self, name: str) -> WatchdogReading:
        folder = self._root.sys(f"class/watchdog/{name}")

        def number(file: str) -> int | None:
            value = read_number(f"{folder}/{file}", parse_whole, read_text)
            return None if isinstance(value, Unreadable) else value

        return WatchdogReading(
            watchdog=name,
            identity=self._text(f"{folder}/identity"),
            state=self._text(f"{folder}/state"),
            texts=self._read_texts(
                f"class/watchdog/{name}", ("options", "pretimeout_governor", "status")
            ),
            boot_status=number("bootstatus"),
            time_left_seconds=number("timeleft"),
            timeout_seconds=number("timeout"),
            pretimeout_seconds=number("pretimeout"),
        )

    def _read_zones(self, absent: list[Absence]) -> Iterable[ZoneReading]:
        for name in self._list("class/thermal", "thermal_zone"):
            folder = self._root.sys(f"class/thermal/{name}")
            celsius = read_millidegrees(f"{folder}/temp")
            if isinstance(celsius, Unreadable):
                absent.append(Absence(what=f"thermal:{name}", reason=celsius.reason))
                continue
            yield ZoneReading(
                zone=name.removeprefix("thermal_zone"),
                kind=self._text(f"{folder}/type"),
                temperature_celsius=celsius,
            )

    def _list(self, folder: str, prefix: str) -> list[str]:
        names = list_folder(self._root.sys(folder))
        return (
            []
            if isinstance(names, Unreadable)
            else [name for name in names if name.startswith(prefix)]
        )

    def _read_texts(self, folder: str, files: Iterable[str]) -> Texts:
        texts = ((name, self._text(self._root.sys(f"{folder}/{name}"))) for name in files)
        return tuple((name, text) for name, text in texts if text)

    def _count(self, name: str) -> int | None:
        value = read_number(self._root.proc(name), parse_count, read_text)
        return None if isinstance(value, Unreadable) else value

    def _text(self, path: str) -> str:
        text = read_text(path)
        return "" if isinstance(text, Unreadable) else " ".join(text.split())
