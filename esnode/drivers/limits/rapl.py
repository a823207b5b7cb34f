"""CPU power limits: the long-term constraint of each package's powercap zone.

- Only packages are limited: psys and MMIO zones overlap them, and subzones count within them.
- A zone whose `enabled` is not 1 enforces no limit, whatever its files show.
- `constraint_0` must be the long-term limit. The short-term limit and the time window (about a
  second) are left alone, since a cap is an average.
- Without `constraint_0_min_power_uw`, the minimum is `LOWEST_RATIO` of the maximum.
- `constraint_0_max_power_uw` is the TDP, and firmware often sets a higher limit. The range extends
  to the highest limit seen, which `memory` keeps across restarts.
- Writes are read back; an unchanged value counts as rejected. Writing a locked register gives
  "permission denied" even for root.

Source: kernel documentation, power/powercap/powercap; drivers/powercap/intel_rapl_common.c; geopm
issue 4026 (enable bit that stays set).

RAPL (Running Average Power Limit) is the CPU's power limiting feature. The kernel exposes it as
*zones* in /sys/class/powercap: one per CPU package, and `psys` for the whole platform. The TDP is
the package's rated power.
"""

import contextlib
import math
import re
from functools import partial
from pathlib import Path

from esnode.drivers.base import DeviceFault, PowerLimitRefused
from esnode.drivers.files import (
    ReadFile,
    Unreadable,
    WriteFile,
    list_folder,
    parse_count,
    read_number,
    read_text,
    write_text,
)
from esnode.drivers.limits.base import LOWEST_RATIO, FoundDevices
from esnode.drivers.rapl import name_zone
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import EnforcedLimit, LimitRange

# A top-level zone, such as "intel-rapl:0" or "intel-rapl-mmio:0", but not "intel-rapl:0:1".
_TOP_ZONE = re.compile(r"([a-z]+-rapl(?:-[a-z]+)?):[0-9a-f]+")
_MMIO = "-mmio"
_MICROWATTS = 1_000_000
_LONG_TERM = "long_term"
_TDP_RATIO_MAX = 4
"""Firmware writes values such as 4,095 W to mean no limit; those count as this many TDPs."""
LOCKED = "is locked: the firmware keeps this limit until the next boot"
"""Meaning of EACCES on write. Source: drivers/powercap/intel_rapl_common.c."""
_write_limit = partial(write_text, forbidden=LOCKED)


class RaplLimits:
    """Power limits of this node's CPU packages."""

    name = "rapl"

    def __init__(
        self,
        sysfs: str = "/sys",
        *,
        read: ReadFile = read_text,
        write: WriteFile = _write_limit,
        lowest_ratio: float = LOWEST_RATIO,
        memory: Path | None = None,
    ) -> None:
        """`memory` is a directory for the highest limit seen per package."""
        self._memory = memory
        self._base = f"{sysfs}/class/powercap"
        self._read = read
        self._write = write
        self._lowest_ratio = lowest_ratio
        self._highest_microwatts: dict[str, int] = {}

    def discover(self) -> FoundDevices:
        """List package zones, preferring the MSR interface to its MMIO duplicate."""
        folders = list_folder(self._base)
        if isinstance(folders, Unreadable):
            reason = f"no RAPL: {folders.reason}; virtual machines have none"
            return FoundDevices(absent=(Absence(what="limits:rapl", reason=reason),))
        devices: list[str] = []
        absent: list[Absence] = []
        names: set[str] = set()
        zones = [match[0] for folder in folders if (match := _TOP_ZONE.fullmatch(folder))]
        for zone in sorted(zones, key=lambda zone: (_MMIO in zone, zone)):
            name = self._read(f"{self._base}/{zone}/name")
            if isinstance(name, Unreadable):
                absent.append(Absence(what=f"limit:{zone}", reason=name.reason))
            elif name_zone(name.strip()) == "package" and name.strip() not in names:
                names.add(name.strip())
                devices.append(zone)
        if not devices and not absent:
            reason = f"{self._base} has no CPU package zone"
            absent.append(Absence(what="limits:rapl", reason=reason))
        return FoundDevices(devices=tuple(sorted(devices)), absent=tuple(absent))

    def limit_range(self, device: str) -> LimitRange | Absence:
        """Return a package's limit range, or why limits are unsupported.

        Raises:
            DeviceFault: the range is temporarily unreadable.
        """
        unusable = self._why_unusable(device)
        maximum = unusable or self._read_microwatts(device, "constraint_0_max_power_uw")
        lowest = unusable or self._read_microwatts(device, "constraint_0_min_power_uw")
        for answer in (maximum, lowest):
            if isinstance(answer, Unreadable) and answer.is_passing:
                raise DeviceFault(answer.reason)
        if isinstance(maximum, Unreadable):
            return Absence(what=f"limit:{device}", reason=maximum.reason)
        if isinstance(lowest, Unreadable):
            lowest = math.ceil(maximum * self._lowest_ratio)
        current = self._read_microwatts(device, "constraint_0_power_limit_uw")
        highest = self._highest(device, 0 if isinstance(current, Unreadable) else current, maximum)
        return LimitRange(
            device=device,
            kind="cpu",
            minimum_watts=_to_watts(min(lowest, maximum)),
            maximum_watts=_to_watts(max(maximum, highest)),
        )

    def _highest(self, device: str, current: int, tdp: int) -> int:
        """Return the highest limit seen, in microwatts. A cap hides it from a restarted agent."""
        path = None if self._memory is None else self._memory / f"highest-{device}"
        known = self._highest_microwatts.get(device, 0)
        with contextlib.suppress(OSError, ValueError):
            known = known or (int(path.read_bytes()) if path else 0)
        highest = self._highest_microwatts[device] = min(max(known, current), _TDP_RATIO_MAX * tdp)
        if path and highest > max(known, tdp):
            with contextlib.suppress(OSError):
                path.write_text(f"{highest}\n")
        return highest

    def enforced(self, device: str) -> EnforcedLimit:
        """Return a package's limit. The enforced value is None if the zone is disabled.

        Raises:
            DeviceFault: the limit is unreadable.
        """
        limit = self._read_microwatts(device, "constraint_0_power_limit_uw")
        if isinstance(limit, Unreadable):
            raise DeviceFault(limit.reason)
        is_enforced = self._why_unusable(device) is None
        if not is_enforced:
            tdp = self._read_microwatts(device, "constraint_0_max_power_uw")
            if not isinstance(tdp, Unreadable) and limit > _TDP_RATIO_MAX * tdp:
                limit = tdp  # the firmware's value means no limit, and says nothing about the draw
        watts = _to_watts(limit)
        return EnforcedLimit(
            device=device, enforced_watts=watts if is_enforced else None, requested_watts=watts
        )

    def set_limit(self, device: str, watts: int) -> None:
        """Write a package's long-term limit and read it back.

        Raises:
            PowerLimitRefused: the zone kept its old limit.
            DeviceFault: the limit is now unknown.
        """
        unusable = self._why_unusable(device)
        if unusable is not None:
            raise PowerLimitRefused(unusable.reason)
        file = "constraint_0_power_limit_uw"
        path = f"{self._base}/{device}/{file}"
        before = self._read_microwatts(device, file)
        failure = self._write(path, f"{watts * _MICROWATTS}\n")
        if failure is not None:
            raise PowerLimitRefused(failure.reason)
        after = self._read_microwatts(device, file)
        if isinstance(after, Unreadable):
            raise DeviceFault(f"{watts} W were written and cannot be read back: {after.reason}")
        if after == before and _to_watts(after) != watts:
            raise PowerLimitRefused(
                f"{path}: wrote {watts} W but read back {_to_watts(after)} W: locked by the "
                "firmware"
            )

    def _why_unusable(self, device: str) -> Unreadable | None:
        """Return why the zone cannot enforce a limit, or None if it can."""
        if _TOP_ZONE.fullmatch(device) is None:
            return Unreadable(reason=f"{device!r} is not a powercap zone")
        folder = f"{self._base}/{device}"
        enabled = self._read(f"{folder}/enabled")
        if isinstance(enabled, Unreadable):
            return enabled
        if enabled.strip() != "1":
            detail = f"{folder}/enabled is {enabled.strip()[:20]!r}"
            return Unreadable(reason=f"{detail}: the zone enforces no limit")
        name = self._read(f"{folder}/constraint_0_name")
        if isinstance(name, Unreadable):
            return name
        if name.strip() != _LONG_TERM:
            detail = f"{folder}/constraint_0_name is {name.strip()[:20]!r}"
            return Unreadable(reason=f"{detail}, not {_LONG_TERM}")
        return None

    def _read_microwatts(self, device: str, file: str) -> int | Unreadable:
        """Read microwatts. The kernel reports 0 for no value."""
        path = f"{self._base}/{device}/{file}"
        value = read_number(path, parse_count, self._read)
        return Unreadable(reason=f"{path} is 0: no value") if value == 0 else value


def _to_watts(microwatts: int) -> int:
    """Convert to watts, rounding up."""
    return -(-microwatts // _MICROWATTS)
