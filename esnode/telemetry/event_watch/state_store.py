"""Persist event state in one atomically replaced file.

Counters must neither decrease nor count an event twice after a restart. A corrupt file is moved
aside; a file from a newer version is never overwritten.
"""

from dataclasses import field
from pathlib import Path

import msgspec

from cluster.base.structs import dataclass, replace
from esnode.base.decoding import convert
from esnode.base.state_file import read_document, set_aside_damaged, write_document
from esnode.telemetry.event_watch.kernel_log import KernelLogPosition
from esnode.telemetry.events.state import EventTrackerState

FOLDER = "events"
"""Relative to the state directory."""
FILE = "events.json"
SCHEMA = "esnode.events_kept/1"
FILE_BYTES_MAX = 8 << 20


class InvalidEventState(ValueError):
    """The event state file is invalid."""


class NewerEventState(InvalidEventState):
    """The event state file was written by a newer agent version."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredEventState:
    """The contents of the event state file."""

    boot_id: str = ""
    position: KernelLogPosition | None = None
    gaps_total: int = 0
    lost_messages_total: int = 0
    state: EventTrackerState = field(default_factory=EventTrackerState)


def load_event_state(folder: Path) -> StoredEventState:
    """Load the event state; empty if the file does not exist.

    Raises:
        NewerEventState: a newer version wrote the file.
        InvalidEventState: the file is corrupt.
        OSError: the file cannot be read.
    """
    document = read_document(
        folder / FILE, SCHEMA, InvalidEventState, NewerEventState, bytes_max=FILE_BYTES_MAX
    )
    if document is None:
        return StoredEventState()
    if missing := _document(StoredEventState()).keys() - document.keys() - {"position"}:
        raise InvalidEventState(f"missing fields: {', '.join(sorted(missing))}")
    tracker_state = convert(document, EventTrackerState, InvalidEventState)
    tracker_state = replace(tracker_state, next_id=max(1, tracker_state.next_id))
    return replace(convert(document, StoredEventState, InvalidEventState), state=tracker_state)


def set_aside(folder: Path) -> None:
    """Rename a corrupt state file, preserving it for inspection."""
    set_aside_damaged(folder / FILE)


def save_event_state(folder: Path, stored: StoredEventState) -> None:
    """Write the event state with mode 0600.

    Raises:
        CredentialsError: the write failed; the old file is unchanged.
        OSError: the directory cannot be created.
    """
    write_document(folder / FILE, _document(stored))


def _document(stored: StoredEventState) -> dict[str, object]:
    fields = msgspec.to_builtins(stored)
    tracker_state = fields.pop("state")  # its fields are stored at the top level
    return {"schema": SCHEMA, **fields, **tracker_state}
