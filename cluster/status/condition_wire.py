"""Encoding of the conditions in a node state: `[omitted count, condition, ...]`.

A *condition* is a named, ongoing state of a node, such as an overheating GPU. The *node state* is
the record that the node gossips, and has a size limit. Each condition is encoded as `[kind,
severity's rank, start time, subject, message]`, optionally followed by the position of its cause in
the message, and then by the facts of its GPU: `index, Xid, temperature, is cooling`. Those get room
before any message does. A *notice* is a condition of the severity `INFO`.

Conditions use only the room that the rest of the state leaves, so they never displace power data.
"""

import re
from collections.abc import Sequence

from cluster.base.codec import Value, encode_document
from cluster.base.rows import printable
from cluster.base.structs import replace
from cluster.status.conditions import GPU_DRAIN_KINDS, Condition, ConditionKind, Severity
from cluster.status.gpu_facts import GpuFacts

_BYTES_MAX = 400
_COUNT_MAX = 15
_NAME_CHARACTERS_MAX = 48
_SUBJECT_CHARACTERS_MAX = 64
"""The subject of an ignored fault has its kind before the GPU's UUID."""
_MESSAGE_CHARACTERS_MAX = 160
_SINCE_MAX = 2**33
_FACT_MAX = 10**6
_NOTICES_WITH_MESSAGES = (ConditionKind.CONDITION_IGNORED, *GPU_DRAIN_KINDS)
_FOLDER = re.compile(r"(?<!\S)/\S{20,}/")
"""The folder of a long absolute path."""


def encode_conditions(conditions: Sequence[Condition], omitted_count: int, room: int) -> Value:
    """Fit the conditions, most severe first, and then their messages into `room` bytes.

    Notices are frequent and lasting, so their messages are not sent. The exceptions are an ignored
    fault and a drained GPU, because only the message names the fault, or the GPU and the reason.
    """
    ordered = sorted(conditions, key=lambda condition: condition.rank)
    total = len(ordered) + omitted_count
    room = min(room, _BYTES_MAX)
    entries = [_entry(condition, "") for condition in ordered[:_COUNT_MAX]]

    def fits() -> bool:
        return len(encode_document((total - len(entries), *entries))) <= room

    while entries and not fits():
        entries.pop()
    for index, condition in enumerate(ordered[: len(entries)]):
        if condition.severity is not Severity.INFO or condition.kind in _NOTICES_WITH_MESSAGES:
            entries[index] = _entry(condition, condition.message)
            if not fits():
                entries[index] = _entry(condition, "")
    return (total - len(entries), *entries) if fits() else None


def _entry(condition: Condition, message: str) -> Value:
    if len(message) > _MESSAGE_CHARACTERS_MAX:  # an error's cause follows its path
        message = _FOLDER.sub(".../", message)
    if len(message) > _MESSAGE_CHARACTERS_MAX:
        message = message[: _MESSAGE_CHARACTERS_MAX - 3] + "..."
    cause_start = len(condition.message) - len(condition.cause)
    has_cause = condition.cause and message.startswith(condition.message[:cause_start])
    optional: list[Value] = [cause_start if message and has_cause else None]
    if gpu := condition.gpu:
        optional += (gpu.gpu_index, gpu.xid, gpu.celsius, gpu.is_cooling or None)
    while optional and optional[-1] is None:
        optional.pop()
    return (
        printable(condition.kind[:_NAME_CHARACTERS_MAX]),
        condition.rank,
        condition.since_unix_seconds,
        printable(condition.subject[:_SUBJECT_CHARACTERS_MAX]),
        printable(message),
        *optional,
    )


def decode_conditions(value: Value) -> tuple[tuple[Condition, ...], int]:
    """Return the conditions and the number omitted. Invalid entries count as omitted."""
    match value:
        case (int() as omitted_count, *entries) if 0 <= omitted_count < 2**31:
            conditions = tuple(filter(None, map(_decode_entry, entries[:_COUNT_MAX])))
            return conditions, omitted_count + len(entries) - len(conditions)
        case _:
            return (), 0


def _decode_gpu(
    index: Value = None, xid: Value = None, celsius: Value = None, is_cooling: Value = None
) -> GpuFacts | None:
    def number(value: Value) -> int | None:
        return value if type(value) is int and 0 <= value < _FACT_MAX else None

    if (gpu_index := number(index)) is None:
        return None
    return GpuFacts(gpu_index, number(xid), number(celsius), is_cooling is True)


def _decode_entry(entry: Value) -> Condition | None:
    match entry:
        case (str() as kind, int() as rank, since, str() as subject, str() as message, *rest) if (
            kind
        ):
            condition = Condition(
                kind=printable(kind[:_NAME_CHARACTERS_MAX]),
                severity=dict(enumerate(Severity)).get(rank, Severity.WARNING),
                subject=printable(subject[:_SUBJECT_CHARACTERS_MAX]),
                message=printable(message[:_MESSAGE_CHARACTERS_MAX]),
            )
            if rest and type(cause_start := rest[0]) is int and cause_start >= 0:
                condition = replace(condition, cause=condition.message[cause_start:])
            condition = replace(condition, gpu=_decode_gpu(*rest[1:5]))
            if type(since) is int and 0 < since < _SINCE_MAX:
                return replace(condition, since_unix_seconds=since)
            return condition
        case _:
            return None
