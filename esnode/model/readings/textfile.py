"""Readings of the textfile collector."""

from typing import Literal

from cluster.base.structs import dataclass
from esnode.model.readings.host import Absence


@dataclass(frozen=True, slots=True, kw_only=True)
class TextfileFamily:
    """A metric family parsed from textfiles."""

    name: str
    kind: Literal["gauge", "counter", "untyped"]
    """Parts of histograms and summaries are untyped, each under its own name."""
    help: str = ""
    """Already escaped."""
    samples: tuple[tuple[str, str], ...] = ()
    """(sorted labels without braces, value), formatted for exposition."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TextfileStatus:
    """The status of one textfile."""

    file: str
    """Base name."""
    modified_time_seconds: float
    """Unix time."""
    is_served: bool
    """False if the file is unreadable or has any invalid line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TextfileReading:
    """All metrics and file statuses of the textfile directory."""

    families: tuple[TextfileFamily, ...] = ()
    files: tuple[TextfileStatus, ...] = ()
    absent: tuple[Absence, ...] = ()
