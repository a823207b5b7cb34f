"""Topology-aware GPU selection within a node.

Prefers one NVLink island, then one PCIe switch, one NUMA node, one model, and finally any GPUs.
Ties go to the choice that leaves the largest whole islands, then the coolest GPUs, then the lowest
indexes. GPUs with a high failure risk come last.

An *island* is a set of GPUs that NVLink connects fully. A free GPU is *stranded* if the rest of its
island is partly in use, because only a small job can then use it.
"""

from collections.abc import Callable, Hashable, Iterator, Sequence
from itertools import product

from cluster.base.structs import dataclass
from esnode.jobs.placement.rules.machine import GpuCapacity

Group = tuple[GpuCapacity, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Packing:
    """A choice of GPUs."""

    gpus: Group
    """Sorted by index."""
    level: str
    """The shared topology level from `LEVELS`; empty if no GPU is requested."""
    stranded_change_count: int
    """Change in `stranded_count`; negative if a partly used island is filled."""


def _island(gpu: GpuCapacity) -> Hashable | None:
    return None if gpu.island is None else (gpu.model, "island", gpu.island)


def _unit(gpu: GpuCapacity) -> Hashable:
    """Return the GPU's island, or without NVLink its NUMA node; see `stranded_count`."""
    if gpu.island is not None:
        return (gpu.model, "island", gpu.island)
    return (gpu.model, "numa", gpu.numa_node)


def _switch(gpu: GpuCapacity) -> Hashable | None:
    return None if gpu.switch is None else (gpu.model, "switch", gpu.switch)


def _numa(gpu: GpuCapacity) -> Hashable | None:
    return None if gpu.numa_node is None else (gpu.model, "numa", gpu.numa_node)


LEVELS: dict[str, Callable[[GpuCapacity], Hashable | None]] = {
    "nvlink": _island,
    "switch": _switch,
    "numa": _numa,
    "model": lambda gpu: gpu.model,
    "mixed": lambda _: "all",
}
"""Topology levels, closest first. A GPU with an unknown value joins no group at that level."""

_FINER = {
    "nvlink": (_switch, _numa),
    "switch": (_numa,),
    "numa": (_unit, _switch),
    "model": (_numa, _unit, _switch),
    "mixed": (lambda gpu: gpu.model, _numa, _unit, _switch),
}
"""Subgroups to keep together within each level."""


def level_of(gpus: Sequence[GpuCapacity]) -> str:
    """Return the closest topology level that the GPUs share; empty for fewer than two."""
    if len(gpus) < 2:
        return ""
    for level, key in LEVELS.items():
        found = {key(gpu): None for gpu in gpus}
        if len(found) == 1 and None not in found:
            return level
    return "mixed"


def packings(
    count: int, free: Sequence[GpuCapacity], every: Sequence[GpuCapacity]
) -> Iterator[Packing]:
    """Yield candidate GPU sets, best first; none if too few GPUs are free.

    `every` lists all GPUs of the node. Sets without risky GPUs come first, and among those the sets
    that are most closely connected.
    """
    if count == 0:
        yield Packing(gpus=(), level="", stranded_change_count=0)
        return
    if len(free) < count:
        return
    before = stranded_count(free, every)
    seen: dict[tuple[str, ...], None] = {}
    safe = [gpu for gpu in free if not gpu.is_risky]
    pools = (safe, free) if len(safe) < len(free) else (free,)
    for pool, (level, key) in product(pools, LEVELS.items()):
        choices = [
            tuple(_pick(group, count, _FINER[level]))
            for group in _groups(pool, key)
            if len(group) >= count
        ]
        if len(choices) > 1:
            choices.sort(key=lambda chosen: _choice_order(chosen, free, every))
        for chosen in choices:
            ordered = tuple(sorted(chosen, key=_index_order))
            names = tuple(gpu.uuid for gpu in ordered)
            # The same set can turn up at several levels. Only its first, best level counts.
            if names not in seen:
                seen[names] = None
                left = [gpu for gpu in free if gpu.uuid not in names]
                change = stranded_count(left, every) - before
                yield Packing(gpus=ordered, level=level, stranded_change_count=change)


def stranded_count(free: Sequence[GpuCapacity], every: Sequence[GpuCapacity]) -> int:
    """Count free GPUs on partly used islands, which only small jobs can use.

    Without NVLink, an island is the GPUs of one model on a NUMA node, or on the whole node.
    """
    sizes = _sizes(every, _unit)
    return sum(count for key, count in _sizes(free, _unit).items() if count < sizes[key])


def _sizes(
    gpus: Sequence[GpuCapacity], key: Callable[[GpuCapacity], Hashable | None]
) -> dict[Hashable, int]:
    sizes: dict[Hashable, int] = {}
    for gpu in gpus:
        name = key(gpu)
        if name is not None:
            sizes[name] = sizes.get(name, 0) + 1
    return sizes


def _groups(
    gpus: Sequence[GpuCapacity], key: Callable[[GpuCapacity], Hashable | None]
) -> list[list[GpuCapacity]]:
    groups: dict[Hashable, list[GpuCapacity]] = {}
    for gpu in gpus:
        name = key(gpu)
        if name is not None:
            groups.setdefault(name, []).append(gpu)
    return list(groups.values())


def _pick(
    group: Sequence[GpuCapacity],
    count: int,
    finer: Sequence[Callable[[GpuCapacity], Hashable | None]],
) -> list[GpuCapacity]:
    """Pick `count` GPUs: whole subgroups first, the remainder by best fit."""
    if not finer or count == len(group):
        return sorted(group, key=_coolest_first)[:count]
    parts = _groups(group, finer[0])
    loose = [gpu for gpu in group if finer[0](gpu) is None]
    chosen: list[GpuCapacity] = []
    while parts and len(chosen) < count:
        needed = count - len(chosen)
        enough = [part for part in parts if len(part) >= needed]
        # Take the smallest sufficient subgroup, else the largest, to limit fragmentation.
        if enough:
            part = min(enough, key=lambda gpus: (len(gpus), _warmest(gpus), _index_order(gpus[0])))
        else:
            part = min(parts, key=lambda gpus: (-len(gpus), _warmest(gpus), _index_order(gpus[0])))
        parts.remove(part)
        chosen += _pick(part, min(needed, len(part)), finer[1:])
    return chosen + sorted(loose, key=_coolest_first)[: count - len(chosen)]


def _choice_order(
    chosen: Sequence[GpuCapacity], free: Sequence[GpuCapacity], all_gpus: Sequence[GpuCapacity]
) -> tuple[object, ...]:
    """Sort key for choices at one level; lowest is best."""
    names = [gpu.uuid for gpu in chosen]
    remaining = [gpu for gpu in free if gpu.uuid not in names]
    return (
        stranded_count(remaining, all_gpus),
        *(_largest_first(remaining, key) for key in (_unit, _switch, _numa)),
        _warmest(chosen),
        [_index_order(gpu) for gpu in sorted(chosen, key=_index_order)],
    )


def _largest_first(
    left: Sequence[GpuCapacity], key: Callable[[GpuCapacity], Hashable | None]
) -> list[int]:
    """Sort key that prefers leaving larger groups free."""
    return [*sorted(-size for size in _sizes(left, key).values()), 0]


def _warmest(gpus: Sequence[GpuCapacity]) -> float:
    """Return the negated smallest thermal margin; unknown counts as zero."""
    return max((-(gpu.margin_celsius or 0.0) for gpu in gpus), default=0.0)


def _coolest_first(gpu: GpuCapacity) -> tuple[float, int, str]:
    return (-(gpu.margin_celsius or 0.0), gpu.index, gpu.uuid)


def _index_order(gpu: GpuCapacity) -> tuple[int, str]:
    return (gpu.index, gpu.uuid)
