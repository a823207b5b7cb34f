"""CPU collector: load, time by mode, pressure and temperatures."""

import math
import os
import re
from collections.abc import Callable

from cluster.base.structs import dataclass
from esnode.drivers.descriptor_cache import DescriptorCache
from esnode.drivers.files import Unreadable, list_folder, parse_count, read_text
from esnode.drivers.hwmon import ChipCache, read_millidegrees, read_temperatures
from esnode.model.readings.host import (
    CPU_MODES,
    Absence,
    CpuReading,
    CpuTimes,
    PressureReading,
    TemperatureReading,
)
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.collectors.root import HostRoot, note_missing, read_section

CPU_CHIPS = re.compile(
    r"coretemp|k8temp|k10temp|zenpower|via_cputemp|(?>.*?cpu).*thermal.*|.*cputemp.*"
)
"""hwmon drivers of processors: Intel, AMD, VIA, and the thermal zones of Arm boards."""

_CPU_ZONES = re.compile(r".*(cpu|pkg|package|soc|core).*|acpitz", re.IGNORECASE)
"""Thermal zone types used if no hwmon chip covers the CPU. Some Arm servers have only
``acpitz``.
"""

_MODES_MIN = 4
_LAST_MODE = 1 + len(CPU_MODES)
_SECONDS_MAX = 2.0**64
"""Counters have 64 bits, so larger values are corrupt."""
_STAT_WORDS = {
    "mode_seconds": "cpu",
    "boot_time_seconds": "btime",
    "interrupts_total": "intr",
    "context_switches_total": "ctxt",
    "forks_total": "processes",
    "processes_running": "procs_running",
    "processes_blocked": "procs_blocked",
}
"""For each field of `Stat`, the first word of its line in `/proc/stat`."""
_STALLED = re.compile(r"^(some|full)\b.*\btotal=(\S+)", re.MULTILINE)
"""Matches a line of a pressure file, such as ``some avg10=0.00 ... total=14036781``."""
_PRESSURE_RESOURCES = ("cpu", "io", "memory", "irq")


@dataclass(frozen=True, slots=True, kw_only=True)
class Stat:
    """Parsed `/proc/stat`; missing or malformed values are ``None``."""

    mode_seconds: CpuTimes | None
    cpu_mode_seconds: tuple[tuple[int, CpuTimes], ...]
    damaged_cpus: tuple[str, ...]
    boot_time_seconds: float | None
    interrupts_total: int | None
    context_switches_total: int | None
    forks_total: int | None
    processes_running: int | None
    processes_blocked: int | None


def parse_stat(text: str, ticks_per_second: int) -> Stat | None:
    """Parse `/proc/stat` (proc(5)); ``None`` if no line is recognized."""
    modes: CpuTimes | None = None
    cpus: list[tuple[int, CpuTimes]] = []
    damaged: list[str] = []
    counts: dict[str, int | None] = {}
    for line in text.split("\n"):
        if line[:3] == "cpu":
            # Hot path: 256 of these lines on a large host, ten numbers in each.
            words = line.split()
            name = words[0]
            # A negative number makes the line invalid.
            ticks = [] if "-" in line else words[1:_LAST_MODE]
            seconds = _parse_modes(ticks, float(ticks_per_second))
            if name == "cpu":
                modes = seconds
            elif seconds is not None and (number := parse_count(name[3:])) is not None:
                cpus.append((number, seconds))
            else:
                damaged.append(name[:20])
        else:
            # The intr line holds thousands of numbers, of which only the first is wanted.
            words = line.split(None, 2)
            if len(words) > 1:
                counts[words[0]] = parse_count(words[1])
    if not counts.keys() & set(_STAT_WORDS.values()) and modes is None and not cpus:
        return None
    boot_time = counts.get("btime")
    return Stat(
        mode_seconds=modes,
        cpu_mode_seconds=tuple(sorted(dict(cpus).items())),
        damaged_cpus=tuple(damaged),
        boot_time_seconds=None if boot_time is None else float(boot_time),
        interrupts_total=counts.get("intr"),
        context_switches_total=counts.get("ctxt"),
        forks_total=counts.get("processes"),
        processes_running=counts.get("procs_running"),
        processes_blocked=counts.get("procs_blocked"),
    )


def _parse_modes(ticks: list[str], ticks_per_second: float) -> CpuTimes | None:
    # Floats parse and divide twice as fast as integers and are exact for any real uptime. The sum
    # detects infinity and NaN.
    try:
        times = tuple([tick / ticks_per_second for tick in map(float, ticks)])
    except ValueError:
        return None
    return times if len(times) >= _MODES_MIN and sum(times) < _SECONDS_MAX else None


def parse_loadavg(text: str) -> tuple[float, float, float] | None:
    """The three load averages of `/proc/loadavg`."""
    try:
        one, five, fifteen = (float(word) for word in text.split()[:3])
    except ValueError:
        return None
    loads = (one, five, fifteen)
    return loads if all(math.isfinite(load) and load >= 0 for load in loads) else None


def parse_pressure(text: str, resource: str) -> tuple[PressureReading, ...] | None:
    """Parse a PSI file, e.g. ``some avg10=0.00 ... total=14036781``.

    CPU ``full`` is omitted because it is always 0 system-wide. Source: kernel documentation,
    accounting/psi (microseconds).
    """
    readings: list[PressureReading] = []
    for kind, total in _STALLED.findall(text):
        stalled = parse_count(total)
        if stalled is not None and (resource, kind) != ("cpu", "full"):
            readings.append(
                PressureReading(resource=resource, kind=kind, stalled_seconds_total=stalled / 1e6)
            )
    return tuple(readings) or None


class CpuCollector:
    """Reads the host's CPU statistics."""

    name = "cpu"

    def __init__(self, root: HostRoot, *, ticks_per_second: int | None = None) -> None:
        self._root = root
        self._read_file = DescriptorCache()
        self._chips = ChipCache(os.fspath(root.sysfs), self._read_file)
        self._ticks_per_second = ticks_per_second or os.sysconf("SC_CLK_TCK")

    def read(self) -> CpuReading:
        """Read CPU statistics.

        Raises:
            CollectFailed: neither times, load, pressure nor a temperature could be read.
        """
        self._read_file.begin_round()
        absent: list[Absence] = []
        stat_path = self._root.proc("stat")
        stat = read_section(
            stat_path,
            lambda text: parse_stat(text, self._ticks_per_second),
            what="stat",
            absent=absent,
        )
        loads = read_section(
            self._root.proc("loadavg"), parse_loadavg, what="loadavg", absent=absent
        )
        pressure = self._read_pressure(absent)
        temperatures = self._read_temperatures(absent)
        if stat is None and loads is None and not pressure and not temperatures:
            raise CollectFailed(absent[0].reason)
        if stat is not None:
            note_missing(_STAT_WORDS, stat, path=stat_path, absent=absent)
            absent.extend(
                Absence(what=name, reason=f"{stat_path} has a malformed line for {name}")
                for name in stat.damaged_cpus
            )
        load1, load5, load15 = loads or (None, None, None)
        return CpuReading(
            load1=load1,
            load5=load5,
            load15=load15,
            boot_time_seconds=stat.boot_time_seconds if stat else None,
            mode_seconds=stat.mode_seconds if stat else None,
            cpu_mode_seconds=stat.cpu_mode_seconds if stat else (),
            interrupts_total=stat.interrupts_total if stat else None,
            context_switches_total=stat.context_switches_total if stat else None,
            forks_total=stat.forks_total if stat else None,
            processes_running=stat.processes_running if stat else None,
            processes_blocked=stat.processes_blocked if stat else None,
            pressure=pressure,
            temperatures=temperatures,
            absent=tuple(absent),
        )

    def _read_pressure(self, absent: list[Absence]) -> tuple[PressureReading, ...]:
        folder = self._root.proc("pressure")
        listed = list_folder(folder)
        if isinstance(listed, Unreadable):
            reason = f"{listed.reason}: requires a kernel with CONFIG_PSI, booted with psi=1"
            absent.append(Absence(what="pressure", reason=reason))
            return ()
        readings: list[PressureReading] = []
        for resource in _PRESSURE_RESOURCES:
            readings.extend(
                read_section(
                    f"{folder}/{resource}",
                    _pressure_parser(resource),
                    what=f"pressure:{resource}",
                    absent=absent,
                )
                or ()
            )
        return tuple(readings)

    def _read_temperatures(self, absent: list[Absence]) -> tuple[TemperatureReading, ...]:
        chips = self._chips.list()
        readings: list[TemperatureReading] = []
        if not isinstance(chips, Unreadable):
            for chip in chips:
                if CPU_CHIPS.fullmatch(chip.driver):
                    found, missing = read_temperatures(chip, self._read_file)
                    readings.extend(found)
                    absent.extend(missing)
        if not readings:
            readings.extend(self._read_thermal_zones(absent))
        if not readings:
            reason = "no hwmon chip or thermal zone for the CPU (normal in virtual machines)"
            absent.append(Absence(what="temperatures", reason=reason))
        return tuple(readings)

    def _read_thermal_zones(self, absent: list[Absence]) -> list[TemperatureReading]:
        base = self._root.sys("class/thermal")
        folders = list_folder(base)
        readings: list[TemperatureReading] = []
        if isinstance(folders, Unreadable):
            return readings
        for folder in folders:
            kind = read_text(f"{base}/{folder}/type") if folder.startswith("thermal_zone") else ""
            if isinstance(kind, Unreadable) or not _CPU_ZONES.fullmatch(kind.strip()):
                continue
            celsius = read_millidegrees(f"{base}/{folder}/temp")
            if isinstance(celsius, Unreadable):
                absent.append(Absence(what=f"thermal:{folder}", reason=celsius.reason))
                continue
            readings.append(
                TemperatureReading(
                    chip=folder, sensor="temp", label=kind.strip(), temperature_celsius=celsius
                )
            )
        return readings


def _pressure_parser(resource: str) -> Callable[[str], tuple[PressureReading, ...] | None]:
    return lambda text: parse_pressure(text, resource)
