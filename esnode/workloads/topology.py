"""Which GPUs of a machine are near each other, by what each says of its way to the others.

Pure. Its own file because NVML tells of pairs and placement asks for groups. It must not know who
gets a GPU.
"""

from collections.abc import Callable, Mapping, Sequence

from cluster.base.structs import dataclass
from esnode.readings.gpu_detail import GpuNeighbour
from esnode.readings.snapshot import GpuState

ONE_SWITCH = "PIX"
"""At most one PCIe bridge is between them. Source: ``nvidia-smi topo``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Groups:
    """By UUID the number of a group; a GPU that is near no other, or does not tell, has none."""

    islands: Mapping[str, int]
    """All of one are linked to each other by NVLink."""
    switches: Mapping[str, int]
    """All of one are behind one PCIe switch."""


def groups_of(gpus: Sequence[GpuState]) -> Groups:
    """The groups of a machine's GPUs."""
    return Groups(
        islands=_cliques(gpus, lambda way: way.has_nvlink is True),
        switches=_cliques(gpus, lambda way: way.path == ONE_SWITCH),
    )


def _cliques(gpus: Sequence[GpuState], is_near: Callable[[GpuNeighbour], bool]) -> dict[str, int]:
    """Groups in which every GPU is near every other, numbered by their first.

    Each GPU joins the first group that takes it. Where all are linked to all, by switches or by
    bridges in pairs, that is exact; a cube of eight with four links each comes apart in two halves.
    """
    near = {
        gpu.uuid: {way.uuid: None for way in gpu.detail.neighbours if is_near(way)}
        for gpu in gpus
        if gpu.detail is not None
    }
    groups: list[list[str]] = []
    for uuid, others in near.items():
        for group in groups:
            if all(one in others and uuid in near[one] for one in group):
                group.append(uuid)
                break
        else:
            groups.append([uuid])
    return {uuid: number for number, group in enumerate(groups) if len(group) > 1 for uuid in group}
