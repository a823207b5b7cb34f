"""The simulated machine's values as JSON, and back with every type checked.

Its own file because `store` is about files and locks. It follows the dataclasses' own annotations,
so that a field added to `machine` is written and read without a second list of fields. It must not
know where the text lies.
"""

import json
from collections.abc import Mapping
from typing import TypeVar, cast

import msgspec

from cluster.base.structs import dataclass
from esnode.drivers.simulated.machine import EVENT_NAMES, Event, Machine
from esnode.runtime.decoding import convert, parse_object

FORMAT_VERSION = 1
"""Of the state and of the history. A reader refuses what it does not know."""

Value = TypeVar("Value")


class Undecodable(ValueError):
    """The text is not what was written. One line: where, and what is wrong."""


class UnknownFormat(Undecodable):
    """The text was written by another version of this program: not corrupt, and not ours."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedState:
    """The state file: a machine, and which part of the history it includes."""

    sequence: int
    history_bytes: int
    machine: Machine


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryLine:
    """One change, as the history keeps it."""

    sequence: int
    at_seconds: float
    """On the host's clock since its boot."""
    wall_seconds: float
    """Unix time, for people: nothing is computed from it."""
    cause: str
    actor_pid: int
    event: Event
    remaining: int = 0
    """How many lines of the same change follow: a change counts once its last line is there."""


def encode_state(state: SavedState) -> bytes:
    """The whole state file."""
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
    """One line of the history, with its end."""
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
    """An event's own fields, for a listing."""
    return cast("dict[str, object]", _plain(event))


def _check_version(document: Mapping[str, object]) -> None:
    version = document.get("format_version")
    if version != FORMAT_VERSION:
        raise UnknownFormat(f"format version {version!r} instead of {FORMAT_VERSION}")


def _plain(value: object) -> object:
    return json.loads(json.dumps(value, default=msgspec.to_builtins))


def _decode(kind: type[Value], value: object, where: str) -> Value:
    try:
        decoded = convert(value, kind, Undecodable)
    except Undecodable as error:
        raise Undecodable(f"{where}: {error}") from None
    if _plain(decoded) != value:  # every field is always written, so a default would hide damage
        raise Undecodable(f"{where} has missing or unknown fields")
    return decoded
