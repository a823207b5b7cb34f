"""Persist event state in one atomically replaced file.

Counters must neither decrease nor count an event twice after a restart. A corrupt file is moved
aside; a file from a newer version is never overwritten.
"""

import contextlib
import json
from dataclasses import asdict, field
from pathlib import Path

from cluster.base.files import replace_file
from cluster.base.structs import dataclass, replace
from esnode.runtime.decoding import convert, parse_object
from esnode.telemetry.event_watch.kernel_log import Position
from esnode.telemetry.events.state import Kept

FOLDER = "events"
"""Relative to the state directory."""
FILE = "events.json"
SCHEMA = "esnode.events_kept/1"
FILE_BYTES_MAX = 8 << 20


class BadMemory(ValueError):
    """The event state file is invalid."""


class LaterMemory(BadMemory):
    """The event state file was written by a newer agent version."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Memory:
    """The contents of the event state file."""

    boot_id: str = ""
    position: Position | None = None
    gaps_total: int = 0
    lost_messages_total: int = 0
    book: Kept = field(default_factory=Kept)


def read_memory(folder: Path) -> Memory:
    """Load the event state; empty if the file does not exist.

    Raises:
        LaterMemory: a newer version wrote the file.
        BadMemory: the file is corrupt.
        OSError: the file cannot be read.
    """
    try:
        with (folder / FILE).open("rb") as file:
            text = file.read(FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        return Memory()
    document = parse_object(text, BadMemory)
    schema = document.get("schema")
    if schema != SCHEMA:
        is_later = isinstance(schema, str) and schema.startswith(SCHEMA.partition("/")[0])
        raise (LaterMemory if is_later else BadMemory)(f"schema: expected {SCHEMA}")
    if missing := _document(Memory()).keys() - document.keys() - {"position"}:
        raise BadMemory(f"missing fields: {', '.join(sorted(missing))}")
    book = convert(document, Kept, BadMemory)
    book = replace(book, next_id=max(1, book.next_id))
    return replace(convert(document, Memory, BadMemory), book=book)


def set_aside(folder: Path) -> None:
    """Rename a corrupt state file, preserving it for inspection."""
    with contextlib.suppress(OSError):
        (folder / FILE).replace(folder / f"{FILE}.unreadable")


def keep_memory(folder: Path, memory: Memory) -> None:
    """Write the event state with mode 0600.

    Raises:
        IdentityUnusable: the write failed; the old file is unchanged.
        OSError: the directory cannot be created.
    """
    document = _document(memory)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(folder / FILE, json.dumps(document, separators=(",", ":")).encode() + b"\n")


def _document(memory: Memory) -> dict[str, object]:
    fields = asdict(memory)
    book = fields.pop("book")
    return {"schema": SCHEMA, **fields, **book}
