"""Stream framing: a big-endian u32 length, then a document `[1, kind, ...]`.

Fields are only appended. Readers ignore extra fields and unknown kinds.
"""

import struct
from dataclasses import field
from typing import TypeAlias

from cluster.base.codec import (
    DOCUMENT_BYTES_MAX,
    Document,
    Value,
    append_bytes_field,
    decode_document,
    encode_document,
    read_trailing_bytes,
)
from cluster.base.errors import Malformed, Misuse
from cluster.base.fields import read_bytes, read_printable
from cluster.base.structs import dataclass
from cluster.gossip.fields import ADDRESS_CHARACTERS_MAX
from cluster.gossip.messages import Address
from cluster.identity.keyring import CERTIFICATE_BYTES_MAX

FRAME_FORMAT = 1
BODY_BYTES_MAX = DOCUMENT_BYTES_MAX - 512
"""Largest request or response part, leaving room for framing."""
KIND_CHARACTERS_MAX = 64
VERSION_CHARACTERS_MAX = 64
LINE_CHARACTERS_MAX = 300

_LENGTH = struct.Struct(">I")
_PART_HEAD = encode_document((FRAME_FORMAT, "part", b""))[:-2]
"""The encoded prefix of a response part, without the two bytes that encode the empty body."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Hello:
    """The first frame from each side, with its certificates and addresses."""

    certificate: bytes = field(repr=False)
    """The sender's DER certificate, as used for TLS."""
    issuer_certificate: bytes = field(repr=False)
    advertised: Address
    """The sender's advertised address; empty if unknown."""
    seen: Address
    """The receiver's address as seen by the sender; a client's port is ephemeral."""
    agent_version: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """An RPC request. Requests are not pipelined."""

    kind: str
    body: bytes = field(repr=False, default=b"")


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """One part of a response."""

    body: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class End:
    """Ends a successful response."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """Ends a response with an error message."""

    line: str


Frame: TypeAlias = Hello | Request | Part | End | Fault


def encode_frame(frame: Frame) -> bytes:
    """Encode a length-prefixed frame. Raises `Misuse` if it is too large."""
    if isinstance(frame, Part):  # fast path for the most common and largest frames
        document = append_bytes_field(_PART_HEAD, frame.body)
    else:
        document = encode_document((FRAME_FORMAT, *_fields(frame)))
    if len(document) > DOCUMENT_BYTES_MAX:
        raise Misuse(f"frame has {len(document)} bytes; at most {DOCUMENT_BYTES_MAX} are allowed")
    return _LENGTH.pack(len(document)) + document


def decode_frame(data: bytes) -> Frame | None:
    """Decode a frame without its length prefix, or raise `Malformed`. Unknown kinds are None."""
    content = read_trailing_bytes(_PART_HEAD, data)
    if content is not None:
        return Part(body=content)
    document = decode_document(data)
    # True equals 1, but is not a format number.
    if len(document) < 2 or document[0] is True or document[0] != FRAME_FORMAT:
        raise Malformed("frame has an unknown format")
    kind = read_printable(document[1], KIND_CHARACTERS_MAX)
    fields = document[2:]
    match kind:
        case "hello":
            return _read_hello(fields)
        case "request":
            name, body = _take(fields, 2)
            return Request(kind=read_printable(name, KIND_CHARACTERS_MAX), body=read_bytes(body))
        case "part":
            (body,) = _take(fields, 1)
            return Part(body=read_bytes(body))
        case "end":
            return End()
        case "fault":
            (line,) = _take(fields, 1)
            return Fault(line=_read_error_message(line))
        case _:
            return None


class FrameReader:
    """Splits a byte stream into length-prefixed documents."""

    __slots__ = ("_buffer",)

    def __init__(self) -> None:
        self._buffer = bytearray()

    @property
    def is_within_frame(self) -> bool:
        """Whether unconsumed bytes are buffered."""
        return bool(self._buffer)

    def feed(self, data: bytes) -> None:
        """Append received bytes."""
        self._buffer += data

    def next_document(self) -> bytes | None:
        """Return the next complete document, or None.

        Raises:
            Malformed: the length is invalid; the stream is unusable afterwards.
        """
        if len(self._buffer) < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(self._buffer)
        if not 0 < length <= DOCUMENT_BYTES_MAX:
            raise Malformed(f"frame has {length} bytes; expected 1 to {DOCUMENT_BYTES_MAX}")
        end = _LENGTH.size + length
        if len(self._buffer) < end:
            return None
        document = bytes(self._buffer[_LENGTH.size : end])
        del self._buffer[:end]
        return document


def _fields(frame: Hello | Request | End | Fault) -> Document:
    match frame:
        case Hello():
            return (
                "hello",
                frame.certificate,
                frame.issuer_certificate,
                frame.advertised,
                frame.seen,
                frame.agent_version,
            )
        case Request(kind=kind, body=body):
            return ("request", kind, body)
        case End():
            return ("end",)
        case Fault(line=line):
            return ("fault", line[:LINE_CHARACTERS_MAX])


def _read_hello(fields: Document) -> Hello:
    certificate, issuer, advertised, observed, version = _take(fields, 5)
    return Hello(
        certificate=_read_certificate(certificate),
        issuer_certificate=_read_certificate(issuer),
        advertised=Address(read_printable(advertised, ADDRESS_CHARACTERS_MAX)),
        seen=Address(read_printable(observed, ADDRESS_CHARACTERS_MAX)),
        agent_version=read_printable(version, VERSION_CHARACTERS_MAX),
    )


def _take(fields: Document, count: int) -> Document:
    if len(fields) < count:
        raise Malformed("frame lacks a field")
    return fields[:count]


def _read_certificate(value: Value) -> bytes:
    data = read_bytes(value)
    if not 0 < len(data) <= CERTIFICATE_BYTES_MAX:
        raise Malformed("hello has a missing or oversized certificate")
    return data


def _read_error_message(value: Value) -> str:
    """Truncate and sanitize a peer's error message."""
    if not isinstance(value, str):
        raise Malformed("error frame has no message")
    return "".join(
        character if character.isprintable() else " " for character in value[:LINE_CHARACTERS_MAX]
    )
