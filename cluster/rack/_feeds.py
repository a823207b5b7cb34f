"""Decides from meter readings, without I/O, whether every feed of a power domain works."""

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from math import inf
from statistics import median
from typing import NamedTuple

from cluster.rack.meter import MeterReport

FALLBACK_ID = "fallback"
"""The ID under which a fallback in force appears as a limit."""
BREAKER_RATIO = 1.25
"""A breaker's full rating, over its continuous one."""
INTERVAL_SECONDS_MAX = 2.0
HOLD_SECONDS = 30.0
"""After a failure, every feed must work for this long."""
START_SECONDS = 10.0
"""A starting agent may lack readings for this long without that counting as a failure."""
_INTERVALS_MAX = 3
_GOSSIP_SECONDS = 3.0
"""A reading waits for its reader's tick, for gossip, and for the receiver's tick."""
_WEAK_RATIO = 0.25
_DEAD_RATIO = 0.05
"""Of a feed's equal part of the load."""
_SKEW_SECONDS = 5.0
"""Two meters may show a change of the load this far apart."""
_STUCK_SECONDS = 10.0
_MOVED_RATIO = 0.15
_MOVED_WATTS = 200.0
_SHARE_SAMPLES = 11
_REFRESH_SECONDS_MAX = 35.0
"""A value that lasts longer shows a steady load, not a slow meter."""
_REFRESH_SLACK_RATIO = 1.25


class FeedReading(NamedTuple):
    """The newest reading of a meter, from any of its readers."""

    watts: float | None
    """None unless the reading is fresh."""
    age_seconds: float
    interval_seconds: float | None
    """None if only agents before 0.5.0 read the meter."""
    reader_count: int


def evidence_seconds(interval_seconds: float | None) -> float:
    """Return how long a reading proves that its feed works."""
    return _INTERVALS_MAX * min(interval_seconds or 1.0, INTERVAL_SECONDS_MAX) + _GOSSIP_SECONDS


def newest_readings(reports: Iterable[tuple[MeterReport, float]]) -> dict[str, FeedReading]:
    """Merge reports, each with the seconds since it was sent, by meter."""
    by_id: dict[str, list[tuple[MeterReport, float]]] = defaultdict(list)
    for report, seconds in reports:
        by_id[report.id].append((report, report.age_seconds + seconds))
    readings = {}
    for name, several in by_id.items():
        fresh = (
            (age, one.watts)
            for one, age in several
            if one.watts is not None and age <= evidence_seconds(one.interval_seconds)
        )
        age, watts = min(fresh, default=(inf, None))
        interval = max(filter(None, (one.interval_seconds for one, _ in several)), default=None)
        readings[name] = FeedReading(watts, age, interval, len(several))
    return readings


def feed_problem(watts: Mapping[str, float | None], ratio: float = _WEAK_RATIO) -> str:
    """Name the feeds without a reading, or with less than a ratio of their equal part."""
    if silent := [name for name, value in watts.items() if value is None]:
        return f"no fresh reading of feed {', '.join(silent)}"
    least = ratio * sum(filter(None, watts.values())) / len(watts)
    if weak := [name for name, value in watts.items() if (value or 0.0) <= least]:
        return f"feed {', '.join(weak)} carries almost no load (lost, or supplies in hot standby)"
    return ""


class RefreshPeriod:
    """Learns how often a meter renews its value. Polling more often only repeats that value."""

    def __init__(self) -> None:
        self._changed_seconds = -inf
        self._shortest_seconds = inf

    def note_change(self, now: float) -> None:
        """Record that the value differs from the previous one."""
        self._shortest_seconds = min(self._shortest_seconds, now - self._changed_seconds)
        self._changed_seconds = now

    @property
    def seconds(self) -> float:
        """How long a working meter may repeat an outdated value; 0 until that is known."""
        if self._shortest_seconds > _REFRESH_SECONDS_MAX:
            return 0.0
        return _REFRESH_SLACK_RATIO * self._shortest_seconds


class _StuckCheck:
    """Finds a meter whose value stays exactly the same while the other feeds' load moves."""

    def __init__(self) -> None:
        self._watts: float | None = None
        self._ratios: deque[float] = deque(maxlen=_SHARE_SAMPLES)
        self._expected_watts = (0.0, 0.0)
        """Of the other feeds: when this value last changed, and by their usual ratio to it."""
        self._agreed_seconds = 0.0
        self._is_stuck = False
        self._refresh = RefreshPeriod()

    def update(self, watts: float, others_watts: float, now: float, *, is_settling: bool) -> bool:
        self._ratios.append(others_watts / watts)
        if self._watts not in (None, watts):
            self._refresh.note_change(now)
        if watts != self._watts or is_settling:
            self._is_stuck &= watts == self._watts
            self._watts = watts
            self._expected_watts = others_watts, watts * median(self._ratios)
        if any(
            abs(others_watts - one) <= max(_MOVED_WATTS, _MOVED_RATIO * one)
            for one in self._expected_watts
        ):
            self._agreed_seconds = now
        self._is_stuck |= now - self._agreed_seconds >= max(_STUCK_SECONDS, self._refresh.seconds)
        return self._is_stuck


class FeedWatch:
    """Follows one domain's feeds. Call `update` every second."""

    def __init__(self, feeds: Sequence[str]) -> None:
        self._checks = {name: _StuckCheck() for name in feeds}
        self._first_seconds = inf
        self._balanced_seconds = self._unbalanced_seconds = self._failed_seconds = -inf
        self._failure = ""
        self.is_starting = True
        """No complete set of readings has arrived yet, and none is overdue."""
        self.proven_seconds: float | None = None
        """The time of the last readings that showed every feed working."""

    def update(
        self, readings: Mapping[str, FeedReading], now: float, *, is_frozen: bool = False
    ) -> str:
        """Return why the fallback applies; empty if it is lifted.

        `is_frozen` says that the meters' total does not follow the nodes' draw.
        """
        watts = {name: readings[name].watts if name in readings else None for name in self._checks}
        self._first_seconds = min(self._first_seconds, now)
        self.is_starting &= None in watts.values() and now - self._first_seconds < START_SECONDS
        problem = feed_problem(watts)
        if self.is_starting:
            return problem
        if problem:
            self._unbalanced_seconds = now
            if now - self._balanced_seconds < _SKEW_SECONDS:
                problem = feed_problem(watts, _DEAD_RATIO)
        elif stuck := self._stuck(watts, now) or (list(watts) if is_frozen else []):
            problem = f"the meter of feed {', '.join(stuck)} is stuck"
        else:
            self._balanced_seconds = now
            self.proven_seconds = now - max(readings[name].age_seconds for name in watts)
        if problem:
            self._failed_seconds = now
            self._failure = problem
        elif now - self._failed_seconds <= HOLD_SECONDS:
            return f"waiting for {HOLD_SECONDS:.0f} s of good readings after: {self._failure}"
        return problem

    def _stuck(self, watts: Mapping[str, float | None], now: float) -> list[str]:
        total = sum(filter(None, watts.values()))
        is_settling = now - max(self._unbalanced_seconds, self._first_seconds) < _SKEW_SECONDS
        return [
            name
            for name, value in watts.items()
            if value
            and self._checks[name].update(value, total - value, now, is_settling=is_settling)
        ]
