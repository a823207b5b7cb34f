"""Type-checked JSON encoding of the simulated machine, driven by dataclass annotations."""

import json
from collections.abc import Mapping
from typing import cast

import msgspec

from cluster.base.structs import dataclass
from esnode.base.decoding import convert, parse_object
from esnode.drivers.simulated.machine import EVENT_NAMES, Event, Machine

FORMAT_VERSION = 1
"""Covers state and history. Readers reject other versions."""


class Undecodable(ValueError):
    """The stored data is invalid."""


class UnknownFormat(Undecodable):
    """The data has an unsupported format version."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedState:
    """The state file: a machine, and which part of the history it includes."""

    sequence: int
    history_bytes: int
    machine: Machine


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryLine:
    """One event in the history file."""

    sequence: int
    at_seconds: float
    """Host CLOCK_BOOTTIME."""
    wall_seconds: float
    """Unix time, for display only."""
    cause: str
    actor_pid: int
    event: Event
    remaining: int = 0
    """Lines left in this transaction, which commits with its last line."""


def encode_state(state: SavedState) -> bytes:
    """Encode the state file."""
    document = {"format_version": FORMAT_VERSION, "state": msgspec.to_builtins(state)}
    return json.dumps(document, allow_nan=False).encode() + b"\n"


def decode_state(text: bytes) -> SavedState:
    """Read a whole state file.

    Raises:
        UnknownFormat: another version wrote it.
        Undecodable: it is damaged.
    """
    document = parse_object(text, Undecodable)
    _check_version(document)
    return _decode(SavedState, document.get("state"), "state")


def encode_line(line: HistoryLine) -> bytes:
    """Encode a history line, including the newline."""
    names = {kind: name for name, kind in EVENT_NAMES.items()}
    document = {
        "format_version": FORMAT_VERSION,
        "sequence": line.sequence,
        "at_seconds": line.at_seconds,
        "wall_seconds": line.wall_seconds,
        "cause": line.cause,
        "actor_pid": line.actor_pid,
        "remaining": line.remaining,
        "change": names[type(line.event)],
        "event": _plain(line.event),
    }
    return json.dumps(document, allow_nan=False).encode() + b"\n"


def decode_line(text: bytes) -> HistoryLine:
    """Read one line of the history.

    Raises:
        UnknownFormat: another version wrote it.
        Undecodable: it is damaged.
    """
    document = parse_object(text, Undecodable)
    _check_version(document)
    name = document.get("change")
    kind = EVENT_NAMES.get(name) if isinstance(name, str) else None
    if kind is None:
        raise Undecodable(f"unknown change {name!r}")
    return HistoryLine(
        sequence=_decode(int, document.get("sequence"), "sequence"),
        at_seconds=_decode(float, document.get("at_seconds"), "at_seconds"),
        wall_seconds=_decode(float, document.get("wall_seconds"), "wall_seconds"),
        cause=_decode(str, document.get("cause"), "cause"),
        actor_pid=_decode(int, document.get("actor_pid"), "actor_pid"),
        event=_decode(kind, document.get("event"), "event"),
        remaining=_decode(int, document.get("remaining"), "remaining"),
    )


def describe_event(event: Event) -> dict[str, object]:
    """Return an event's fields for display."""
    return cast("dict[str, object]", _plain(event))


def _check_version(document: Mapping[str, object]) -> None:
    version = document.get("format_version")
    if version != FORMAT_VERSION:
        raise UnknownFormat(f"format version {version!r} instead of {FORMAT_VERSION}")


def _plain(value: object) -> object:
    return json.loads(json.dumps(value, default=msgspec.to_builtins))


def _decode[Value](kind: type[Value], value: object, where: str) -> Value:
    try:
        decoded = convert(value, kind, Undecodable)
    except Undecodable as error:
        raise Undecodable(f"{where}: {error}") from None
    if _plain(decoded) != value:  # every field is always written, so a default would hide damage
        raise Undecodable(f"{where} has missing or unknown fields")
    return decoded
