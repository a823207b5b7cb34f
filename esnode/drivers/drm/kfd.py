"""AMD's compute driver: which generation a card is of, how it is split, and who has memory on it.

Its own file because these come from another driver than the sensors, which a machine may lack. Each
part of a split card is a card of its own to this driver, and a process is listed by its part alone.
Source: Linux, drivers/gpu/drm/amd/amdkfd/kfd_topology.c and kfd_process.c.
"""

from collections.abc import Mapping
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.drivers.files import ReadFile, Unreadable, list_folder, parse_count, read_number
from esnode.readings.gpu import GpuProcess

_KFD = "class/kfd/kfd"
_VIDEO_MEMORY = (1, 2)
"""Kinds of heap: the part that processors see, and the one that they do not."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KfdPart:
    """One part of a split card, or the whole of another."""

    number: int
    gpu_id: str
    memory_total_bytes: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class KfdNode:
    """One card as the compute driver knows it."""

    architecture: str | None
    """As compilers call it: ``gfx942``."""
    parts: tuple[KfdPart, ...]


def read_generation(sysfs: Path, read: ReadFile) -> str:
    """A number that is another after each change of the topology; empty without that driver."""
    text = read(f"{sysfs}/{_KFD}/topology/generation_id")
    return "" if isinstance(text, Unreadable) else text.strip()


def read_topology(sysfs: Path, read: ReadFile) -> Mapping[str, KfdNode]:
    """The cards by their slots on the PCI bus; empty without that driver."""
    base = f"{sysfs}/{_KFD}/topology/nodes"
    names = list_folder(base)
    nodes: dict[str, KfdNode] = {}
    for name in () if isinstance(names, Unreadable) else names:
        told = _read_numbers(f"{base}/{name}/properties", read)
        gpu_id = read(f"{base}/{name}/gpu_id")
        if isinstance(gpu_id, Unreadable) or gpu_id.strip() == "0" or "location_id" not in told:
            continue  # a processor
        place = told["location_id"]
        slot = f"{told.get('domain', 0):04x}:{place >> 8 & 255:02x}:{place >> 3 & 31:02x}"
        part = KfdPart(
            # Some versions of the driver write the part's number where the function stands.
            number=place >> 28 & 15 or place & 7,
            gpu_id=gpu_id.strip(),
            memory_total_bytes=_read_memory(f"{base}/{name}/mem_banks", read),
        )
        others = nodes[slot].parts if slot in nodes else ()
        nodes[slot] = KfdNode(
            architecture=_name(told.get("gfx_target_version", 0)),
            parts=tuple(sorted((*others, part), key=lambda one: one.number)),
        )
    return nodes


def slot_of(address: str) -> str:
    """An address on the PCI bus without its function."""
    return address.rpartition(".")[0]


def _read_numbers(path: str, read: ReadFile) -> Mapping[str, int]:
    """The numbers of a file with a name and a number a line."""
    text = read(path)
    lines = () if isinstance(text, Unreadable) else text.splitlines()
    return {
        word: number
        for word, _, value in (line.partition(" ") for line in lines)
        if (number := parse_count(value)) is not None
    }


def _read_memory(folder: str, read: ReadFile) -> int | None:
    """The memory of one part, by its banks."""
    names = list_folder(folder)
    banks = [
        _read_numbers(f"{folder}/{name}/properties", read)
        for name in (() if isinstance(names, Unreadable) else names)
    ]
    sizes = [
        bank.get("size_in_bytes", 0) for bank in banks if bank.get("heap_type") in _VIDEO_MEMORY
    ]
    return sum(sizes) or None


def _name(version: int) -> str | None:
    """90402 is major 9, minor 4, stepping 2: ``gfx942``."""
    major, rest = divmod(version, 10_000)
    return f"gfx{major}{rest // 100:x}{rest % 100:x}" if major else None


def read_memory_use(sysfs: Path, part: KfdPart, read: ReadFile) -> Mapping[int, int] | Unreadable:
    """How many bytes each process has on one part; those that have none are left out."""
    base = f"{sysfs}/{_KFD}/proc"
    pids = list_folder(base)
    if isinstance(pids, Unreadable):
        return pids
    found = {}
    for pid in filter(str.isdecimal, pids):
        used = read_number(f"{base}/{pid}/vram_{part.gpu_id}", parse_count, read)
        if isinstance(used, Unreadable) or used == 0:
            continue  # it has ended, or only looks at the card
        found[int(pid)] = used
    return found


def read_processes(
    sysfs: Path, procfs: Path, node: KfdNode, read: ReadFile
) -> tuple[GpuProcess, ...] | Unreadable:
    """Who has memory on a card, on whichever part of it."""
    total: dict[int, int] = {}
    for part in node.parts:
        of_part = read_memory_use(sysfs, part, read)
        if isinstance(of_part, Unreadable):
            return of_part
        for pid, used in of_part.items():
            total[pid] = total.get(pid, 0) + used
    return tuple(
        GpuProcess(
            pid=pid, kind="compute", name=_read_name(procfs, pid, read), memory_used_bytes=used
        )
        for pid, used in sorted(total.items())
    )


def _read_name(procfs: Path, pid: int, read: ReadFile) -> str | None:
    name = read(f"{procfs}/{pid}/comm")
    return None if isinstance(name, Unreadable) else name.strip() or None
