"""Folds repeating timeline events, so that no source can overwrite a node's history. No I/O.

A *series* is the events that differ only in their time and their figures. Its first events are
stored as they are. Of the later ones, only the newest is kept, with their count. That event keeps
its own time, so the timeline still ends with the right state when two series alternate.
"""

import re
from collections.abc import Hashable, Iterator
from dataclasses import dataclass

import msgspec

from esnode.base.text import duration
from esnode.insights.history.timeline import Event
from esnode.model.codes import EventCode

UNFOLDED_MAX = 5
"""How many events of a series are stored before folding begins."""
QUIET_SECONDS = 600.0
"""A series ends after this long without an event."""
FOLD_SECONDS_MAX = 3600.0
"""A series that never ends is stored this often, which bounds what a crash can lose."""
_FIGURE = re.compile(r"(?<![\w.,:/-])(?<!GPU )(?<!Xid )-?\d[\d.,]*(?![\w-])")
"""Matches a reading, but no GPU index, Xid or part of a name."""


@dataclass(slots=True)
class _Series:
    latest: Event
    count: int = 0
    folded_count: int = 0
    folded_since_unix_seconds: float = 0.0

    def folded(self) -> Iterator[Event]:
        """Yield the event that stands for those not stored yet, if there are any."""
        if self.folded_count == 1:
            yield self.latest
        elif self.folded_count:
            period = duration(self.latest.unix_seconds - self.folded_since_unix_seconds)
            reason = f"{self.latest.reason} ({self.folded_count:,} times in {period})"
            yield msgspec.structs.replace(self.latest, reason=reason.lstrip())


class RepeatFolder:
    """Decides which events to store now, and holds the repeats back."""

    def __init__(self) -> None:
        self._series: dict[Hashable, _Series] = {}
        """In the order of their latest events."""

    def add(self, event: Event) -> list[Event]:
        """Return the events that are due to be stored, now that this one has occurred."""
        now = event.unix_seconds
        due = self.end_quiet_series(now)
        key = _series_key(event)
        series = self._series.pop(key, None) or _Series(event)
        self._series[key] = series
        series.latest = event
        series.count += 1
        if series.count <= UNFOLDED_MAX:
            return [*due, event]
        if not series.folded_count:
            series.folded_since_unix_seconds = now
        series.folded_count += 1
        if now - series.folded_since_unix_seconds >= FOLD_SECONDS_MAX:
            due += series.folded()
            series.folded_count = 0
        return due

    def end_quiet_series(self, now: float) -> list[Event]:
        """Forget the series that have ended, and return their folded events."""
        due: list[Event] = []
        while self._series:
            key, series = next(iter(self._series.items()))
            if now - series.latest.unix_seconds < QUIET_SECONDS:
                break
            del self._series[key]
            due += series.folded()
        return due

    def held(self) -> list[Event]:
        """Return the folded events that are not due yet, oldest first."""
        return [event for series in self._series.values() for event in series.folded()]


def _series_key(event: Event) -> Hashable:
    # A figure in an operator's or a user's command is part of what was asked for.
    is_command = event.kind == "operator" or event.code == EventCode.USER_COMMAND
    wording = event.reason if is_command else _FIGURE.sub("", event.reason)
    change = event.before, event.after, event.step, event.record
    return event.kind, event.code, event.subject, event.jobs, change, wording
