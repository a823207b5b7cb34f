"""Published measurements of a GPU's speed under a power limit.

Every estimate uses `DEFAULT`, unless a job declares its `load`. The other measurements show how
much a result depends on that choice.
"""

from cluster.base.structs import dataclass

Points = tuple[tuple[float, float], ...]
"""Points of a speed curve, ascending: (power limit / uncapped draw, speed / uncapped speed)."""

DEFAULT: Points = (
    (0.17, 0.0), (0.384, 0.249), (0.455, 0.509), (0.553, 0.633), (0.652, 0.803), (0.748, 0.912),
    (0.848, 0.967), (0.929, 0.98), (1.0, 1.0),
)  # fmt: skip
"""Binned means of the A40 and V100 training sweeps of Zeus (ML.ENERGY, NSDI 2023)."""

H100_TRAINING: Points = (
    (0.17, 0.05), (0.286, 0.32), (0.429, 0.594), (0.571, 0.821), (0.714, 0.915), (0.857, 0.966),
    (1.0, 1.0),
)  # fmt: skip
"""Llama 3 8B pre-training (Mayr and others, arXiv 2603.16164), from a secondary source."""

H100_CLOCK: Points = (
    (0.17, 0.174), (0.308, 0.317), (0.461, 0.575), (0.611, 0.762), (0.762, 0.879), (0.913, 0.959),
    (1.0, 1.0),
)  # fmt: skip
"""The SM clock in ViT inference (Ujeniya and others, arXiv 2604.11391), from a secondary source."""

LLM_INFERENCE: Points = (
    (0.17, 0.0), (0.266, 0.225), (0.529, 0.781), (0.657, 0.871), (0.785, 0.931), (0.904, 0.976),
    (1.0, 1.0),
)  # fmt: skip
LLM_TRAINING: Points = (
    (0.17, 0.0), (0.258, 0.175), (0.512, 0.626), (0.638, 0.787), (0.762, 0.874), (0.885, 0.935),
    (1.0, 1.0),
)  # fmt: skip
"""This and `LLM_INFERENCE` are from Emerald AI's sweeps of 400 W GPUs (May 2025)."""

MEASURED = {
    "A40 and V100 training": DEFAULT,
    "H100 training": H100_TRAINING,
    "H100 SM clock": H100_CLOCK,
    "LLM inference on 400 W GPUs": LLM_INFERENCE,
    "LLM training on 400 W GPUs": LLM_TRAINING,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Curve:
    """``((p - floor) / (knee - floor)) ** exponent``, with p a fraction of the maximum limit.

    Fitted to published power sweeps.
    """

    floor_ratio: float
    knee_ratio: float
    """Uncapped draw as a fraction of the maximum limit."""
    exponent: float

    def work_ratio(self, power_ratio: float) -> float:
        """Return throughput at this power, relative to uncapped throughput."""
        if power_ratio >= self.knee_ratio:
            return 1.0
        if power_ratio <= self.floor_ratio:
            return 0.0
        above = (power_ratio - self.floor_ratio) / (self.knee_ratio - self.floor_ratio)
        return float(above**self.exponent)


LOAD_CURVES = {
    "compute": Curve(floor_ratio=0.1, knee_ratio=1.0, exponent=0.9),
    "decode": Curve(floor_ratio=0.05, knee_ratio=0.4, exponent=0.4),
}
"""The curve of a capped job with this `load`. A ``mixed`` job has `DEFAULT`."""
