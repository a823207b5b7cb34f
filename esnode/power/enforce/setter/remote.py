"""Server loop and client for a setter in a separate process.

A frame is a four-byte length and a message; each request gets one reply, in order. Oversized or
malformed frames are rejected, and a partial frame ends the stream. A timeout desynchronizes the
stream, so the client closes it permanently and the request's outcome is unknown.
"""

import contextlib
import socket
import struct
import threading
from collections.abc import Callable
from typing import Protocol

from cluster.base.codec import DOCUMENT_BYTES_MAX
from cluster.base.errors import Malformed, Misuse
from esnode.base.clock import monotonic_seconds
from esnode.power.enforce.setter.messages import (
    Refused,
    Reply,
    Request,
    decode_reply,
    decode_request,
    encode_reply,
    encode_request,
)

DEADLINE_SECONDS = 15.0
"""Longer than the setter's combined deadlines, so that its own errors arrive first."""

_LENGTH = struct.Struct(">I")

Read = Callable[[int], bytes]
"""Reads up to N bytes; empty at end of stream."""
Write = Callable[[bytes], object]
"""Writes all bytes."""


class SetterUnavailable(Exception):
    """The setter is unreachable or timed out."""


class Setter(Protocol):
    """Interface of a local or remote setter."""

    def ask(self, request: Request) -> Reply:
        """Execute a request. Blocks."""
        ...


def serve_setter(read: Read, write: Write, setter: Setter) -> None:
    """Serve requests until the stream closes or fails. Limits stay in place."""
    with contextlib.suppress(OSError):
        while True:
            try:
                data = _read_frame(read)
            except Malformed as error:
                _write_frame(write, encode_reply(Refused(reason=str(error))))
                return
            if data is None:
                return
            _write_frame(write, _handle_request(data, setter))


def _handle_request(data: bytes, setter: Setter) -> bytes:
    try:
        request = decode_request(data)
    except Malformed as error:
        return encode_reply(Refused(reason=str(error)))
    try:
        return encode_reply(setter.ask(request))
    except Misuse as error:
        return encode_reply(Refused(reason=f"cannot encode the reply: {error}"))


class RemoteSetter:
    """A setter at the other end of a connected socket. Safe to use from several threads."""

    def __init__(
        self, connection: socket.socket, *, deadline_seconds: float = DEADLINE_SECONDS
    ) -> None:
        self._connection = connection
        self._deadline_seconds = deadline_seconds
        self._lock = threading.Lock()
        self._closed_reason: str | None = None

    def ask(self, request: Request) -> Reply:
        """Send a request and wait for the reply.

        Raises:
            SetterUnavailable: timeout or lost connection; the request's outcome is unknown.
        """
        with self._lock:
            if self._closed_reason is not None:
                raise SetterUnavailable(self._closed_reason)
            deadline = monotonic_seconds() + self._deadline_seconds
            try:
                self._set_timeout(deadline)
                _write_frame(self._connection.sendall, encode_request(request))
                data = _read_frame(lambda bytes_max: self._receive(bytes_max, deadline))
                if data is None:
                    raise SetterUnavailable("the power helper closed the connection")
                return decode_reply(data)
            except TimeoutError:
                reason = f"the power helper did not answer within {self._deadline_seconds:g} s"
            except OSError as error:
                reason = f"the power helper cannot be reached: {error.strerror or error}"
            except Malformed as error:
                reason = f"the power helper sent a malformed reply: {error}"
            except SetterUnavailable as error:
                reason = str(error)
            self._closed_reason = reason
            self._connection.close()
            raise SetterUnavailable(reason)

    def close(self) -> None:
        """Close the connection. Limits stay in place."""
        with self._lock:
            self._closed_reason = (
                self._closed_reason or "the connection to the power helper was closed"
            )
            self._connection.close()

    def _receive(self, bytes_max: int, deadline: float) -> bytes:
        self._set_timeout(deadline)
        return self._connection.recv(bytes_max)

    def _set_timeout(self, deadline: float) -> None:
        """Let the next socket call last until the deadline at most."""
        remaining_seconds = deadline - monotonic_seconds()
        if remaining_seconds <= 0.0:
            raise TimeoutError
        self._connection.settimeout(remaining_seconds)


def _read_frame(read: Read) -> bytes | None:
    """Return the next message; None at the end of the stream.

    Raises:
        Malformed: the frame is longer than any message.
    """
    header = _read_exactly(read, _LENGTH.size)
    if header is None:
        return None
    (length,) = _LENGTH.unpack(header)
    if length > DOCUMENT_BYTES_MAX:
        raise Malformed(f"message of {length} bytes exceeds the limit of {DOCUMENT_BYTES_MAX}")
    return _read_exactly(read, length)


def _read_exactly(read: Read, length: int) -> bytes | None:
    data = bytearray()
    while len(data) < length:
        chunk = read(length - len(data))
        if not chunk:
            return None
        data += chunk
    return bytes(data)


def _write_frame(write: Write, data: bytes) -> None:
    write(_LENGTH.pack(len(data)) + data)
