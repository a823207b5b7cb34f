"""Reads architecture, partitions and process memory from AMD's optional compute driver (KFD).

KFD treats each partition as a separate GPU and lists processes per partition. Source: Linux,
drivers/gpu/drm/amd/amdkfd/kfd_topology.c and kfd_process.c.
"""

from collections.abc import Mapping
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.drivers.files import ReadFile, Unreadable, list_folder, parse_count, read_number
from esnode.model.readings.gpu import GpuProcess

_KFD = "class/kfd/kfd"
_VIDEO_MEMORY = (1, 2)
"""Heap types of CPU-visible and CPU-invisible VRAM."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KfdPart:
    """A partition, or a whole unpartitioned card."""

    number: int
    gpu_id: str
    memory_total_bytes: int | None
    unique_id: int = 0
    """ROCm's UUID; 0 if there is none. Newer drivers give a die's ID instead of the board's."""
    ordinal: int = 0
    """Position among the GPU nodes, which is ROCm's device index."""
    platform_device: str = ""
    """The Kubernetes device plugin's ID of any partition but the first, which is the PCI device."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KfdNode:
    """A card in the KFD topology."""

    architecture: str | None
    """Compiler target name, such as ``gfx942``."""
    parts: tuple[KfdPart, ...]


def read_generation(sysfs: Path, read: ReadFile) -> str:
    """Return the topology generation ID; empty without KFD."""
    text = read(f"{sysfs}/{_KFD}/topology/generation_id")
    return "" if isinstance(text, Unreadable) else text.strip()


def read_topology(sysfs: Path, read: ReadFile) -> Mapping[str, KfdNode]:
    """Return cards by PCI slot; empty without KFD."""
    base = f"{sysfs}/{_KFD}/topology/nodes"
    names = list_folder(base)
    nodes: dict[str, KfdNode] = {}
    platform_devices = _platform_devices(sysfs)
    # Sorting by length first puts the decimal names in numeric order.
    for name in () if isinstance(names, Unreadable) else sorted(names, key=lambda n: (len(n), n)):
        values = _read_numbers(f"{base}/{name}/properties", read)
        gpu_id = read(f"{base}/{name}/gpu_id")
        if isinstance(gpu_id, Unreadable) or gpu_id.strip() == "0" or "location_id" not in values:
            continue  # a CPU node
        # `location_id` has the PCI bus in bits 8-15, the device in bits 3-7, the function in bits
        # 0-2, and the partition in bits 28-31.
        location = values["location_id"]
        slot = f"{values.get('domain', 0):04x}:{location >> 8 & 255:02x}:{location >> 3 & 31:02x}"
        part = KfdPart(
            # Some driver versions put the partition number in the PCI function bits.
            number=location >> 28 & 15 or location & 7,
            gpu_id=gpu_id.strip(),
            memory_total_bytes=_read_memory(f"{base}/{name}/mem_banks", read),
            unique_id=values.get("unique_id", 0),
            ordinal=sum(len(node.parts) for node in nodes.values()),
            platform_device=platform_devices.get(f"renderD{values.get('drm_render_minor')}", ""),
        )
        others = nodes[slot].parts if slot in nodes else ()
        nodes[slot] = KfdNode(
            architecture=_name(values.get("gfx_target_version", 0)),
            parts=tuple(sorted((*others, part), key=lambda partition: partition.number)),
        )
    return nodes


def _platform_devices(sysfs: Path) -> Mapping[str, str]:
    """Map render nodes to partition devices, such as ``renderD129`` to ``amdgpu_xcp_0``."""
    paths = sysfs.glob("devices/platform/amdgpu_xcp*/drm/renderD*")
    return {path.name: path.parents[1].name for path in paths}


def partition_devices(node: KfdNode | None) -> tuple[str, ...]:
    """Name the platform devices of a card's partitions."""
    if node is None:
        return ()
    return tuple(part.platform_device for part in node.parts if part.platform_device)


def rocm_ids(node: KfdNode | None, board_id: str) -> tuple[str, ...]:
    """Name a card's partitions for `ROCR_VISIBLE_DEVICES`: by UUID if unique, else by index."""
    parts = node.parts if node else ()
    ids = [part.unique_id for part in parts]
    if ids and all(ids) and len(set(ids)) == len(ids):
        return tuple(f"GPU-{unique_id:016x}" for unique_id in ids)
    # The board's ID can stand in only for a card that is not partitioned.
    if board_id and len(parts) < 2:
        return (f"GPU-{board_id.zfill(16)}",)
    return tuple(str(part.ordinal) for part in parts)


def slot_of(address: str) -> str:
    """Strip the function number from a PCI address."""
    return address.rpartition(".")[0]


def _read_numbers(path: str, read: ReadFile) -> Mapping[str, int]:
    """Parse a file of ``name number`` lines."""
    text = read(path)
    lines = () if isinstance(text, Unreadable) else text.splitlines()
    return {
        word: number
        for word, _, value in (line.partition(" ") for line in lines)
        if (number := parse_count(value)) is not None
    }


def _read_memory(folder: str, read: ReadFile) -> int | None:
    """Sum a partition's VRAM banks."""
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
    """Return the bytes used on a partition by PID, omitting zeros."""
    base = f"{sysfs}/{_KFD}/proc"
    pids = list_folder(base)
    if isinstance(pids, Unreadable):
        return pids
    usage = {}
    for pid in filter(str.isdecimal, pids):
        used = read_number(f"{base}/{pid}/vram_{part.gpu_id}", parse_count, read)
        if isinstance(used, Unreadable) or used == 0:
            continue  # exited, or has no allocation
        usage[int(pid)] = used
    return usage


def read_processes(
    sysfs: Path, procfs: Path, node: KfdNode, read: ReadFile
) -> tuple[GpuProcess, ...] | Unreadable:
    """Return processes with memory on any partition of the card."""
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
