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
_STEP_MS_MIN = 4500
_MATCH_MS = 60_000
"""Power is read at least this often."""


def spread(values: Sequence[T], count: int) -> list[T]:
    """Return at most `count` evenly spaced values, including the first and the last."""
    if len(values) <= count:
        return list(values)
    return [values[at * (len(values) - 1) // (count - 1)] for at in range(count)]


def choose_windows(recorded_ms: Iterable[int]) -> list[int]:
    """Return the starts of disjoint windows that are spread over the recorded times."""
    return spread(_spaced(recorded_ms, WINDOW_MS), _WINDOWS_MAX)


def choose_instants(recordings: Iterable[Recording]) -> list[int]:
    """Return recorded times, about 5 s apart at the closest."""
    return _spaced((at for node in recordings for gpu in node.values() for at in gpu), _STEP_MS_MIN)


def _spaced(times: Iterable[int], gap: int) -> list[int]:
    selected: list[int] = []
    for at in sorted(set(times)):
        if not selected or at >= selected[-1] + gap:
            selected.append(at)
    return selected


def resample(samples: dict[int, GpuSample], instants: Sequence[int]) -> list[GpuSample]:
    """Return the nearest sample at each instant.

    A gap is filled with samples from other times, so that it does not count as idle.
    """
    times, resampled = sorted(samples), []
    for step, instant in enumerate(instants):
        after = bisect_left(times, instant)
        nearest = min(times[max(0, after - 1) : after + 1], key=lambda at: abs(at - instant))
        if abs(nearest - instant) > _MATCH_MS:
            nearest = times[step * len(times) // len(instants)]
        resampled.append(samples[nearest])
    return resampled
