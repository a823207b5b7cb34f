"""GPUs that are all linked to each other form a group, which is computed from the driver's topology
data.
"""

from collections.abc import Callable, Mapping

import pytest

from esnode.jobs.placement.topology import groups_of
from esnode.model.readings.gpu_detail import GpuDetail, GpuNeighbour
from esnode.model.readings.snapshot import GpuState


def machine(
    count: int, is_linked: Callable[[int, int], bool], path: Callable[[int, int], str]
) -> list[GpuState]:
    def detail(own: int) -> GpuDetail:
        ways = tuple(
            GpuNeighbour(uuid=f"g{other}", path=path(own, other), has_nvlink=is_linked(own, other))
            for other in range(count)
            if other != own
        )
        return GpuDetail(uuid=f"g{own}", neighbours=ways)

    return [
        GpuState(uuid=f"g{own}", index=own, is_up=True, detail=detail(own)) for own in range(count)
    ]


def parts(groups: Mapping[str, int]) -> list[str]:
    """Return each group as a string of its GPUs' numbers."""
    found: dict[int, str] = {}
    for uuid, number in groups.items():
        found[number] = found.get(number, "") + uuid.removeprefix("g")
    return sorted(found.values())


def cube(one: int, other: int) -> bool:
    """Whether two of eight GPUs are linked in a DGX-1: two groups of four, joined pairwise."""
    return one // 4 == other // 4 or one % 4 == other % 4


@pytest.mark.parametrize(
    ("is_linked", "islands"),
    [
        pytest.param(lambda one, other: True, ["01234567"], id="all through switches"),
        pytest.param(
            lambda one, other: one // 2 == other // 2, ["01", "23", "45", "67"], id="bridged"
        ),
        pytest.param(cube, ["0123", "4567"], id="a cube"),
        pytest.param(lambda one, other: False, [], id="without links"),
    ],
)
def test_gpus_that_are_all_linked_to_each_other_are_one_island(
    is_linked: Callable[[int, int], bool], islands: list[str]
) -> None:
    gpus = machine(8, is_linked, lambda one, other: "PIX" if one // 2 == other // 2 else "SYS")

    found = groups_of(gpus)

    assert parts(found.islands) == islands
    assert parts(found.switches) == ["01", "23", "45", "67"]


def test_gpu_without_topology_data_is_in_no_group() -> None:
    gpus = machine(3, lambda one, other: True, lambda one, other: "PIX")
    gpus[1] = GpuState(uuid="g1", index=1, is_up=False)

    assert parts(groups_of(gpus).islands) == ["02"]
