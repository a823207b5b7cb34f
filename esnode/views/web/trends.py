"""The points of charts: a node's stored history, or else what open pages have seen."""

from collections import deque
from collections.abc import Hashable, Iterable, Iterator, Sequence, Set
from itertools import pairwise
from typing import NamedTuple

from esnode.base.clock import unix_seconds
from esnode.base.text import duration
from esnode.model.documents.history import HistoryDocument, HistorySeries
from esnode.views.web.scene import Scene

Point = tuple[float, float | None]
"""A Unix time and a value. None is a gap."""

_MINUTE_MS = 60_000
_SERIES_MAX = 128
_POINTS_MAX = 300
_GAP_SECONDS = 60.0
"""A longer time between two samples means that no page was open."""
_FINE_STEP_SECONDS_MAX = 120.0
_GAP_STEPS = 2.5
"""Stored points that are more than this many steps apart have a gap between them."""


class Stored(NamedTuple):
    """A series of the local history, averaged over steps."""

    points: Sequence[Point] = ()
    step_seconds: float = 0.0

    @property
    def times(self) -> set[float]:
        """The times of the points. The series of one document share their steps."""
        return {at for at, _ in self.points}

    def covers(self, coarser: Stored) -> bool:
        """Whether this series has no gap, and begins as early as a coarser one."""
        times = sorted(self.times)
        if coarser.points and (not times or times[0] > min(coarser.times) + coarser.step_seconds):
            return False
        return all(later - earlier <= _GAP_SECONDS for earlier, later in pairwise(times))

    def with_gaps_at(self, times: Set[float]) -> Stored:
        """Return the series with a gap at each of these times, in place of any value."""
        values = dict(self.points) | dict.fromkeys(times)
        return self._replace(points=sorted(values.items()))


_NOT_STORED = Stored()


class Trends:
    """Remembers the latest values of the series that pages have shown."""

    def __init__(self) -> None:
        self._series: dict[Hashable, deque[Point]] = {}

    def points(
        self, key: Hashable, value: float | None, stored: Stored = _NOT_STORED
    ) -> list[Point]:
        """Note the present value. Return the stored points, and then the newer samples."""
        now = unix_seconds()
        # Removing and inserting the series again keeps the dictionary in order of last use.
        samples = self._series.pop(key, None) or deque(maxlen=_POINTS_MAX)
        self._series[key] = samples
        if len(self._series) > _SERIES_MAX:
            del self._series[next(iter(self._series))]
        if samples:
            last_time, _ = samples[-1]
            if now < last_time:  # the clock was set back
                samples.clear()
        samples.append((now, value))
        if not stored.points:
            return list(_with_gaps(samples, _GAP_SECONDS))
        gap_seconds = max(_GAP_SECONDS, _GAP_STEPS * stored.step_seconds)
        stored_until, _ = stored.points[-1]
        newer = [sample for sample in samples if sample[0] > stored_until + stored.step_seconds]
        if stored.step_seconds > _FINE_STEP_SECONDS_MAX:
            newer = []  # they would all fall into one pixel
        return list(_with_gaps([*stored.points, *(newer or [samples[-1]])], gap_seconds))


def stored_series(history: HistoryDocument | None, *names: str, **labels: str) -> Stored:
    """Return the points of the series with these labels and any of these names, in time order."""
    if history is None:
        return _NOT_STORED
    points = sorted(
        (at_ms / 1000, value)
        for series in history.get("series", ())
        if series["name"] in names and labels.items() <= series["labels"].items()
        for at_ms, value in series["points"]
    )
    return Stored(points, (history.get("step_ms") or 0) / 1000)


def merged_history(histories: Sequence[HistoryDocument | None]) -> HistoryDocument | None:
    """Fill the gaps in one node's history of a rack from the histories of the following nodes."""
    recorded = [history for history in histories if history and history.get("series")]
    if not recorded:
        return next(iter(histories), None)
    step_ms = max(history["step_ms"] or 0 for history in recorded)
    covered_ms: set[int] = set()
    merged: list[HistorySeries] = []
    for history in recorded:
        times = {at_ms for series in history["series"] for at_ms, _ in series["points"]}
        new = {
            at_ms for at_ms in times if all(abs(at_ms - known) >= step_ms for known in covered_ms)
        }
        covered_ms |= new
        merged += (
            {**series, "points": [point for point in series["points"] if point[0] in new]}
            for series in history["series"]
        )
    return {**recorded[0], "step_ms": step_ms, "series": merged}


def from_their_start(minutes: HistoryDocument) -> HistoryDocument:
    """Date each minute by its start, because a step chart holds a value after its point."""
    return {
        **minutes,
        "series": [
            {**series, "points": [(at_ms - _MINUTE_MS, value) for at_ms, value in series["points"]]}
            for series in minutes.get("series", ())
        ],
    }


def split_estimates(
    points: Sequence[Point], estimated: Stored, *, is_estimated_now: bool
) -> tuple[list[Point], list[Point]]:
    """Return a line's measured and its estimated parts.

    `estimated` has a point at each stored estimate, and `is_estimated_now` covers the time since.
    A change between the two is drawn as estimated, so that the line has no gap there.
    """
    times = estimated.times
    if is_estimated_now:
        recent = unix_seconds() - max(_GAP_SECONDS, estimated.step_seconds)
        times |= {at for at, _ in points if at >= recent}
    flags = [at in times for at, _ in points]
    measured = [(at, None if at in times else value) for at, value in points]
    estimates = [
        (at, value if any(flags[max(0, position - 1) : position + 2]) else None)
        for position, (at, value) in enumerate(points)
    ]
    return measured, estimates


def recent_value(stored: Stored) -> float | None:
    """Return the last stored value, unless recording has stopped since."""
    if not stored.points:
        return None
    at, value = stored.points[-1]
    return value if unix_seconds() - at <= _GAP_SECONDS + _GAP_STEPS * stored.step_seconds else None


def _with_gaps(points: Iterable[Point], gap_seconds: float) -> Iterator[Point]:
    """Interrupt the line where nothing was recorded, because joining it would invent readings.

    A gap begins at the last reading, because a bound's line holds its value until the next point.
    """
    previous = None
    for at, value in points:
        if previous is not None and (value is None or at - previous > gap_seconds):
            yield previous, None
        yield at, value
        previous = at


def source_note(scene: Scene, history: HistoryDocument | None, figure: str = "Means") -> str:
    """Say where a chart's points come from, or why none is stored."""
    if history is None or not history.get("series"):
        answer = scene.answers.get("minutes")
        error = answer and (answer.error or answer.document.get("recording_error"))
        reason = f" {error[:1].upper()}{error[1:]}." if error else ""
        return f"Read while this page was open.{reason}"
    return f"{figure} of each {duration((history['step_ms'] or 0) / 1000)}."
