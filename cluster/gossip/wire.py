"""Gossip message encoding; see `docs/internals/protocol.md`.

Messages are tagged positional arrays. New fields are appended and have defaults; unknown tags and
extra fields are ignored. Invalid input raises only `DecodeError`.
"""

import struct
from collections.abc import Callable, Iterable

from cluster.base.codec import Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import DecodeError, read_array, read_bytes, read_number
from cluster.gossip.fields import Fields, read_address, read_node_id, read_version, take
from cluster.gossip.messages import (
    Ack,
    Application,
    BucketSummary,
    DigestEntry,
    DigestPage,
    Message,
    Nack,
    OperatorBroadcast,
    Ping,
    PingRequest,
    Relayed,
    StateDigest,
    Statement,
)
from cluster.gossip.statements import read_statement

PAYLOAD_FORMAT = 1
BUCKETS = 64
_PAGE_ENTRIES_MAX = 64


def encode_message(message: Message) -> bytes:
    """Encode one message."""
    return encode_document(_fields(message))


def join_messages(encoded: Iterable[bytes]) -> bytes:
    """Build a datagram payload from messages that were already encoded to measure them."""
    parts = list(encoded)
    return bytes((PAYLOAD_FORMAT, len(parts))) + b"".join(
        len(part).to_bytes(2, "big") + part for part in parts
    )


def decode_payload(payload: bytes) -> tuple[Message, ...]:
    """Decode a payload, skipping unknown messages, or raise `DecodeError`."""
    if len(payload) < 2 or payload[0] != PAYLOAD_FORMAT:
        raise DecodeError("unknown payload format")
    messages: list[Message] = []
    message_count = payload[1]
    offset = 2
    for _ in range(message_count):
        begin = offset + 2
        offset = begin + int.from_bytes(payload[offset:begin], "big")
        if offset > len(payload):
            raise DecodeError("payload is truncated")
        message = decode_message(payload[begin:offset])
        if message is not None:
            messages.append(message)
    if offset != len(payload):
        raise DecodeError("payload has trailing bytes")
    return tuple(messages)


def decode_message(data: bytes) -> Message | None:
    """Decode a message, or raise `DecodeError`. Returns None for an unknown type."""
    try:
        document = decode_document(data)
    except DecodeError:
        raise
    except Malformed as error:
        raise DecodeError(str(error)) from None
    if not document:
        raise DecodeError("message has no tag")
    tag = read_number(document[0])
    reader = _READERS.get(tag)
    return None if reader is None else reader(document[1:])


def _fields(message: Message) -> Fields:
    """Return a message's tag and fields. `_READERS` has the same tags."""
    match message:
        case Ping(nonce=nonce, target=target, view_digest=digest, is_bare=is_bare):
            return (1, nonce, target, digest, is_bare, *_log_digest_field(message.log_digest))
        case Ack(nonce=nonce, view_digest=digest):
            return (2, nonce, digest, *_log_digest_field(message.log_digest))
        case PingRequest(nonce=nonce, target=target, address=address):
            return (3, nonce, target, address)
        case Nack(nonce=nonce):
            return (4, nonce)
        case Relayed(datagram=datagram):
            return (5, datagram)
        case BucketSummary(buckets=buckets):
            return (6, struct.pack(f">{BUCKETS}Q", *buckets))
        case DigestPage(begin=begin, end=end, entries=entries, is_reply=is_reply):
            return (7, begin, end, tuple(_write_entry(entry) for entry in entries), is_reply)
        case StateDigest(entries=entries):
            return (8, tuple(_write_entry(entry) for entry in entries))
        case OperatorBroadcast(record=record):
            return (9, record)
        case Application(channel=channel, priority=priority, payload=payload):
            return (10, channel, priority, payload)
        case Statement(encoded=encoded):
            return (11, encoded)


def _log_digest_field(digest: int) -> Fields:
    """Return the optional last field of a ping or ack, which is omitted if it is 0."""
    return (digest,) if digest else ()


def _write_entry(entry: DigestEntry) -> Value:
    version = entry.version
    return (bytes(entry.node_id), version.epoch, version.sequence, entry.content_hash)


def _read_entry(value: Value) -> DigestEntry:
    node_id, epoch, sequence, content_hash = take(read_array(value, 16), 4)
    return DigestEntry(
        node_id=read_node_id(node_id),
        version=read_version(epoch, sequence),
        content_hash=read_number(content_hash),
    )


def _read_ping(fields: Fields) -> Ping:
    nonce, target, digest, is_bare = take(fields, 4, False)
    return Ping(
        nonce=read_number(nonce),
        target=read_node_id(target),
        view_digest=read_number(digest),
        is_bare=is_bare is True,
        log_digest=_read_log_digest(fields[4:]),
    )


def _read_ack(fields: Fields) -> Ack:
    nonce, digest = take(fields, 2)
    return Ack(
        nonce=read_number(nonce),
        view_digest=read_number(digest),
        log_digest=_read_log_digest(fields[2:]),
    )


def _read_log_digest(optional_fields: Fields) -> int:
    value = optional_fields[0] if optional_fields else 0
    return value if type(value) is int and value > 0 else 0


def _first(fields: Fields) -> Value:
    return take(fields, 1)[0]


def _read_ping_request(fields: Fields) -> PingRequest:
    nonce, target, address = take(fields, 3)
    return PingRequest(
        nonce=read_number(nonce), target=read_node_id(target), address=read_address(address)
    )


def _read_nack(fields: Fields) -> Nack:
    return Nack(nonce=read_number(_first(fields)))


def _read_relayed(fields: Fields) -> Relayed:
    return Relayed(datagram=read_bytes(_first(fields)))


def _read_summary(fields: Fields) -> BucketSummary:
    packed = read_bytes(_first(fields))
    if len(packed) != 8 * BUCKETS:
        raise DecodeError("summary has the wrong size")
    return BucketSummary(buckets=struct.unpack(f">{BUCKETS}Q", packed))


def _read_page(fields: Fields) -> DigestPage:
    begin, end, entries, is_reply = take(fields, 4, False)
    return DigestPage(
        begin=read_node_id(begin),
        end=read_node_id(end),
        entries=tuple(_read_entry(item) for item in read_array(entries, _PAGE_ENTRIES_MAX)),
        is_reply=is_reply is True,
    )


def _read_state_digest(fields: Fields) -> StateDigest:
    entries = read_array(_first(fields), _PAGE_ENTRIES_MAX)
    return StateDigest(entries=tuple(_read_entry(entry) for entry in entries))


def _read_operator_record(fields: Fields) -> OperatorBroadcast:
    return OperatorBroadcast(record=read_bytes(_first(fields)))


def _read_application(fields: Fields) -> Application:
    channel, priority, payload = take(fields, 3)
    return Application(
        channel=read_number(channel), priority=read_number(priority), payload=read_bytes(payload)
    )


def _read_statement(fields: Fields) -> Statement | None:
    return read_statement(read_bytes(_first(fields)))


_READERS: dict[int, Callable[[Fields], Message | None]] = {
    1: _read_ping,
    2: _read_ack,
    3: _read_ping_request,
    4: _read_nack,
    5: _read_relayed,
    6: _read_summary,
    7: _read_page,
    8: _read_state_digest,
    9: _read_operator_record,
    10: _read_application,
    11: _read_statement,
}
