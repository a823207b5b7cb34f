"""Block device I/O collector."""

import re
from collections.abc import Callable

from cluster.base.structs import dataclass
from esnode.drivers.files import Unreadable, list_folder, parse_count, read_text
from esnode.model.readings.host import Absence, BlockDeviceReading, DiskReading
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.collectors.root import HostRoot

SECTOR_BYTES = 512
"""Fixed unit of the statistics on every device. Source: kernel doc, block/stat."""

_NOT_A_DISK = re.compile(r"(loop|ram|zram|fd)\d+(p\d+)?")
# For example sda1, nvme0n1p2 and mmcblk0p1.
_PARTITION = re.compile(
    r"(?:(?:sd|hd|vd|xvd|dasd)[a-z]+|(?:nvme\d+(?:c\d+)?n|mmcblk|md|nbd|rbd|cciss/c\d+d)\d+p)\d+"
)
"""Partition names, used if sysfs is unavailable. Source: kernel, block/genhd.c (disk_name)."""

_COLUMNS_MIN = 14


@dataclass(frozen=True, slots=True, kw_only=True)
class Diskstats:
    """Parsed `/proc/diskstats` entries of the selected devices."""

    devices: tuple[BlockDeviceReading, ...]
    damaged: tuple[str, ...]
    """Devices whose line is truncated or not numeric."""


def is_whole_disk(device: str, known: frozenset[str] | None) -> bool:
    """Whether a device is a disk, not a partition, loop or RAM device.

    `known` are the names in `/sys/block`, which has no partitions; without it the name decides.
    """
    if _NOT_A_DISK.fullmatch(device):
        return False
    if known is not None:
        return device.replace("/", "!") in known
    return not _PARTITION.fullmatch(device)


def parse_diskstats(text: str, is_wanted: Callable[[str], bool]) -> Diskstats | None:
    """Read `/proc/diskstats`, whose lines have 14, 18 or 20 columns by age of the kernel.

    ``None`` when no line has a device's name. Source: kernel documentation, iostats.
    """
    devices: list[BlockDeviceReading] = []
    damaged: list[str] = []
    is_known_form = False
    for line in text.splitlines():
        words = line.split()
        if len(words) < 3 or parse_count(words[0]) is None:
            continue
        is_known_form = True
        name = words[2]
        if is_wanted(name):
            device = _parse_device(words)
            if device is None:
                damaged.append(name)
            else:
                devices.append(device)
    if not is_known_form:
        return None
    return Diskstats(devices=tuple(devices), damaged=tuple(damaged))


def _parse_device(words: list[str]) -> BlockDeviceReading | None:
    """Convert one line's columns to base units; None if it is truncated or not numeric."""
    counts = [count for word in words[3:] if (count := parse_count(word)) is not None]
    if len(words) < _COLUMNS_MIN or len(counts) != len(words) - 3:
        return None
    # Kernels before 4.18 have no discards, those before 5.5 no flushes.
    discards, discards_merged, discarded_sectors, discard_ms = (
        counts[11:15] if len(counts) >= 15 else [None] * 4
    )
    flushes, flush_ms = counts[15:17] if len(counts) >= 17 else [None] * 2
    return BlockDeviceReading(
        device=words[2],
        reads_completed_total=counts[0],
        reads_merged_total=counts[1],
        read_bytes_total=counts[2] * SECTOR_BYTES,
        read_time_seconds_total=counts[3] / 1000,
        writes_completed_total=counts[4],
        writes_merged_total=counts[5],
        written_bytes_total=counts[6] * SECTOR_BYTES,
        write_time_seconds_total=counts[7] / 1000,
        io_in_progress=counts[8],
        io_time_seconds_total=counts[9] / 1000,
        io_weighted_seconds_total=counts[10] / 1000,
        discards_completed_total=discards,
        discards_merged_total=discards_merged,
        discarded_bytes_total=(
            None if discarded_sectors is None else discarded_sectors * SECTOR_BYTES
        ),
        discard_time_seconds_total=None if discard_ms is None else discard_ms / 1000,
        flush_requests_total=flushes,
        flush_time_seconds_total=None if flush_ms is None else flush_ms / 1000,
    )


class DiskCollector:
    """Reads the block devices of one host."""

    name = "disk"

    def __init__(self, root: HostRoot) -> None:
        self._root = root

    def read(self) -> DiskReading:
        """Read disk counters; raise `CollectFailed` if `/proc/diskstats` is unusable."""
        path = self._root.proc("diskstats")
        text = read_text(path)
        if isinstance(text, Unreadable):
            raise CollectFailed(text.reason)
        names = list_folder(self._root.sys("block"))
        known = None if isinstance(names, Unreadable) or not names else frozenset(names)
        stats = parse_diskstats(text, lambda device: is_whole_disk(device, known))
        if stats is None and text.strip():
            raise CollectFailed(f"{path} is not in the expected format")
        if stats is None:  # a kernel without block devices gives an empty file
            reason = f"{path} is empty: this host has no block device"
            return DiskReading(absent=(Absence(what="devices", reason=reason),))
        return DiskReading(
            devices=stats.devices,
            absent=tuple(
                Absence(what=f"disk:{device}", reason=f"{path} has a malformed line for {device}")
                for device in stats.damaged
            ),
        )
