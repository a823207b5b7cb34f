"""Reduces a long history to a few hundred steps without averaging, which would hide bursts."""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import TypeVar

from esnode.power.capacity.demand import GpuSample

T = TypeVar("T")
Recording = dict[str, dict[int, GpuSample]]
"""One node's samples, by GPU and Unix milliseconds."""

WINDOW_MS = 120_000
_WINDOWS_MAX = 32
_STEPS_MAX = 600
_MATCH_MS = 60_000
"""Power is read at least this often."""


def spread(values: Sequence[T], count: int) -> list[T]:
    """Return at most `count` evenly spaced values, including the first and the last."""
    if len(values) <= count:
        return list(values)
    return [values[at * (len(values) - 1) // (count - 1)] for at in range(count)]


def choose_windows(recorded_ms: Iterable[int]) -> list[int]:
    """Return the starts of disjoint windows that are spread over the recorded times."""
    starts: list[int] = []
    for at in sorted(recorded_ms):
        if not starts or at >= starts[-1] + WINDOW_MS:
            starts.append(at)
    return spread(starts, _WINDOWS_MAX)


def align(recordings: Sequence[Recording]) -> list[dict[str, list[GpuSample]]]:
    """Resample all GPUs at the same instants. GPUs without samples are left out.

    A gap is filled with the GPU's samples from other times, so that it does not count as idle.
    """
    times = {at for node in recordings for samples in node.values() for at in samples}
    instants = spread(sorted(times), _STEPS_MAX)
    return [
        {gpu: _resample(samples, instants) for gpu, samples in node.items() if samples}
        for node in recordings
    ]


def _resample(samples: dict[int, GpuSample], instants: Sequence[int]) -> list[GpuSample]:
    times, found = sorted(samples), []
    for step, instant in enumerate(instants):
        after = bisect_left(times, instant)
        nearest = min(times[max(0, after - 1) : after + 1], key=lambda at: abs(at - instant))
        if abs(nearest - instant) > _MATCH_MS:
            nearest = times[step * len(times) // len(instants)]
        found.append(samples[nearest])
    return found
