"""Deduplicate events that both the GPU driver and the kernel log report, in either order.

A report matches the oldest occurrence within `WINDOW_SECONDS` that its source has not yet reported,
so two faults seen by both sources count as two in any interleaving. An echo (such as a repeated
"has fallen off the bus" line) matches any occurrence in the window. Any other report is a new
occurrence.

An *occurrence* is one real event. A *report* is one source's message about it, and its *subject* is
the device, kind and code.
"""

from collections import deque
from collections.abc import Iterable, Iterator

from cluster.base.structs import dataclass
from esnode.telemetry.events.reports import EventReport

WINDOW_SECONDS = 10.0
"""Covers driver delays after a session reset or hang. A long window is safe because reports from
the same source are never merged.
"""

KEPT_OCCURRENCES = 1024
"""In-memory limit per subject."""
WRITTEN_OCCURRENCES = 32
"""Persisted limit per subject, so that a flood cannot make the state file too large to load."""
WRITTEN_SUBJECTS = 256

Subject = tuple[str, str, int | None]
"""(device, kind, code)."""


@dataclass(slots=True, kw_only=True)
class Occurrence:
    """A single occurrence of an event, possibly reported by several sources."""

    subject: Subject
    at_unix_seconds: float
    sources: tuple[str, ...]
    """Sources that reported it, excluding echoes."""
    event_id: int = 0
    """The event that includes this occurrence."""


class EventDeduplicator:
    """Matches reports against recent occurrences."""

    def __init__(self) -> None:
        self._recent: dict[Subject, deque[Occurrence]] = {}

    def find(self, report: EventReport, subject: Subject) -> Occurrence | None:
        """Return the matching occurrence and add the report's source; ``None`` if it is new."""
        for occurrence in self._recent.get(subject, ()):
            if abs(occurrence.at_unix_seconds - report.at_unix_seconds) > WINDOW_SECONDS:
                continue
            if report.is_echo:
                return occurrence
            if report.source not in occurrence.sources:
                occurrence.sources = (*occurrence.sources, report.source)
                return occurrence
        return None

    def add(self, occurrence: Occurrence) -> None:
        """Record a new occurrence."""
        recent = self._recent.setdefault(occurrence.subject, deque(maxlen=KEPT_OCCURRENCES))
        recent.append(occurrence)

    def forget(self, now: float) -> None:
        """Drop occurrences that are too old to match; `now` is Unix time."""
        for subject in list(self._recent):
            recent = self._recent[subject]
            while recent and abs(now - recent[0].at_unix_seconds) > 2 * WINDOW_SECONDS:
                recent.popleft()
            if not recent:
                del self._recent[subject]

    def rename(self, old: str, new: str) -> None:
        """Move occurrences from a PCI address to the GPU's UUID."""
        for device, kind, code in list(self._recent):
            if device != old:
                continue
            for occurrence in self._recent.pop((device, kind, code)):
                occurrence.subject = (new, kind, code)
                self.add(occurrence)

    def persistable(self) -> Iterator[Occurrence]:
        """Yield the most recent occurrences for persistence."""
        for recent in list(self._recent.values())[-WRITTEN_SUBJECTS:]:
            yield from list(recent)[-WRITTEN_OCCURRENCES:]

    def restore(self, occurrences: Iterable[Occurrence]) -> None:
        """Restore persisted occurrences."""
        for occurrence in occurrences:
            self.add(occurrence)
