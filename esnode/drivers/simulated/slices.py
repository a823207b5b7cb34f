"""MIG profiles of simulated GPUs.

Source: NVIDIA's MIG user guide (seven compute slices, eight memory slices).

MIG (Multi-Instance GPU) divides a GPU into instances. A *profile* such as ``3g.40gb`` gives an
instance's number of compute slices and its memory.
"""

import hashlib

from cluster.base.structs import dataclass
from esnode.drivers.simulated.machine import ChangeRefused, Gpu
from esnode.drivers.simulated.parts import PARTS, GpuModel

MEMORY_SLICES = 8
COMPUTE_SLICES = 7

_MEMORY_OF_COMPUTE = {1: 1, 2: 2, 3: 4, 4: 4, 7: 8}
"""Memory slices by number of compute slices."""

_MULTIPROCESSORS = {1: 16, 2: 32, 3: 60, 4: 64, 7: 132}
"""Of an H100's 132 (driver 590.48.01 capture); other parts in proportion."""

_GIBIBYTE = 1 << 30


@dataclass(frozen=True, slots=True, kw_only=True)
class Slice:
    """One MIG instance."""

    gpu_instance: int
    uuid: str
    profile: str
    first: int
    """Index of the first memory slice."""
    memory_slices: int
    multiprocessor_count: int

    @property
    def memory_ratio(self) -> float:
        """The instance's share of the GPU's memory."""
        return self.memory_slices / MEMORY_SLICES


def profiles(part: GpuModel) -> dict[str, int]:
    """Map a model's MIG profiles to their compute slice counts."""
    if not part.is_mig_supported:
        return {}
    gigabytes = -(-part.memory_total_bytes // _GIBIBYTE)
    return {
        f"{compute}g.{int(gigabytes * memory / MEMORY_SLICES + 0.5)}gb": compute
        for compute, memory in _MEMORY_OF_COMPUTE.items()
    }


def check_split(gpu: Gpu, wanted: tuple[str, ...]) -> None:
    """Raise `ChangeRefused` if the device would reject this MIG configuration."""
    if wanted == gpu.mig_profiles:
        return
    model = PARTS[gpu.part]
    available = profiles(model)
    if not available:
        raise ChangeRefused(f"GPU {gpu.index} ({model.name}) cannot be split into MIG instances")
    if gpu.load.ratio > 0:
        raise ChangeRefused(f"GPU {gpu.index} is busy: remove its load first")
    for profile in wanted:
        if profile not in available:
            raise ChangeRefused(
                f"GPU {gpu.index} has no MIG profile {profile!r} (profiles: {', '.join(available)})"
            )
    compute = sum(available[profile] for profile in wanted)
    memory = sum(_MEMORY_OF_COMPUTE[available[profile]] for profile in wanted)
    if compute > COMPUTE_SLICES or memory > MEMORY_SLICES:
        raise ChangeRefused(
            f"{' '.join(wanted)} takes {compute} of {COMPUTE_SLICES} compute slices and {memory} "
            f"of {MEMORY_SLICES} memory slices"
        )


def slices_of(gpu: Gpu) -> tuple[Slice, ...]:
    """Return a GPU's MIG instances in placement order."""
    model = PARTS[gpu.part]
    available = profiles(model)
    slices: list[Slice] = []
    first = 0
    for number, profile in enumerate(gpu.mig_profiles, start=1):
        compute = available[profile]
        memory = _MEMORY_OF_COMPUTE[compute]
        digits = hashlib.sha256(f"{gpu.uuid}/{number}/{profile}".encode()).hexdigest()
        parts = (digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:32])
        slices.append(
            Slice(
                gpu_instance=number,
                uuid="MIG-" + "-".join(parts),
                profile=profile,
                first=first,
                memory_slices=memory,
                multiprocessor_count=_MULTIPROCESSORS[compute] * model.multiprocessors // 132,
            )
        )
        first += memory
    return tuple(slices)
