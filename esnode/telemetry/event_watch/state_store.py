"""What is kept of events over a restart: one file of the state folder, replaced whole.

Its own file because counters must not step back when the agent restarts, and nothing may be counted
twice. A file that is damaged is set aside; one of a later version is left alone, and nothing is
written. It must not know what events mean.
"""

import contextlib
import json
import math
from collections.abc import Callable, Mapping
from dataclasses import MISSING, asdict, field, fields
from pathlib import Path
from typing import Any, TypeVar

from cluster.base.files import replace_file
from cluster.base.structs import dataclass
from esnode.telemetry.event_watch.kernel_log import Position
from esnode.telemetry.events.counters import Count
from esnode.telemetry.events.deduplication import Occurrence
from esnode.telemetry.events.remedies import Remedy
from esnode.telemetry.events.state import Event, Kept, Trouble

FOLDER = "events"
"""In the state folder."""
FILE = "events.json"
SCHEMA = "esnode.events_kept/1"
FILE_BYTES_MAX = 8 << 20

T = TypeVar("T")


class BadMemory(ValueError):
    """The file is none of ours; one line."""


class LaterMemory(BadMemory):
    """A later version of the agent wrote it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Memory:
    """All of it."""

    boot_id: str = ""
    position: Position | None = None
    gaps_total: int = 0
    lost_messages_total: int = 0
    book: Kept = field(default_factory=Kept)


def read_memory(folder: Path) -> Memory:
    """What was kept; nothing where nothing was.

    Raises:
        LaterMemory: a later version wrote it.
        BadMemory: it is damaged.
        OSError: it cannot be read.
    """
    try:
        with (folder / FILE).open("rb") as file:
            text = file.read(FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        return Memory()
    try:
        document = json.loads(text)
    except (ValueError, RecursionError):
        raise BadMemory("it is no JSON") from None
    schema = document.get("schema") if isinstance(document, dict) else None
    if schema != SCHEMA:
        is_later = isinstance(schema, str) and schema.startswith(SCHEMA.partition("/")[0])
        raise (LaterMemory if is_later else BadMemory)(f"schema: {SCHEMA} is needed")
    position = document.get("position")
    return Memory(
        boot_id=_value(document, "boot_id", str),
        position=None if position is None else _record(Position, position),
        gaps_total=_value(document, "gaps_total", int),
        lost_messages_total=_value(document, "lost_messages_total", int),
        book=Kept(
            next_id=max(1, _value(document, "next_id", int)),
            events=_list(document, "events", lambda one: _record(Event, one)),
            counts=_list(document, "counts", lambda one: _record(Count, one)),
            troubles=_list(document, "troubles", lambda one: _record(Trouble, one)),
            names=_list(document, "names", _pair),
            occurrences=_list(document, "occurrences", _occurrence),
        ),
    )


def set_aside(folder: Path) -> None:
    """Keep a file that cannot be read for whoever wants to look at it, out of the way."""
    with contextlib.suppress(OSError):
        (folder / FILE).replace(folder / f"{FILE}.unreadable")


def keep_memory(folder: Path, memory: Memory) -> None:
    """Put it on disk, mode 0600.

    Raises:
        IdentityUnusable: it cannot be written. Nothing has changed.
        OSError: the folder cannot be made.
    """
    book = memory.book
    document = {
        "schema": SCHEMA,
        "boot_id": memory.boot_id,
        "position": None if memory.position is None else asdict(memory.position),
        "gaps_total": memory.gaps_total,
        "lost_messages_total": memory.lost_messages_total,
        "next_id": book.next_id,
        "events": [asdict(one) for one in book.events],
        "counts": [asdict(one) for one in book.counts],
        "troubles": [asdict(one) for one in book.troubles],
        "names": [list(one) for one in book.names],
        "occurrences": [asdict(one) for one in book.occurrences],
    }
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(folder / FILE, json.dumps(document, separators=(",", ":")).encode() + b"\n")


# -- reading it back ------------------------------------------------------------------------------

_KINDS: Mapping[str, type] = {
    "at_unix_seconds": float,
    "last_at_unix_seconds": float,
    "offset_seconds": float,
    "energy_joules": float,
    "id": int,
    "event_id": int,
    "events_total": int,
    "number": int,
    "code": int,
    "sources": tuple,
    "subject": tuple,
    "remedy": Remedy,
}
"""What a field is; a text where it is not named here."""


def _record(kind: type[T], value: object) -> T:
    """One of the dataclasses from its own fields; unknown ones are left out."""
    if not isinstance(value, dict):
        raise BadMemory(f"{kind.__name__}: an object is needed")
    found: dict[str, Any] = {}
    for one in fields(kind):  # type: ignore[arg-type]  # a dataclass
        if one.name in value:
            found[one.name] = _checked(one.name, value[one.name])
        elif one.default is MISSING:
            raise BadMemory(f"{kind.__name__}.{one.name} is missing")
    return kind(**found)


def _checked(name: str, value: object) -> object:
    kind = _KINDS.get(name, str)
    if value is None and name in ("code", "offset_seconds", "energy_joules"):
        return None
    if kind is Remedy:
        try:
            return Remedy(str(value))
        except ValueError:
            raise BadMemory(f"{name}: {str(value)[:40]!r} is none") from None
    if kind is float and isinstance(value, int | float) and not isinstance(value, bool):
        if math.isfinite(value):
            return float(value)
    elif kind is tuple and isinstance(value, list):
        return tuple(value)
    elif type(value) is kind:
        return value
    raise BadMemory(f"{name}: {str(value)[:40]!r} is no {kind.__name__}")


def _occurrence(value: object) -> Occurrence:
    one = _record(Occurrence, value)
    kinds = [type(part) for part in one.subject]
    if kinds[:2] != [str, str] or kinds[2:] not in ([int], [type(None)]):
        raise BadMemory("subject: device, kind and code are needed")
    return one


def _pair(value: object) -> tuple[str, str]:
    if not isinstance(value, list) or [type(one) for one in value] != [str, str]:
        raise BadMemory("names: pairs of texts are needed")
    return value[0], value[1]


def _list(document: Mapping[str, object], name: str, read: Callable[[object], T]) -> tuple[T, ...]:
    value = document.get(name)
    if not isinstance(value, list):
        raise BadMemory(f"{name}: a list is needed")
    return tuple(read(one) for one in value)


def _value(document: Mapping[str, object], name: str, kind: type[T]) -> T:
    value = document.get(name)
    if type(value) is not kind:
        raise BadMemory(f"{name}: {kind.__name__} is needed")
    return value
