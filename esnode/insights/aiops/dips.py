"""Compares a GPU's recent samples with its own baseline.

Terms:

- A *symptom* is a measure that has dropped below the baseline by more than its threshold.
"""

from collections.abc import Sequence
from enum import Enum
from statistics import median
from typing import Any

from cluster.base.structs import replace
from esnode.insights.aiops.model import GpuSample
from esnode.model.readings.gpu import HARMFUL_THROTTLE_REASONS

BUSY_RATIO = 0.5
"""The utilization from which a GPU counts as busy."""
IDLE_RATIO = 0.1
UTILIZATION_DROP = 0.2
"""Absolute: 20 percentage points."""
SPEED_DROP = 0.15
"""Relative, for clocks, and for tokens or steps per second."""
DEMAND_DROP = 0.1
"""Relative, for the number of requests at an inference server."""
_MEASURES = (
    "utilization_ratio",
    "clock_hertz",
    "tokens_per_second",
    "requests",
    "draw_watts",
    "limit_watts",
    "steps_per_second",
)
"""The fields of `GpuSample` that `typical` takes the median of."""


class Symptom(Enum):
    """What dropped."""

    UTILIZATION = "utilization"
    CLOCK = "clock"
    TOKENS = "tokens"
    """Throughput, in tokens or steps. An older agent could not load a separate value for steps."""
    LOST = "lost"


def typical(samples: Sequence[GpuSample]) -> GpuSample:
    """Return the last sample, with each measure replaced by its median.

    A measure is None unless more than half of the samples have it.
    """
    medians: dict[str, Any] = {}
    for name in _MEASURES:
        known = [value for sample in samples if (value := getattr(sample, name)) is not None]
        medians[name] = median(known) if 2 * len(known) > len(samples) else None
    return replace(samples[-1], **medians)


def fell(before: float | None, now: float | None, ratio: float) -> bool:
    """Whether both values are known, and the second is lower by more than the ratio."""
    return before is not None and now is not None and now < before * (1 - ratio)


def is_idle(sample: GpuSample) -> bool:
    """Whether the GPU is known to do no work."""
    return sample.utilization_ratio is not None and sample.utilization_ratio < IDLE_RATIO


def is_same_work(before: GpuSample, now: GpuSample) -> bool:
    """Whether one of the earlier workloads or processes is still there, as far as is known."""
    has_same_job = not before.jobs or not set(before.jobs).isdisjoint(now.jobs)
    has_same_process = not before.pids or not before.pids.isdisjoint(now.pids)
    return has_same_job and has_same_process


def symptoms(baseline: GpuSample, sample: GpuSample, scale: float = 1.0) -> set[Symptom]:
    """Return the measures that are below the baseline by `scale` times their threshold."""
    if is_idle(baseline) or baseline.is_lost:
        return set()
    if sample.is_lost:
        return {Symptom.LOST}
    detected = set()
    baseline_utilization = baseline.utilization_ratio
    utilization = sample.utilization_ratio
    if (
        baseline_utilization is not None
        and utilization is not None
        and baseline_utilization >= BUSY_RATIO
    ):
        if baseline_utilization - utilization > UTILIZATION_DROP * scale:
            detected.add(Symptom.UTILIZATION)
        # A lightly loaded GPU lowers its clock by design.
        is_throttled = not HARMFUL_THROTTLE_REASONS.isdisjoint(sample.throttle_reasons or ())
        is_loaded = utilization >= BUSY_RATIO or is_throttled
        if is_loaded and fell(baseline.clock_hertz, sample.clock_hertz, SPEED_DROP * scale):
            detected.add(Symptom.CLOCK)
    if fell(baseline.tokens_per_second, sample.tokens_per_second, SPEED_DROP * scale):
        detected.add(Symptom.TOKENS)
    # `TOKENS` stands for any throughput, including training steps.
    if fell(baseline.steps_per_second, sample.steps_per_second, SPEED_DROP * scale):
        detected.add(Symptom.TOKENS)
    return detected


def sustained(baseline: GpuSample, samples: Sequence[GpuSample]) -> set[Symptom]:
    """Return the symptoms that every sample shows and that fewer requests do not explain."""
    detected = set.intersection(*(symptoms(baseline, sample) for sample in samples))
    if detected and has_less_demand(baseline, typical(samples)):
        detected -= {Symptom.UTILIZATION, Symptom.TOKENS}
    return detected


def has_less_demand(baseline: GpuSample, now: GpuSample) -> bool:
    """Whether an inference server has fewer requests than before."""
    return fell(baseline.requests, now.requests, DEMAND_DROP)


def describe(found: set[Symptom], before: GpuSample, now: GpuSample) -> str:
    """Describe the symptoms with their values."""
    # Each row is the symptom, its name, the `GpuSample` field, a display factor and the unit.
    measures = (
        (Symptom.TOKENS, "throughput", "tokens_per_second", 1, " tokens/s"),
        (Symptom.UTILIZATION, "utilization", "utilization_ratio", 100, "%"),
        (Symptom.CLOCK, "clock", "clock_hertz", 1e-6, " MHz"),
    )
    parts = [
        f"{name} fell from {getattr(before, field) * scale:,.0f} to "
        f"{getattr(now, field) * scale:,.0f}{unit}"
        for symptom, name, field, scale, unit in measures
        if symptom in found and fell(getattr(before, field), getattr(now, field), 0.0)
    ]
    if fell(before.steps_per_second, now.steps_per_second, SPEED_DROP):
        rates = f"{before.steps_per_second:.4g} to {now.steps_per_second:.4g}"
        parts.insert(0, f"speed fell from {rates} steps/s")
    return ", ".join(parts) or "stopped responding"
