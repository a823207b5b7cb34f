"""Keeps a rack's draw over a long period in bounded memory, for capacity reports.

The capacity model replays only samples of a recording, and those could miss an overload. The report
therefore also gets the whole period, at a resolution that falls as the period grows.

A *track* is one series, averaged over fixed *steps* of time. A *window* is a short stretch of the
original samples, which the model replays.
"""

from array import array
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from operator import add
from statistics import fmean
from typing import NamedTuple

from esnode.power.forecast.model import MeterLine
from esnode.power.forecast.sampling import choose_windows

STEPS_MAX = 1 << 16
"""Eleven days of 15 s, or 45 days of one minute."""
_STEP_MS_MIN = 15_000
_CHUNK_STEPS = 256
_WINDOWS_MIN = 48
_WINDOWS_MAX = 192
_GPU_WINDOWS_MAX = 192 * 64


def step_ms_for(least_ms: float) -> int:
    """Return 15 s, doubled until it is about `least_ms`. Such steps nest in each other."""
    step_ms = _STEP_MS_MIN

    # The 2% tolerance avoids a doubling when `least_ms` is only just above a step length.
    while step_ms < 0.98 * least_ms:
        step_ms *= 2
    return step_ms


def window_count_for(gpu_count: int) -> int:
    """Return how many windows to replay. A larger rack varies less, and needs more memory."""
    return min(_WINDOWS_MAX, max(_WINDOWS_MIN, _GPU_WINDOWS_MAX // max(1, gpu_count)))


class Track:
    """One series' mean in each step since the Unix epoch. The step doubles as the series grows."""

    def __init__(self, step_ms: int = _STEP_MS_MIN) -> None:
        self.step_ms = step_ms
        self._chunks: dict[int, array[float]] = {}
        """By chunk number: the sum and the count of each of its steps, interleaved."""

    def __bool__(self) -> bool:
        return bool(self._chunks)

    def add(self, at_ms: int, watts: float, count: float = 1) -> None:
        """Add a positive reading, or the sum of several."""
        number, index = divmod(at_ms // self.step_ms, _CHUNK_STEPS)
        chunk = self._chunks.get(number)
        is_new = chunk is None
        if chunk is None:
            chunk = _zeros(2 * _CHUNK_STEPS)
            self._chunks[number] = chunk
        chunk[2 * index] += watts
        chunk[2 * index + 1] += count

        # Halve the resolution when the track is full.
        if is_new and len(self._chunks) * _CHUNK_STEPS > 1.05 * STEPS_MAX:
            coarser = Track(2 * self.step_ms)
            for step in self._steps(sorted(self._chunks)):
                coarser.add(*step)
            self.step_ms = coarser.step_ms
            self._chunks = coarser._chunks

    def _steps(self, numbers: Iterable[int]) -> Iterator[tuple[int, float, float]]:
        """Yield the start, the sum and the count of each step with readings in these chunks."""
        for number in numbers:
            chunk = self._chunks[number]
            for index, count in enumerate(chunk[1::2]):
                if count:
                    yield (number * _CHUNK_STEPS + index) * self.step_ms, chunk[2 * index], count

    @property
    def period_ms(self) -> tuple[int, int]:
        """The starts of the first and the last step."""
        times = [start_ms for start_ms, _, _ in self._steps((min(self._chunks), max(self._chunks)))]
        return times[0], times[-1]

    def means(self, step_ms: int) -> Iterator[tuple[int, float]]:
        """Yield the number and the mean of each step of this length that has readings."""
        steps = self._steps(sorted(self._chunks))
        if step_ms == self.step_ms:
            yield from ((start_ms // step_ms, total / count) for start_ms, total, count in steps)
            return
        for number, group in groupby(steps, lambda step: step[0] // step_ms):
            _, totals, counts = zip(*group, strict=True)
            yield number, sum(totals) / sum(counts)


def windows_of(tracks: Sequence[Track], gpu_count: int, window_ms: int) -> list[int]:
    """Return the starts of the windows to replay. They depend on the data, not on the query.

    They are quantiles of the rack's draw, so that busy and quiet times each get their true weight.
    """
    count = window_count_for(gpu_count)
    step_ms = max(track.step_ms for track in tracks)
    totals: defaultdict[int, float] = defaultdict(float)
    for track in tracks:
        for number, watts in track.means(step_ms):
            totals[number * step_ms] += watts
    starts = choose_windows(totals, len(totals), window_ms)
    if len(starts) > count:
        inner = sorted(starts[1:-1], key=lambda start_ms: round(totals[start_ms]))
        # Besides the first and the last window, take evenly spaced ranks by draw.
        ranks = (int((index + 0.5) * len(inner) / (count - 2)) for index in range(count - 2))
        starts = [starts[0], starts[-1], *(inner[rank] for rank in ranks)]
    # Give a node with a short record a window of its own. Such windows may exceed `count` by a
    # quarter at most, which bounds the memory of the replay.
    for first, last in sorted(track.period_ms for track in tracks):
        is_covered = any(first - window_ms < start_ms <= last for start_ms in starts)
        if len(starts) < 1.25 * count and not is_covered:
            starts.append(first)
    return sorted(starts)


class NodeTracks(NamedTuple):
    """A node's whole record. Tracks in one list are duplicates or successors of each other."""

    meters: Sequence[Track]
    """The readings of the node's own power meter."""
    parts: Sequence[Sequence[Track]]
    """One list of tracks for each part of the node, such as a GPU.

    Where no meter has a reading, the node's draw is estimated from the sum of the parts.
    """
    line: MeterLine
    """The linear function that converts the sum of `parts` into the draw of the whole node."""
    present_watts: float | None = None
    """Stands in if the node has no record at all."""


class RackDraw(NamedTuple):
    """A rack's draw in each step, which is an estimate where a node has no reading."""

    start_ms: int
    step_ms: int
    watts: Sequence[float]
    """0 where no node has a reading."""
    coverage: Mapping[str, float]
    """The part of the period that each node's readings cover."""
    metered_ratio: float
    """The part of the readings that come from node meters, and not from estimates."""
    highest_watts_max: float | None = None
    """What the highest draw may have been, if the readings omit GPUs or their maxima."""


def rack_draw(nodes: Mapping[str, NodeTracks], interval_ms: int = 0) -> RackDraw | None:
    """Add up the nodes' draw in each time step; None if no node has a record.

    `interval_ms` is a lower bound on the length of a step. In each step, a node counts with its
    meter's reading, or else with the estimate from its parts. While others have readings, a part or
    a node without one counts at its own mean, and a node without any record at its present draw, or
    else as an average node.
    """
    tracks = [
        track
        for node in nodes.values()
        for part in (node.meters, *node.parts)
        for track in filter(None, part)
    ]
    if not tracks:
        return None

    # Choose a common step: no finer than any track, and long enough for about `STEPS_MAX` steps to
    # cover the period.
    times = [time_ms for track in tracks for time_ms in track.period_ms]
    shortest_ms = max(interval_ms, *(track.step_ms for track in tracks))
    step_ms = step_ms_for(max(shortest_ms, (max(times) - min(times)) / STEPS_MAX))
    steps = range(min(times) // step_ms, max(times) // step_ms + 1)
    total = _zeros(len(steps))
    read_steps: set[int] = set()
    coverage = {}
    metered_count = 0
    for name, node in nodes.items():
        draw = _node_draw(node, steps, step_ms)
        total = array("f", map(add, total, _without_gaps(draw.watts), strict=False))
        read_steps.update(index for index, watts in enumerate(draw.watts) if watts)
        coverage[name] = draw.covered_steps / len(steps)
        metered_count += draw.metered_steps
    unrecorded = [node for name, node in nodes.items() if not coverage[name]]
    average_watts = fmean(total) / (len(nodes) - len(unrecorded))
    assumed_watts = sum(node.present_watts or average_watts for node in unrecorded)
    for index, watts in enumerate(total):
        total[index] = watts + assumed_watts if index in read_steps else 0
    metered_ratio = metered_count / len(steps) / sum(coverage.values())
    return RackDraw(steps[0] * step_ms, step_ms, total, coverage, metered_ratio)


class _NodeDraw(NamedTuple):
    watts: Sequence[float]
    """0 where the node has no reading."""
    covered_steps: float
    metered_steps: int


def _node_draw(node: NodeTracks, steps: range, step_ms: int) -> _NodeDraw:
    watts = list(_merged(node.meters, steps, step_ms))
    metered_steps = len(watts) - watts.count(0)
    covered_steps = float(metered_steps)
    parts = [_merged(part, steps, step_ms) for part in node.parts]
    totals = map(sum, zip(*map(_without_gaps, parts), strict=True))
    for index, (parts_watts, *readings) in enumerate(zip(totals, *parts, strict=True)):
        if not watts[index] and any(readings):
            watts[index] = node.line.base_watts + node.line.slope * parts_watts
            # The step counts as covered in proportion to the parts that have a reading.
            covered_steps += 1 - readings.count(0) / len(readings)
    return _NodeDraw(watts, covered_steps, metered_steps)


def _without_gaps(series: Sequence[float]) -> Sequence[float]:
    """Replace each 0, which marks a step without a reading, by the mean of the readings."""
    mean = sum(series) / max(1, len(series) - series.count(0))
    return array("f", [watts or mean for watts in series])


def _merged(tracks: Iterable[Track], steps: range, step_ms: int) -> Sequence[float]:
    """Return the highest mean in each step. A single missing step is jitter, and is filled."""
    watts = _zeros(len(steps))
    for track in tracks:
        for number, mean in track.means(step_ms):
            watts[number - steps.start] = max(mean, watts[number - steps.start])
    for index in range(1, len(watts) - 1):
        if not watts[index] and watts[index + 1]:
            watts[index] = watts[index - 1]
    return watts


def _zeros(count: int) -> array[float]:
    return array("f", [0]) * count
