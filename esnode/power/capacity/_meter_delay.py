"""Aligns a short record of the GPUs' draw with a node's meter, which is late and averages.

Readings of the same instant then describe different loads. A line that is fitted to a few minutes
of them understates what the node draws under a job that has just started.
"""

from collections.abc import Iterator, Sequence
from statistics import StatisticsError, correlation, fmean

_DELAY_COUNTS = range(7)
_WINDOW_COUNTS = range(1, 13)
"""In readings, which are usually 5 s apart: a delay of up to 30 s, and a mean of up to a minute."""
_READINGS_MIN = 12
"""With fewer, some delay would match by chance."""


def aligned_with_meter(gpu_watts: Sequence[float], node_watts: Sequence[float]) -> Sequence[float]:
    """Return the GPUs' draw, delayed and averaged so that it best explains the node's readings."""
    if len(gpu_watts) < _READINGS_MIN:
        return gpu_watts

    def agreement(candidate: Sequence[float]) -> float:
        try:
            return correlation(candidate, node_watts)
        except StatisticsError:  # a constant series
            return 0.0

    return max(_candidates(gpu_watts), key=agreement)


def _candidates(watts: Sequence[float]) -> Iterator[list[float]]:
    """Yield what each kind of meter would show, beginning with an ideal one.

    The draw before the record is taken to be its first reading.
    """
    for window in _WINDOW_COUNTS:
        padded = [watts[0]] * (window - 1) + list(watts)
        means = [fmean(padded[start : start + window]) for start in range(len(watts))]
        for delay in _DELAY_COUNTS:
            yield means[:1] * delay + means[: len(means) - delay]
