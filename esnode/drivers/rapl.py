"""Reads raw RAPL energy counters. Rates and wraparound are handled downstream.

Source: kernel documentation, power/powercap/powercap.

RAPL (Running Average Power Limit) is the CPU's energy metering and limiting feature. A *zone* is
one part with a counter, such as a package, its cores or its memory. The kernel may expose the same
zone twice, through CPU registers (MSR) and through memory-mapped I/O (MMIO).
"""

import errno
import re

from cluster.base.structs import dataclass
from esnode.drivers.files import (
    ReadFile,
    Unreadable,
    list_folder,
    parse_count,
    read_number,
    read_text,
)
from esnode.model.readings.host import Absence
from esnode.model.readings.power import RaplZoneReading

_ZONE_FOLDER = re.compile(r"([a-z]+-rapl(?:-[a-z]+)?)((?::[0-9a-f]+)+)")
"""Control type, then one hexadecimal number a level: ``intel-rapl:a:0``. AMD processors appear
under ``intel-rapl`` too."""

_NUMBERED = re.compile(r"package-(\d+)(?:-die-\d+)?")
_MMIO = "-mmio"
_MIRROR_MICROJOULES = 20_000_000
"""How far one counter can advance between two consecutive reads: 50 ms at 400 W."""

_MSR_REASON = "(energy_uj is root-only since CVE-2020-8694)"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Zone:
    """A zone's place in the hierarchy, before its counter is read."""

    path: str
    name: str
    outer_name: str
    """Name of the enclosing top-level zone; empty at the top level."""
    is_mmio: bool


def read_zones(
    sysfs: str, read: ReadFile = read_text
) -> tuple[tuple[RaplZoneReading, ...], tuple[Absence, ...]]:
    """Read every zone, reporting each failure as an absence."""
    base = f"{sysfs}/class/powercap"
    folders = list_folder(base)
    if isinstance(folders, Unreadable):
        reason = f"no RAPL: {folders.reason}; virtual machines have none, else load intel_rapl_msr"
        return (), (Absence(what="rapl", reason=reason),)
    absent: list[Absence] = []
    zones = _list_zones(base, folders, read, absent)
    if not zones and not absent:
        absent.append(Absence(what="rapl", reason=f"{base} holds no RAPL zone"))
    readings: list[RaplZoneReading] = []
    reported: set[tuple[str, str]] = set()
    # MMIO zones duplicate MSR zones, so use them only to fill gaps and avoid double counting.
    for zone in sorted(zones, key=lambda zone: zone.is_mmio):
        identity = (zone.outer_name, zone.name)
        if zone.is_mmio and identity in reported:
            continue
        reading = _read_zone(base, zone, read, absent)
        if reading is None:
            continue
        reported.add(identity)
        if "-die-" in zone.name and any(_is_mirror(reading, other) for other in readings):
            reason = f"{zone.name} repeats the counter of another die of its socket"
            absent.append(Absence(what=f"rapl:{zone.path}:duplicate", reason=reason))
        else:
            readings.append(reading)
    return tuple(sorted(readings, key=lambda reading: reading.path)), tuple(absent)


def _is_mirror(die: RaplZoneReading, other: RaplZoneReading) -> bool:
    """Whether two zones show one counter. AMD's dies can each report their whole socket."""
    difference = abs(die.energy_microjoules - other.energy_microjoules)
    is_same_part = (die.zone, die.socket) == (other.zone, other.socket)
    return is_same_part and difference < _MIRROR_MICROJOULES < die.energy_microjoules


def _list_zones(
    base: str, folders: tuple[str, ...], read: ReadFile, absent: list[Absence]
) -> list[_Zone]:
    names: dict[str, str] = {}
    for folder in folders:
        if not _ZONE_FOLDER.fullmatch(folder):
            continue
        name = read(f"{base}/{folder}/name")
        if isinstance(name, Unreadable):
            absent.append(Absence(what=f"rapl:{folder}", reason=name.reason))
        elif not name.strip():
            absent.append(Absence(what=f"rapl:{folder}", reason=f"{base}/{folder}/name is empty"))
        else:
            names[folder] = " ".join(name.split())
    return [
        _Zone(
            path=folder,
            name=name,
            outer_name="" if folder.count(":") == 1 else names.get(_top_of(folder), ""),
            is_mmio=folder.partition(":")[0].endswith(_MMIO),
        )
        for folder, name in names.items()
    ]


def _top_of(folder: str) -> str:
    """Return the top-level zone of a subzone: ``intel-rapl:0`` for ``intel-rapl:0:1``."""
    return ":".join(folder.split(":")[:2])


def find_socket(name: str) -> int | None:
    """The socket in a zone's name: 10 for ``package-10``, nothing for ``psys``."""
    match = _NUMBERED.fullmatch(name)
    return int(match[1]) if match and len(match[1]) < 6 else None


def name_zone(name: str) -> str:
    """The zone's kind: ``package`` for ``package-10-die-1``; other names are their own kind."""
    return "package" if _NUMBERED.fullmatch(name) else name


def _read_zone(
    base: str, zone: _Zone, read: ReadFile, absent: list[Absence]
) -> RaplZoneReading | None:
    folder = f"{base}/{zone.path}"
    energy = read_number(f"{folder}/energy_uj", parse_count, read)
    if isinstance(energy, Unreadable):
        is_refused = energy.error_number in (errno.EACCES, errno.EPERM)
        reason = f"{energy.reason} {_MSR_REASON}" if is_refused else energy.reason
        absent.append(Absence(what=f"rapl:{zone.path}", reason=reason))
        return None
    span = read_number(f"{folder}/max_energy_range_uj", parse_count, read)
    if span == 0:
        span = Unreadable(reason=f"{folder}/max_energy_range_uj is 0")
    if isinstance(span, Unreadable):
        absent.append(Absence(what=f"rapl:{zone.path}:range", reason=span.reason))
    return RaplZoneReading(
        path=zone.path,
        zone=name_zone(zone.name),
        socket=find_socket(zone.outer_name or zone.name),
        energy_microjoules=energy,
        energy_range_microjoules=None if isinstance(span, Unreadable) else span,
    )
