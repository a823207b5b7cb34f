"""Host memory and swap collector."""

import re

from cluster.base.structs import replace
from esnode.drivers.files import Unreadable, parse_rows, read_text
from esnode.model.readings.host import Absence, MemoryReading
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.collectors.root import HostRoot, note_missing, read_section

MEMINFO_WORDS = {
    "total_bytes": "MemTotal",
    "free_bytes": "MemFree",
    "available_bytes": "MemAvailable",
    "buffers_bytes": "Buffers",
    "cached_bytes": "Cached",
    "shared_bytes": "Shmem",
    "slab_reclaimable_bytes": "SReclaimable",
    "dirty_bytes": "Dirty",
    "swap_total_bytes": "SwapTotal",
    "swap_free_bytes": "SwapFree",
    "swap_cached_bytes": "SwapCached",
}
"""Kernel name by field. Source: kernel documentation, filesystems/proc (meminfo)."""

VMSTAT_WORDS = {
    "page_in_bytes_total": "pgpgin",
    "page_out_bytes_total": "pgpgout",
    "swap_in_pages_total": "pswpin",
    "swap_out_pages_total": "pswpout",
    "page_faults_total": "pgfault",
    "major_page_faults_total": "pgmajfault",
    "oom_kills_total": "oom_kill",
}

_KIBIBYTE_COUNTERS = ("pgpgin", "pgpgout")
"""These two count KiB, not pages. Source: kernel, mm/vmstat.c (sectors halved on output)."""
_SIZE = re.compile(r"^([^:\n]+):[ \t]*([0-9]{1,20})[ \t]+kB[ \t]*$", re.MULTILINE)
_COUNTER = re.compile(r"^(\S+)[ \t]+([0-9]{1,20})[ \t]*$", re.MULTILINE)
_EXPORTED_COUNTER = re.compile(
    _COUNTER.pattern.replace(r"\S+", "|".join(VMSTAT_WORDS.values())), re.MULTILINE
)
"""Matches only the exported counters, out of about 200."""
_ARC_SIZES = re.compile(r"^(size|c_min) +[0-9] +([0-9]{1,20})$", re.MULTILINE)
_HUGE_PAGES = re.compile(r"^HugePages_(\w+): +(\d{1,18})$", re.MULTILINE)


def parse_huge_pages(text: str) -> tuple[tuple[str, int], ...]:
    """The lines of `/proc/meminfo` that count pages: ``HugePages_Total:       0``."""
    return tuple((name, int(count)) for name, count in _HUGE_PAGES.findall(text))


def parse_meminfo(text: str) -> dict[str, int] | None:
    """Parse sizes such as ``MemTotal: 3742148 kB`` into bytes; ``None`` if there are none."""
    return {name.strip(): kib * 1024 for name, kib in parse_rows(_SIZE, text).items()} or None


def parse_vmstat(text: str) -> dict[str, int] | None:
    """Parse vmstat-style counters, converting the two paging counters to bytes.

    If any `VMSTAT_WORDS` counters are present, only those are returned.
    """
    counters = parse_rows(_EXPORTED_COUNTER, text) or parse_rows(_COUNTER, text)
    for name in _KIBIBYTE_COUNTERS:
        if name in counters:
            counters[name] *= 1024
    return counters or None


class MemoryCollector:
    """Reads the host's memory statistics."""

    name = "memory"

    def __init__(self, root: HostRoot) -> None:
        self._root = root

    def read(self) -> MemoryReading:
        """Read meminfo and vmstat; raise `CollectFailed` if both are unusable."""
        absent: list[Absence] = []
        meminfo = self._root.proc("meminfo")
        vmstat = self._root.proc("vmstat")
        pages: list[tuple[str, int]] = []

        def parse(text: str) -> dict[str, int] | None:
            pages.extend(parse_huge_pages(text))
            return parse_meminfo(text)

        sizes = read_section(meminfo, parse, what="meminfo", absent=absent)
        counters = read_section(vmstat, parse_vmstat, what="vmstat", absent=absent)
        if sizes is None and counters is None:
            raise CollectFailed(absent[0].reason)
        known_sizes = sizes or {}
        known_counters = counters or {}
        reading = MemoryReading(
            total_bytes=known_sizes.get("MemTotal"),
            free_bytes=known_sizes.get("MemFree"),
            available_bytes=known_sizes.get("MemAvailable"),
            buffers_bytes=known_sizes.get("Buffers"),
            cached_bytes=known_sizes.get("Cached"),
            shared_bytes=known_sizes.get("Shmem"),
            slab_reclaimable_bytes=known_sizes.get("SReclaimable"),
            dirty_bytes=known_sizes.get("Dirty"),
            swap_total_bytes=known_sizes.get("SwapTotal"),
            swap_free_bytes=known_sizes.get("SwapFree"),
            swap_cached_bytes=known_sizes.get("SwapCached"),
            page_in_bytes_total=known_counters.get("pgpgin"),
            page_out_bytes_total=known_counters.get("pgpgout"),
            swap_in_pages_total=known_counters.get("pswpin"),
            swap_out_pages_total=known_counters.get("pswpout"),
            page_faults_total=known_counters.get("pgfault"),
            major_page_faults_total=known_counters.get("pgmajfault"),
            oom_kills_total=known_counters.get("oom_kill"),
            sizes=tuple(known_sizes.items()),
            huge_pages=tuple(pages),
            zfs_reclaimable_bytes=self._read_zfs_reclaimable(),
        )
        if sizes is not None:
            note_missing(MEMINFO_WORDS, reading, path=meminfo, absent=absent)
        if counters is not None:
            note_missing(VMSTAT_WORDS, reading, path=vmstat, absent=absent)
        return replace(reading, absent=tuple(absent))

    def _read_zfs_reclaimable(self) -> int:
        """Return the size of ZFS's cache (ARC) above its minimum; 0 without ZFS."""
        text = read_text(self._root.proc("spl/kstat/zfs/arcstats"))
        sizes = {} if isinstance(text, Unreadable) else parse_rows(_ARC_SIZES, text)
        if "c_min" not in sizes:
            return 0
        return max(0, sizes.get("size", 0) - sizes["c_min"])
