"""Decides from meter readings, without I/O, whether every feed of a power domain works.

A domain with redundant feeds may have a budget above what one feed can carry. Its *fallback* is the
lower limit that is safe with a feed lost.

Invariant: the fallback applies unless recent readings show every feed carrying load. A missing
reading, a feed with almost no load and a stuck meter all count as a lost feed.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from math import inf
from statistics import median
from typing import NamedTuple

from cluster.power.meter import MeterReport

FALLBACK_ID = "fallback"
"""The ID under which a fallback in force appears as a limit."""
BREAKER_RATIO = 1.25
"""A breaker's full rating, over its continuous one."""
INTERVAL_SECONDS_MAX = 2.0
"""A meter that is polled more slowly gets no longer to deliver its next reading."""
HOLD_SECONDS = 30.0
"""After a failure, every feed must work for this long."""
START_SECONDS = 10.0
"""A starting agent may lack readings for this long without that counting as a failure."""
_INTERVALS_MAX = 3
"""Polling intervals for which a reading stays fresh."""
_GOSSIP_SECONDS = 3.0
"""A reading waits for its reader's tick, for gossip, and for the receiver's tick."""
_WEAK_RATIO = 0.25
"""A feed below this ratio of its equal part of the load counts as lost."""
_NEEDED_SHARE = 1 - 1 / BREAKER_RATIO
"""With less of the load on one feed, a budget of the full rating takes the others beyond their
continuous rating."""
_LOADED_RATIO = 0.5
"""That share is checked above this part of the fallback, which a busy domain always exceeds."""
_DEAD_RATIO = 0.05
"""The same threshold for the first `_SKEW_SECONDS` of an imbalance."""
_SKEW_SECONDS = 5.0
"""Two meters may show a change of the load this far apart."""
_STUCK_SECONDS = 10.0
"""A meter is stuck if its value stays the same this long after the other feeds' load has moved."""
_MOVED_RATIO = 0.15
_MOVED_WATTS = 200.0
"""The other feeds' load has moved if it changed by more than both this and `_MOVED_RATIO`."""
_SHARE_SAMPLES = 11
"""Readings from which the usual ratio between the feeds is learned."""
_REFRESH_SECONDS_MAX = 35.0
"""A value that lasts longer shows a steady load, not a slow meter."""
_REFRESH_SLACK_RATIO = 1.25


class FeedReading(NamedTuple):
    """The newest reading of a meter, from any of its readers."""

    watts: float | None
    """None unless the reading is fresh."""
    age_seconds: float
    interval_seconds: float | None
    """None if no reader reports it."""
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
    for meter_id, aged_reports in by_id.items():
        fresh = (
            (age, report.watts)
            for report, age in aged_reports
            if report.watts is not None and age <= evidence_seconds(report.interval_seconds)
        )
        age, watts = min(fresh, default=(inf, None))
        intervals = filter(None, (report.interval_seconds for report, _ in aged_reports))
        readings[meter_id] = FeedReading(
            watts=watts,
            age_seconds=age,
            interval_seconds=max(intervals, default=None),
            reader_count=len(aged_reports),
        )
    return readings


def feed_problem(watts: Mapping[str, float | None], ratio: float = _WEAK_RATIO) -> str:
    """Name the feeds without a reading, or with less than a ratio of their equal part."""
    if silent := [name for name, value in watts.items() if value is None]:
        return f"no fresh reading of feed {', '.join(silent)}"
    threshold_watts = ratio * sum(filter(None, watts.values())) / len(watts)
    if weak := [name for name, value in watts.items() if (value or 0.0) <= threshold_watts]:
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
        """The other feeds' load if nothing has moved, by two estimates: their load when this value
        last changed, and this value times their usual ratio to it."""
        self._agreed_seconds = 0.0
        self._is_stuck = False
        self._refresh = RefreshPeriod()

    def update(self, watts: float, others_watts: float, now: float, *, is_settling: bool) -> bool:
        """Record a reading, and return whether the meter is stuck."""
        self._ratios.append(others_watts / watts)
        has_changed = watts != self._watts
        if has_changed:
            self._is_stuck = False  # only a new value shows that the meter works
            if self._watts is not None:
                self._refresh.note_change(now)
        if has_changed or is_settling:
            self._watts = watts
            self._expected_watts = (others_watts, watts * median(self._ratios))
        if any(
            abs(others_watts - expected) <= max(_MOVED_WATTS, _MOVED_RATIO * expected)
            for expected in self._expected_watts
        ):
            self._agreed_seconds = now
        if now - self._agreed_seconds >= max(_STUCK_SECONDS, self._refresh.seconds):
            self._is_stuck = True
        return self._is_stuck


class FeedWatch:
    """Follows one domain's feeds. Call `update` every second."""

    def __init__(self, feeds: Sequence[str]) -> None:
        self.continuous_watts = inf
        """The rating of breakers that the budget exceeds, which needs well balanced feeds."""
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
        if None not in watts.values() or now - self._first_seconds >= START_SECONDS:
            self.is_starting = False
        problem = feed_problem(watts) or self._imbalance(watts)

        if self.is_starting:
            return problem

        # Check the feeds' balance first, and then that no meter is stuck.
        if problem:
            self._unbalanced_seconds = now
            if now - self._balanced_seconds < _SKEW_SECONDS:
                # So far, one meter may merely be showing a change of the load before the other.
                problem = feed_problem(watts, _DEAD_RATIO)
        elif stuck := self._stuck(watts, now, is_frozen=is_frozen):
            problem = f"the meter of feed {', '.join(stuck)} is stuck"
        else:
            self._balanced_seconds = now
            # The balance is proven only as of the oldest reading.
            self.proven_seconds = now - max(readings[name].age_seconds for name in watts)

        # After a problem, the fallback stays for `HOLD_SECONDS`, so that it does not flap.
        if problem:
            self._failed_seconds = now
            self._failure = problem
        elif now - self._failed_seconds <= HOLD_SECONDS:
            return f"waiting for {HOLD_SECONDS:.0f} s of good readings after: {self._failure}"
        return problem

    def _imbalance(self, watts: Mapping[str, float | None]) -> str:
        """Name the feeds that leave too much of a high load to the others."""
        total = sum(filter(None, watts.values()))
        weak = [name for name, value in watts.items() if (value or 0.0) < _NEEDED_SHARE * total]
        if weak and total > _LOADED_RATIO * self.continuous_watts:
            return f"feed {', '.join(weak)} carries less than {_NEEDED_SHARE:.0%} of the load"
        return ""

    def _stuck(
        self, watts: Mapping[str, float | None], now: float, *, is_frozen: bool
    ) -> list[str]:
        """Return the feeds whose meters are stuck; all of them if only their total shows that."""
        total = sum(filter(None, watts.values()))
        is_settling = now - max(self._unbalanced_seconds, self._first_seconds) < _SKEW_SECONDS
        stuck = []
        for name, value in watts.items():
            check = self._checks[name]
            if value and check.update(value, total - value, now, is_settling=is_settling):
                stuck.append(name)
        if is_frozen and not stuck:
            return list(watts)
        return stuck
