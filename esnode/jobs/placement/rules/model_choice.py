"""Rates the GPU models of a node for one job.

A GPU's *work* is the job's speed on it, as a multiple of an H100's. A `Packing` is one possible
choice of GPUs for the job. A *risky* GPU has a high failure risk score.
"""

import re
from collections.abc import Iterable, Sequence

from esnode.jobs.placement.rules.curves import CURVES
from esnode.jobs.placement.rules.gpu_speed import ModelSpeed, measured_work, rated_work
from esnode.jobs.placement.rules.machine import GpuCapacity
from esnode.jobs.placement.rules.packing import Packing
from esnode.jobs.placement.rules.request import ResourceRequest

SPEED_WEIGHTS = {"low": 0.1, "medium": 0.3, "high": 1.0}
"""Weight of speed against work per watt, by the job's latency class."""


def matches_model(wanted: Iterable[str], model: str) -> bool:
    """Whether a wanted name is part of the model's name, ignoring case and separators."""
    for name in wanted:
        if name.lower() in model.lower():
            return True
        if name != name.strip(" _-"):  # `A10 ` must not match an A100
            continue
        # From the start of a word, so that `a2` does not match "RTX 4000 Ada 20GB".
        parts = re.findall(r"\d+|[^\d\s_-]+", name)
        pattern = r"\b" + r"[\s_-]*".join(map(re.escape, parts))
        if re.search(pattern, model, re.IGNORECASE):
            return True
    return False


def measured_speed(request: ResourceRequest, gpu: GpuCapacity) -> ModelSpeed | None:
    """Return what was measured for the job on this GPU's model."""
    return next((speed for speed in request.speeds if speed.model == gpu.model), None)


def gpu_work(request: ResourceRequest, gpu: GpuCapacity) -> float | None:
    """Return the job's uncapped speed on a GPU, relative to an H100; None if it is unknown."""
    measured = measured_work(request.speeds, gpu.model) if request.speeds else None
    return measured or rated_work(gpu.model, gpu.estimated_peak, request.load)


def speed_source(request: ResourceRequest, gpu: GpuCapacity) -> str:
    """Return the basis of `gpu_work`."""
    if measured_speed(request, gpu):
        return "measured"
    if gpu.estimated_peak:
        return "estimated"
    return "unknown" if gpu_work(request, gpu) is None else "data sheet"


def demand_watts(request: ResourceRequest, gpu: GpuCapacity) -> float | None:
    """Return the job's uncapped draw on a GPU: measured, else declared, else assumed.

    The result is in watts per GPU; None if nothing is known. An unmeasured draw is at most the
    GPU's default limit, if the GPU's maximum limit is known.
    """
    if request.speeds and (speed := measured_speed(request, gpu)):
        return speed.watts / max(1, request.gpu_count)
    watts = gpu.expected_watts if request.expected_watts is None else request.expected_watts
    if gpu.highest_watts is None:
        return watts
    default_watts = gpu.default_watts or gpu.highest_watts
    if watts is None and request.speeds:
        # A light job must not look efficient only where it was measured.
        watts = request.speeds[-1].draw_ratio * default_watts
    if watts is None:
        watts = (request.curve or CURVES[request.load]).knee_ratio * gpu.highest_watts
    return min(watts, default_watts)


def best_model_first(
    request: ResourceRequest, choices: Iterable[Packing], free: Sequence[GpuCapacity]
) -> Iterable[Packing]:
    """Order choices by their model's merit. Risky GPUs and mixed models stay last."""
    models = {gpu.model: gpu for gpu in free}
    if len(models) < 2:
        return choices
    merits = {model: _merit(request, gpu) for model, gpu in models.items()}

    def order(packing: Packing) -> tuple[bool, bool, float]:
        is_risky = any(gpu.is_risky for gpu in packing.gpus)
        return is_risky, packing.level == "mixed", -min(merits[gpu.model] for gpu in packing.gpus)

    return sorted(choices, key=order)


def _merit(request: ResourceRequest, gpu: GpuCapacity) -> float:
    """Return the work per watt, weighted toward speed according to the job's latency class."""
    work = gpu_work(request, gpu)
    watts = demand_watts(request, gpu)
    if not (work and watts):
        return 0.0
    speed_weight = SPEED_WEIGHTS.get(request.latency, SPEED_WEIGHTS["medium"])
    return float(work / watts * work**speed_weight)
