"""GPU throughput by power, workload type and model, relative to an uncapped H100.

A *curve* maps a power limit, as a fraction `p` of the GPU's maximum limit, to a fraction of the
uncapped throughput. Its *knee* is the draw without a cap, and its *floor* is the limit at which
throughput would reach zero. *Work* is throughput, and `load` is the workload type: ``compute``,
``mixed`` or ``decode``.
"""

import re
from functools import lru_cache

from cluster.base.structs import dataclass
from esnode.model.interpolation import interpolate
from esnode.model.speed_curves import DEFAULT, LOAD_CURVES, Curve
from esnode.power.forecast.demand import BUSY_RATIO


@dataclass(frozen=True, slots=True, kw_only=True)
class TrainingCurve:
    """``1 - ((saturation - p) / (saturation - floor)) ** exponent``, scaled to 1 at p = 1.

    Source: fitted to the A40 and V100 sweeps of Zeus (ML.ENERGY, NSDI 2023).
    """

    knee_ratio: float = 1.0
    """Uncapped draw as a fraction of the maximum limit."""
    saturation_ratio: float = 1.0
    """Limits above this cost no speed."""
    floor_ratio: float = 0.25
    exponent: float = 4.0

    def work_ratio(self, power_ratio: float) -> float:
        """Return throughput at this limit, relative to uncapped throughput."""
        return min(1.0, self._unscaled(power_ratio) / self._unscaled(1.0))

    def _unscaled(self, power_ratio: float) -> float:
        if power_ratio >= self.saturation_ratio:
            return 1.0
        if power_ratio <= self.floor_ratio:
            return 0.0
        below = (self.saturation_ratio - power_ratio) / (self.saturation_ratio - self.floor_ratio)
        return 1.0 - float(below**self.exponent)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplayCurve:
    """The curve of `power capacity` and the demand replay, and of a ``mixed`` job."""

    knee_ratio: float
    """Uncapped draw as a fraction of the maximum limit."""

    def work_ratio(self, power_ratio: float) -> float:
        """Return throughput at this limit, relative to uncapped throughput."""
        return interpolate(DEFAULT, power_ratio / self.knee_ratio)


def replay_curve(draw_ratio: float | None) -> ReplayCurve:
    """Return the curve of work with this uncapped draw; if it is unknown, that of a busy GPU."""
    return ReplayCurve(knee_ratio=min(1.0, draw_ratio or BUSY_RATIO))


@dataclass(frozen=True, slots=True, kw_only=True)
class MeasuredCurve:
    """One job's throughput at the limits at which it has run."""

    knee_ratio: float
    """Uncapped draw as a fraction of the maximum limit."""
    points: tuple[tuple[float, float], ...]
    """(fraction of the maximum limit, relative throughput), ascending."""

    def work_ratio(self, power_ratio: float) -> float:
        """Interpolate. Below the measured range, follow the shape of the default curve."""
        lowest, speed = self.points[0]
        if power_ratio >= lowest:
            return interpolate(self.points, power_ratio)
        default = replay_curve(self.knee_ratio)
        return speed * default.work_ratio(power_ratio) / (default.work_ratio(lowest) or 1.0)


PowerCurve = Curve | TrainingCurve | ReplayCurve | MeasuredCurve

PEAK_TO_MEAN_DRAW = 1.4
"""A limit clips a job's peaks, so it costs speed well above the mean draw. Fitted as above."""

CURVES: dict[str, PowerCurve] = {
    "compute": LOAD_CURVES["compute"],
    "mixed": TrainingCurve(),
    "decode": LOAD_CURVES["decode"],
}


def default_curve(load: str, draw_ratio: float | None = None) -> PowerCurve:
    """Return a workload type's fitted curve. It knows no GPU model, unlike `job_curve`."""
    if load != "mixed" or draw_ratio is None:
        return CURVES[load]
    draw_ratio = min(1.0, draw_ratio)
    return TrainingCurve(knee_ratio=draw_ratio, saturation_ratio=PEAK_TO_MEAN_DRAW * draw_ratio)


@dataclass(frozen=True, slots=True, kw_only=True)
class Peak:
    """A GPU model's data sheet performance."""

    tensor_teraflops_per_second: float
    """Dense BF16."""
    memory_terabytes_per_second: float

    def work(self, load: str) -> float:
        """Return uncapped throughput relative to an H100.

        Compute scales with FLOPS, decode with memory bandwidth, and mixed (by assumption) with
        their geometric mean.
        """
        arithmetic = self.tensor_teraflops_per_second / REFERENCE.tensor_teraflops_per_second
        bandwidth = self.memory_terabytes_per_second / REFERENCE.memory_terabytes_per_second
        if load == "compute":
            return arithmetic
        return bandwidth if load == "decode" else float((arithmetic * bandwidth) ** 0.5)


PEAKS = {
    "b300": Peak(tensor_teraflops_per_second=2250.0, memory_terabytes_per_second=8.0),
    "b200": Peak(tensor_teraflops_per_second=2250.0, memory_terabytes_per_second=8.0),
    "h200": Peak(tensor_teraflops_per_second=989.0, memory_terabytes_per_second=4.8),
    "h100": Peak(tensor_teraflops_per_second=989.0, memory_terabytes_per_second=3.35),
    "a100": Peak(tensor_teraflops_per_second=312.0, memory_terabytes_per_second=2.04),
    "l40s": Peak(tensor_teraflops_per_second=362.0, memory_terabytes_per_second=0.864),
    "rtx 5090": Peak(tensor_teraflops_per_second=209.5, memory_terabytes_per_second=1.792),
    "rtx 4090": Peak(tensor_teraflops_per_second=165.2, memory_terabytes_per_second=1.008),
    "rtx 3090": Peak(tensor_teraflops_per_second=71.0, memory_terabytes_per_second=0.936),
}
"""Used only to rank models. The first key contained in the model name applies.

Source: NVIDIA data sheets for the SXM parts (half the sparse figure; 80 GB H100) and the L40S.
The GeForce figures are as commonly listed, with FP32 accumulation.
"""

REFERENCE = PEAKS["h100"]


@lru_cache(maxsize=256)
def peak_work(model: str, load: str) -> float | None:
    """Return uncapped throughput relative to an H100; None for an unknown model."""
    for key, peak in PEAKS.items():
        if re.search(f"{key}(?![0-9])", model.lower()):  # an RTX A1000 is no A100
            return peak.work(load)
    return None
