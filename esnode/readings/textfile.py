"""Metrics that scripts of the operator wrote into files, to be served as they are."""

from typing import Literal

from cluster.base.structs import dataclass
from esnode.readings.host import Absence


@dataclass(frozen=True, slots=True, kw_only=True)
class WrittenFamily:
    """All samples of one name."""

    name: str
    kind: Literal["gauge", "counter", "untyped"]
    """Parts of histograms and summaries are untyped, each under its own name."""
    help: str = ""
    """As it was written, escapes and all."""
    samples: tuple[tuple[str, str], ...] = ()
    """(what stands between the braces, sorted by name; value), as text ready to be served."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WrittenFile:
    """One file of the folder."""

    file: str
    """Its name."""
    modified_time_seconds: float
    """Unix time: a script that no longer runs leaves an old file."""
    is_served: bool
    """Whether it could be read whole; one bad line costs the file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TextfileReading:
    """The whole folder."""

    families: tuple[WrittenFamily, ...] = ()
    files: tuple[WrittenFile, ...] = ()
    absent: tuple[Absence, ...] = ()
