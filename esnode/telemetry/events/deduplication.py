"""Whether a report is news, or another source's word for what is known already. Pure.

The driver and the kernel's log both tell of an Xid, one after the other and in either order. Rules:

1. A report is about an occurrence that another source told of within `WINDOW_SECONDS`, if its own
   source has not told of that one yet; of several, about the oldest. So two faults that both
   sources tell of are two, however the four reports are mixed.
2. An echo (the kernel says "has fallen off the bus" in several lines) is about any occurrence
   within the window.
3. Everything else is a new occurrence.
"""

from collections import deque
from collections.abc import Iterable, Iterator

from cluster.base.structs import dataclass
from esnode.telemetry.events.reports import Report

WINDOW_SECONDS = 10.0
"""Drivers tell of an event within milliseconds, and after a reset of their session or a hang within
seconds. A longer window is no danger: by rule 1 it merges no two reports of one source."""

KEPT_OCCURRENCES = 1024
"""Of each subject, in memory."""
WRITTEN_OCCURRENCES = 32
"""Of each subject, for the next agent: a flood must not make a file that nobody reads back."""
WRITTEN_SUBJECTS = 256

Subject = tuple[str, str, int | None]
"""(device, kind, code)."""


@dataclass(slots=True, kw_only=True)
class Occurrence:
    """One thing that happened once."""

    subject: Subject
    at_unix_seconds: float
    sources: tuple[str, ...]
    """Who has told of it; an echo does not count."""
    event_id: int = 0
    """The event that it is counted in."""


class Matcher:
    """The occurrences of the last seconds."""

    def __init__(self) -> None:
        self._recent: dict[Subject, deque[Occurrence]] = {}

    def find(self, report: Report, subject: Subject) -> Occurrence | None:
        """The occurrence that a report is about, now with its source; ``None`` for news."""
        for one in self._recent.get(subject, ()):
            if abs(one.at_unix_seconds - report.at_unix_seconds) > WINDOW_SECONDS:
                continue
            if report.is_echo:
                return one
            if report.source not in one.sources:
                one.sources = (*one.sources, report.source)
                return one
        return None

    def add(self, occurrence: Occurrence) -> None:
        """Remember a new one."""
        recent = self._recent.setdefault(occurrence.subject, deque(maxlen=KEPT_OCCURRENCES))
        recent.append(occurrence)

    def forget(self, now: float) -> None:
        """Drop those that no report can be about any more; `now` is Unix time."""
        for subject in list(self._recent):
            recent = self._recent[subject]
            while recent and abs(now - recent[0].at_unix_seconds) > 2 * WINDOW_SECONDS:
                recent.popleft()
            if not recent:
                del self._recent[subject]

    def rename(self, old: str, new: str) -> None:
        """A device has got its name."""
        for subject in [subject for subject in self._recent if subject[0] == old]:
            for one in self._recent.pop(subject):
                one.subject = (new, *subject[1:])
                self.add(one)

    def kept(self) -> Iterator[Occurrence]:
        """The latest, for whoever must go on after a restart."""
        for recent in list(self._recent.values())[-WRITTEN_SUBJECTS:]:
            yield from list(recent)[-WRITTEN_OCCURRENCES:]

    def begin(self, kept: Iterable[Occurrence]) -> None:
        """Go on with those of the agent before this one."""
        for one in kept:
            self.add(one)
