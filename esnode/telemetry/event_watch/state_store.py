"""What is kept of events over a restart: one file of the state folder, replaced whole.

Its own file because counters must not step back when the agent restarts, and nothing may be counted
twice. A file that is damaged is set aside; one of a later version is left alone, and nothing is
written. It must not know what events mean.
"""

import contextlib
import json
from dataclasses import asdict, field
from pathlib import Path
from typing import TypeVar

from cluster.base.files import replace_file
from cluster.base.structs import dataclass, replace
from esnode.runtime.decoding import convert, parse_object
from esnode.telemetry.event_watch.kernel_log import Position
from esnode.telemetry.events.state import Kept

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
    document = parse_object(text, BadMemory)
    schema = document.get("schema")
    if schema != SCHEMA:
        is_later = isinstance(schema, str) and schema.startswith(SCHEMA.partition("/")[0])
        raise (LaterMemory if is_later else BadMemory)(f"schema: {SCHEMA} is needed")
    if missing := _document(Memory()).keys() - document.keys() - {"position"}:
        raise BadMemory(f"missing fields: {', '.join(sorted(missing))}")
    book = convert(document, Kept, BadMemory)
    book = replace(book, next_id=max(1, book.next_id))
    return replace(convert(document, Memory, BadMemory), book=book)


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
    document = _document(memory)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(folder / FILE, json.dumps(document, separators=(",", ":")).encode() + b"\n")


def _document(memory: Memory) -> dict[str, object]:
    fields = asdict(memory)
    book = fields.pop("book")
    return {"schema": SCHEMA, **fields, **book}
