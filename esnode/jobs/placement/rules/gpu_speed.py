"""A GPU's speed for a job: measured for that job, from a data sheet, or estimated.

The scheduler needs these speeds to compare GPU models. *Work* is a speed as a multiple of an
H100's. A `Peak` is a model's arithmetic rate and memory bandwidth, and `PEAKS` lists them for
common models. Any other model is estimated by scaling an A100.
"""

import re
from collections.abc import Sequence
from statistics import geometric_mean
from typing import Annotated

import msgspec

from cluster.base.structs import dataclass
from esnode.jobs.placement.rules.curves import Peak, peak_work
from esnode.model.gpu_models import is_workstation_card
from esnode.model.readings.gpu import GpuReading

_Positive = Annotated[float, msgspec.Meta(ge=1e-9)]

_GENERATIONS = {
    "kepler": -5.0,
    "maxwell": -4.5,
    "pascal": -4.0,  # these three have no tensor cores
    "volta": -1.5,
    "turing": -1.0,
    "ampere": 0.0,
    "ada": 1.0,
    "hopper": 1.0,
    "blackwell": 2.0,
    "rubin": 3.0,
    "architecture": 3.0,  # newer than the NVML binding
    "gfx908": -0.5,
    "gfx90a": 0.0,
    "gfx90": -3.5,
    "gfx94": 1.5,
    "gfx95": 2.0,
    "gfx10": -2.0,
    "gfx11": 0.0,
    "gfx12": 1.0,
}
"""Generations after Ampere, by the start of the architecture's name. The first match applies."""
_A100 = Peak(tensor_teraflops_per_second=312.0, memory_terabytes_per_second=2.04)
_A100_WATTS = 400.0
_WATTS_EXPONENT = 0.75
_ARITHMETIC_PER_GENERATION = 1.9
_HBM_PER_GENERATION = 1.4
_GDDR_PER_GENERATION = 1.15
_GDDR_RATIO = 0.5
"""Of both the arithmetic and the bandwidth of an HBM part with the same power."""
_GEFORCE_RATIO = 0.5
"""GeForce cards accumulate in FP32 at half speed."""
_HBM_HERTZ_MAX = 4.5e9
"""HBM runs below this memory clock, and GDDR usually above it."""
_SLOWER_VARIANT = re.compile(r"pcie|nvl|laptop", re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelSpeed:
    """A job's uncapped speed on one GPU model. Field names are stored and sent to peers."""

    run_key: str
    model: str
    unit: str
    """``steps`` or ``tokens``."""
    per_second: _Positive
    watts: _Positive
    """The draw of all the job's GPUs."""
    draw_ratio: _Positive
    """That draw as a part of their default limits."""
    rated_work: _Positive
    """The speed that the model would be assumed to have, relative to an H100."""


def estimate_peak(gpu: GpuReading) -> Peak | None:
    """Scale an A100 by generation, default power limit and memory type; None without a limit.

    The constants are fitted to `PEAKS`. The result serves only to rank models.
    """
    watts = gpu.power_limit_default_watts or gpu.power_limit_max_watts
    if not watts:
        return None
    architecture = gpu.identity.architecture or ""
    matches = (number for name, number in _GENERATIONS.items() if architecture.startswith(name))
    generation = next(matches, 0.0)
    size = (watts / _A100_WATTS) ** _WATTS_EXPONENT
    memory_growth = _HBM_PER_GENERATION
    if not _has_hbm(gpu):
        size *= _GDDR_RATIO
        memory_growth = _GDDR_PER_GENERATION
    arithmetic = size * _ARITHMETIC_PER_GENERATION**generation
    if "geforce" in gpu.identity.name.lower():
        arithmetic *= _GEFORCE_RATIO
    bandwidth = size * memory_growth**generation
    return Peak(
        tensor_teraflops_per_second=round(_A100.tensor_teraflops_per_second * arithmetic, 3),
        memory_terabytes_per_second=round(_A100.memory_terabytes_per_second * bandwidth, 3),
    )


def _has_hbm(gpu: GpuReading) -> bool:
    if gpu.identity.vendor == "amd":
        return (gpu.identity.architecture or "").startswith("gfx9")
    clock = gpu.clock_memory_max_hertz
    is_slow_clock = clock is not None and clock < _HBM_HERTZ_MAX
    return is_slow_clock and not is_workstation_card(gpu.identity.name)


def unlisted_peak(gpu: GpuReading) -> Peak | None:
    """Return the estimate for a model that `PEAKS` lacks, or lists only with a higher limit."""
    name = gpu.identity.name
    is_listed = peak_work(name, "mixed") is not None and not _SLOWER_VARIANT.search(name)
    return None if is_listed else estimate_peak(gpu)


def rated_work(model: str, estimate: Peak | None, load: str) -> float | None:
    """Return the uncapped speed relative to an H100, for a job that was not measured."""
    return estimate.work(load) if estimate else peak_work(model, load)


def measured_work(speeds: Sequence[ModelSpeed], model: str) -> float | None:
    """Return the uncapped speed relative to an H100; None if it was not measured on this model.

    Steps cannot be compared with a data sheet. So the measured models together keep their mean
    rating, and their measured speeds set the differences between them.
    """
    own = next((speed for speed in speeds if speed.model == model), None)
    if own is None:
        return None
    return own.per_second * geometric_mean(speed.rated_work / speed.per_second for speed in speeds)
