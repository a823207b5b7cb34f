"""Reduces a long history to a few hundred steps without averaging, which would hide bursts.

The capacity model cannot replay weeks of GPU samples. This module chooses short *windows* of the
recording, and then the *instants* within them at which every GPU is sampled.
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence

from esnode.power.forecast.demand import GpuSample

Recording = dict[str, dict[int, GpuSample]]
"""One node's samples, by GPU and Unix milliseconds."""

WINDOW_MS = 120_000
_WINDOWS_MAX = 32
STEP_MS_MIN = 4500
_GOLDEN_RATIO = 0.6180339887
_MATCH_MS = 60_000
"""Power is read at least this often."""


def spread[T](values: Sequence[T], count: int) -> list[T]:
    """Return at most `count` evenly spaced values, including the first and the last."""
    if len(values) <= count:
        return list(values)
    return [values[index * (len(values) - 1) // (count - 1)] for index in range(count)]


def window_ms_for(interval_ms: int) -> int:
    """Return a window length that holds several samples."""
    return max(WINDOW_MS, 4 * interval_ms)


def choose_windows(
    recorded_ms: Iterable[int], count: int = _WINDOWS_MAX, window_ms: int = WINDOW_MS
) -> list[int]:
    """Return the starts of disjoint windows that are spread over the recorded times.

    Their spacing is irregular, so that they cannot all fall on the same hour of the day.
    """
    starts = _spaced(recorded_ms, window_ms)
    if len(starts) <= count:
        return starts
    stride = (len(starts) - 1) / (count - 1)
    # Multiples of the golden ratio shift each window by an offset that never repeats.
    inner = (
        round(stride * (index + index * _GOLDEN_RATIO % 1 - 0.5)) for index in range(1, count - 1)
    )
    return [starts[index] for index in sorted({0, *inner, len(starts) - 1})]


def choose_instants(
    recordings: Iterable[Mapping[str, Iterable[int]]], interval_ms: int = 0
) -> list[int]:
    """Return recorded times, about 5 s or one recording interval apart at the closest."""
    times = (at_ms for node in recordings for gpu in node.values() for at_ms in gpu)
    return _spaced(times, max(STEP_MS_MIN, interval_ms * 19 // 20))


def _spaced(times: Iterable[int], gap: int) -> list[int]:
    """Return the earliest times that are at least `gap` apart."""
    selected: list[int] = []
    for time in sorted(set(times)):
        if not selected or time >= selected[-1] + gap:
            selected.append(time)
    return selected


def resample(
    samples: dict[int, GpuSample], instants: Sequence[int], interval_ms: int = 0
) -> list[GpuSample]:
    """Return the nearest sample at each instant.

    A gap is filled with samples from other times, so that it does not count as idle.
    """
    times = sorted(samples)
    resampled = []
    for step, instant in enumerate(instants):
        at_ms = nearest(times, instant)
        if abs(at_ms - instant) > max(_MATCH_MS, interval_ms):
            at_ms = times[step * len(times) // len(instants)]
        resampled.append(samples[at_ms])
    return resampled


def nearest(times: Sequence[int], instant: int) -> int:
    """Return the closest of the ascending times."""
    after = bisect_left(times, instant)
    if after == len(times) or (after and instant - times[after - 1] <= times[after] - instant):
        return times[after - 1]
    return times[after]
