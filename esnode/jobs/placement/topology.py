"""Derives NVLink and PCIe switch groups from pairwise GPU topology."""

from collections.abc import Callable, Mapping, Sequence

from cluster.base.structs import dataclass
from esnode.model.readings.gpu_detail import GpuNeighbour
from esnode.model.readings.snapshot import GpuState

ONE_SWITCH = "PIX"
"""At most one PCIe bridge is between them. Source: ``nvidia-smi topo``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TopologyGroups:
    """Group numbers by GPU UUID. Isolated GPUs and GPUs of unknown topology are omitted."""

    islands: Mapping[str, int]
    """Groups fully connected by NVLink."""
    switches: Mapping[str, int]
    """Groups behind one PCIe switch."""


def groups_of(gpus: Sequence[GpuState]) -> TopologyGroups:
    """Group a node's GPUs by topology."""
    return TopologyGroups(
        islands=_cliques(gpus, lambda link: link.has_nvlink is True),
        switches=_cliques(gpus, lambda link: link.path == ONE_SWITCH),
    )


def _cliques(gpus: Sequence[GpuState], is_near: Callable[[GpuNeighbour], bool]) -> dict[str, int]:
    """Partition GPUs greedily into cliques.

    Exact for switched and pairwise-bridged systems; an eight-GPU cube mesh splits into two halves.

    Return the group number of each GPU. A GPU that is alone in its group is left out.
    """
    near = {
        gpu.uuid: {link.uuid: None for link in gpu.detail.neighbours if is_near(link)}
        for gpu in gpus
        if gpu.detail is not None
    }
    groups: list[list[str]] = []
    for uuid, others in near.items():
        for group in groups:
            if all(member in others and uuid in near[member] for member in group):
                group.append(uuid)
                break
        else:
            groups.append([uuid])
    return {uuid: number for number, group in enumerate(groups) if len(group) > 1 for uuid in group}
