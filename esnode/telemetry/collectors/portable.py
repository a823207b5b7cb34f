"""Host collectors for Windows and macOS, from psutil. They fill the same readings as Linux's."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psutil

from cluster.base import system
from esnode.model.readings.host import (
    Absence,
    BlockDeviceReading,
    CpuReading,
    CpuTimes,
    DiskReading,
    FilesystemReading,
    InterfaceReading,
    MemoryReading,
    Mount,
    NetworkReading,
)
from esnode.telemetry.collectors.base import CollectFailed, CollectUnavailable, Discovery
from esnode.telemetry.collectors.exclusions import is_excluded

_BYTES_PER_MEGABIT = 125_000
_OTHER_COLUMNS = (None,) * 4
"""Stands in for the four columns per direction of `/proc/net/dev` that psutil does not have."""
_UNMONITORED_DRIVES = frozenset({"cdrom", "removable"})


@contextmanager
def _reading(subject: str) -> Iterator[None]:
    """Turn psutil's errors into `CollectFailed`."""
    try:
        yield
    except (psutil.Error, OSError, RuntimeError) as error:
        raise CollectFailed(f"cannot read {subject}: {error}") from None


@contextmanager
def _optional(subject: str, absent: list[Absence]) -> Iterator[None]:
    """Record psutil's errors in `absent` instead of raising them."""
    try:
        with _reading(subject):
            yield
    except CollectFailed as error:
        absent.append(Absence(what=subject, reason=str(error)))


def _not_reported(*subjects: str) -> list[Absence]:
    return [Absence(what=subject, reason=f"not collected on {system.NAME}") for subject in subjects]


def _mode_seconds(times: Any) -> CpuTimes:
    """Return the first four of `CPU_MODES`. On Windows, `system` includes interrupts."""
    return times.user, getattr(times, "nice", 0.0), times.system, times.idle


_PROCESSOR_GROUP_CPUS = 64
"""psutil reads one processor group. Version 7.2.2 returns uninitialized memory for the rest."""


class PortableCpuCollector:
    """Reads CPU times, and the load where the system has one."""

    name = "cpu"

    def read(self) -> CpuReading:
        """Raise `CollectFailed` if the CPU times cannot be read."""
        if system.IS_WINDOWS and (psutil.cpu_count() or 0) > _PROCESSOR_GROUP_CPUS:
            raise CollectUnavailable(
                f"psutil cannot read the times of more than {_PROCESSOR_GROUP_CPUS} CPUs on Windows"
            )
        absent = _not_reported("pressure", "temperatures")
        with _reading("CPU times"):
            cores = [_mode_seconds(times) for times in psutil.cpu_times(percpu=True)]
            boot_time = psutil.boot_time()
        loads: tuple[float | None, ...] = (None, None, None)
        counters = None
        if system.IS_WINDOWS:  # psutil would emulate the load
            absent += _not_reported("loadavg")
            with _optional("interrupts", absent):
                counters = psutil.cpu_stats()
        else:  # psutil's counters for macOS are those of the virtual memory system
            absent += _not_reported("interrupts")
            with _optional("loadavg", absent):
                loads = psutil.getloadavg()
        load1, load5, load15 = loads
        return CpuReading(
            load1=load1,
            load5=load5,
            load15=load15,
            boot_time_seconds=boot_time,
            mode_seconds=tuple(map(sum, zip(*cores, strict=True))),
            cpu_mode_seconds=tuple(enumerate(cores)),
            interrupts_total=counters.interrupts if counters else None,
            context_switches_total=counters.ctx_switches if counters else None,
            absent=tuple(absent),
        )


class PortableMemoryCollector:
    """Reads the sizes of memory and swap."""

    name = "memory"

    def read(self) -> MemoryReading:
        """Raise `CollectFailed` if the memory sizes cannot be read."""
        absent = _not_reported("paging")
        with _reading("memory sizes"):
            memory = psutil.virtual_memory()
        sizes = {"MemTotal": memory.total, "MemFree": memory.free, "MemAvailable": memory.available}
        with _optional("swap", absent):
            swap = psutil.swap_memory()
            sizes |= {"SwapTotal": swap.total, "SwapFree": swap.free}
        return MemoryReading(
            total_bytes=memory.total,
            free_bytes=memory.free,
            available_bytes=memory.available,
            swap_total_bytes=sizes.get("SwapTotal"),
            swap_free_bytes=sizes.get("SwapFree"),
            sizes=tuple(sizes.items()),
            absent=tuple(absent),
        )


class PortableDiskCollector:
    """Reads the counters of each physical disk."""

    name = "disk"

    def read(self) -> DiskReading:
        """Raise `CollectUnavailable` if no disk has counters."""
        with _reading("disk counters"):
            disks = psutil.disk_io_counters(perdisk=True)
        if not disks:
            advice = "; run `diskperf -y` as an administrator" if system.IS_WINDOWS else ""
            raise CollectUnavailable(f"no disk reports counters{advice}")
        has_times = not system.IS_WINDOWS  # there, psutil's times are too coarse for a latency
        devices = (
            BlockDeviceReading(
                device=name,
                reads_completed_total=disk.read_count,
                read_bytes_total=disk.read_bytes,
                read_time_seconds_total=disk.read_time / 1000 if has_times else None,
                writes_completed_total=disk.write_count,
                written_bytes_total=disk.write_bytes,
                write_time_seconds_total=disk.write_time / 1000 if has_times else None,
                io_time_seconds_total=None,
                io_weighted_seconds_total=None,
                io_in_progress=None,
            )
            for name, disk in sorted(disks.items())
        )
        absent = _not_reported("busy time")
        if not has_times:
            absent += _not_reported("latency")
        return DiskReading(devices=tuple(devices), absent=tuple(absent))


class PortableFilesystemCollector:
    """Discovers the local volumes and reads each independently."""

    name = "filesystem"

    def __init__(self, *, exclude: tuple[str, ...] = ()) -> None:
        self._exclude = exclude

    def discover(self) -> Discovery[tuple[Mount, ...], Mount]:
        """List the volumes; raise `CollectFailed` if that fails."""
        with _reading("the list of volumes"):
            volumes = psutil.disk_partitions()
        mounts = {
            volume.mountpoint: Mount(
                mountpoint=volume.mountpoint,
                device=volume.device,
                filesystem_type=volume.fstype,
                read_only=not {"ro", "readonly"}.isdisjoint(volume.opts.split(",")),
            )
            for volume in sorted(volumes, key=lambda volume: volume.mountpoint)
            if volume.fstype
            and _UNMONITORED_DRIVES.isdisjoint(volume.opts.split(","))
            and not is_excluded(volume.mountpoint, self._exclude)
        }
        return Discovery(part=tuple(mounts.values()), targets=mounts)

    def read(self, target: Mount) -> FilesystemReading:
        """Read a volume's sizes, which may block; raise `CollectFailed` if that fails."""
        with _reading(f"the size of {target.mountpoint!r}"):
            usage = psutil.disk_usage(target.mountpoint)
        return FilesystemReading(
            mount=target,
            size_bytes=usage.total,
            free_bytes=usage.total - usage.used,
            available_bytes=usage.free,
            inodes_total=None,
            inodes_free=None,
        )


class PortableNetworkCollector:
    """Reads the counters and link state of each interface."""

    name = "network"

    def __init__(self, *, exclude: tuple[str, ...] = ()) -> None:
        self._exclude = exclude

    def read(self) -> NetworkReading:
        """Raise `CollectFailed` if the counters cannot be read."""
        absent = _not_reported("tcp")
        links = {}
        with _reading("interface counters"):
            counters = psutil.net_io_counters(pernic=True)
        with _optional("links", absent):
            links = psutil.net_if_stats()
        interfaces = (
            _interface(name, counters[name], links.get(name))
            for name in sorted(counters)
            if not is_excluded(name, self._exclude)
        )
        return NetworkReading(interfaces=tuple(interfaces), absent=tuple(absent))


def _interface(name: str, counters: Any, link: Any) -> InterfaceReading:
    received = counters.bytes_recv, counters.packets_recv, counters.errin, counters.dropin
    sent = counters.bytes_sent, counters.packets_sent, counters.errout, counters.dropout
    return InterfaceReading(
        interface=name,
        receive_bytes_total=counters.bytes_recv,
        receive_packets_total=counters.packets_recv,
        receive_errors_total=counters.errin,
        receive_dropped_total=counters.dropin,
        transmit_bytes_total=counters.bytes_sent,
        transmit_packets_total=counters.packets_sent,
        transmit_errors_total=counters.errout,
        transmit_dropped_total=counters.dropout,
        is_up=link.isup if link else None,
        speed_bytes_per_second=link.speed * _BYTES_PER_MEGABIT if link and link.speed else None,
        mtu_bytes=link.mtu if link and link.mtu > 0 else None,
        columns=(*received, *_OTHER_COLUMNS, *sent, *_OTHER_COLUMNS),
    )
