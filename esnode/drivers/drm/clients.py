"""Per-process GPU usage from DRM fdinfo, the only source of utilization for Intel GPUs.

Scanning all processes is expensive and needs root. It runs every `SCAN_SECONDS`; in between, only
known descriptors are read. Source: kernel documentation, gpu/drm-usage-stats.

The kernel describes each open GPU file in /proc/PID/fdinfo. Such an open file is a *client*, and an
*engine* is a unit of the GPU, such as render, compute or copy.
"""

import errno
import os
import threading
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.drivers.files import ReadFile, Unreadable, list_folder

SCAN_SECONDS = 30.0
_SIZES = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
_MEMORIES = ("vram", "local")
"""Prefixes of device memory regions in xe and i915."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DrmClient:
    """A process's open handle to a card."""

    id: str
    pid: int
    memory_used_bytes: int
    engines: Mapping[str, tuple[float, float]]
    """(busy, total) per engine, in seconds or cycles."""


class DrmClients:
    """Tracks the DRM clients of all cards. Thread-safe."""

    def __init__(self, procfs: Path, read: ReadFile, clock: Callable[[], float]) -> None:
        self._procfs = procfs
        self._read = read
        self._clock = clock
        self._lock = threading.Lock()
        self._looked_at = float("-inf")
        self._files: tuple[tuple[int, str], ...] | Unreadable = ()

    def of(self, address: str) -> tuple[DrmClient, ...] | Unreadable:
        """Return a card's clients, deduplicated by client ID."""
        with self._lock:
            if self._clock() - self._looked_at >= SCAN_SECONDS:
                self._looked_at = self._clock()
                self._files = self._scan()
            files = self._files
        if isinstance(files, Unreadable):
            return files
        now = self._clock()
        clients: dict[str, DrmClient] = {}
        for pid, path in files:
            text = self._read(path)
            if isinstance(text, Unreadable):
                continue  # it was closed
            fdinfo = {name: value.strip() for name, _, value in _pairs(text)}
            if fdinfo.get("drm-pdev", "").lower() == address and "drm-client-id" in fdinfo:
                clients.setdefault(fdinfo["drm-client-id"], _client(pid, fdinfo, now))
        return tuple(clients.values())

    def _scan(self) -> tuple[tuple[int, str], ...] | Unreadable:
        """Return (PID, fdinfo path) of every open file under /dev/dri."""
        descriptors = []
        pids = list_folder(str(self._procfs))
        for pid in () if isinstance(pids, Unreadable) else filter(str.isdecimal, pids):
            folder = f"{self._procfs}/{pid}"
            numbers = list_folder(f"{folder}/fd")
            if isinstance(numbers, Unreadable):
                if numbers.error_number in (errno.EACCES, errno.EPERM):
                    return Unreadable(reason="listing GPU processes requires root")
                continue  # the process exited
            for number in numbers:
                try:
                    is_card = os.readlink(f"{folder}/fd/{number}").startswith("/dev/dri/")
                except OSError:
                    continue  # closed meanwhile
                if is_card:
                    descriptors.append((int(pid), f"{folder}/fdinfo/{number}"))
        return tuple(descriptors)


def _pairs(text: str) -> list[tuple[str, str, str]]:
    return [line.partition(":") for line in text.splitlines() if line.startswith("drm-")]


def _client(pid: int, attributes: Mapping[str, str], now: float) -> DrmClient:
    """Parse a client's fdinfo. i915 reports busy time in nanoseconds, and xe in cycles."""
    engines: dict[str, tuple[float, float]] = {}
    memory = 0
    for name, value in attributes.items():
        number, _, unit = value.partition(" ")
        if not number.isdecimal():
            continue
        if name.startswith("drm-engine-") and unit == "ns":
            engines[name.removeprefix("drm-engine-")] = int(number) / 1e9, now
        elif name.startswith("drm-cycles-"):
            engine = name.removeprefix("drm-cycles-")
            total = attributes.get(f"drm-total-cycles-{engine}", "")
            if total.isdecimal():
                engines[engine] = float(number), float(total)
        elif name.removeprefix("drm-resident-").startswith(_MEMORIES):
            memory += int(number) * _SIZES.get(unit, 1)
    return DrmClient(
        id=attributes["drm-client-id"], pid=pid, memory_used_bytes=memory, engines=engines
    )


def busiest_ratio(before: Iterable[DrmClient], after: Iterable[DrmClient]) -> float:
    """Return the busiest engine's utilization, counting clients present in both samples."""
    earlier = {client.id: client.engines for client in before}
    shares: dict[str, float] = {}
    for client in after:
        for engine, (used, total) in client.engines.items():
            used_before, total_before = earlier.get(client.id, {}).get(engine, (used, total))
            if total > total_before:
                share = (used - used_before) / (total - total_before)
                shares[engine] = shares.get(engine, 0.0) + max(0.0, share)
    return min(1.0, max(shares.values(), default=0.0))
