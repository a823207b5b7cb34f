"""Injectable clocks and boot ID for the simulated machine."""

import time
from collections.abc import Callable
from functools import cache
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.base.clock import unix_seconds

BOOT_ID_PATH = Path("/proc/sys/kernel/random/boot_id")


def read_boottime_seconds() -> float:
    """Return CLOCK_BOOTTIME, which is shared by all processes and includes suspend."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


@cache
def read_host_boot_id() -> str:
    """Return the kernel's boot ID, or a constant if it is unavailable."""
    try:
        return BOOT_ID_PATH.read_text(encoding="ascii").strip()
    except OSError:
        return "unknown-boot"


@dataclass(frozen=True, slots=True, kw_only=True)
class Clocks:
    """Time sources of the simulated machine."""

    now_seconds: Callable[[], float] = read_boottime_seconds
    wall_seconds: Callable[[], float] = unix_seconds
    host_boot_id: Callable[[], str] = read_host_boot_id
