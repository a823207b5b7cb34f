"""A framed, mutually authenticated TLS connection with bounded buffers.

After the TLS handshake, each side sends a *hello* frame with its certificates and addresses.
Requests and responses follow; `stream_frames` has the format.

Connection errors raise `StreamFailed` and invalid frames raise `Malformed`. Callers set timeouts.
"""

import ssl
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress

import trio

from cluster.base.errors import Malformed
from cluster.base.structs import dataclass
from cluster.gossip.messages import Address
from cluster.transport.stream_frames import Frame, FrameReader, Hello, decode_frame, encode_frame

HelloFactory = Callable[[Address], Hello]
"""Builds the local hello frame for a peer at the given address."""

_BATCH_BYTES = 128 * 1024
"""Frames are batched up to this size, since each send costs a scheduler pass."""


class StreamFailed(Exception):
    """Communication with a peer failed."""


class StreamRefused(StreamFailed):
    """The peer rejected a request; the message ends with its reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerHello:
    """A peer that has proved possession of its key, but not yet its membership."""

    hello: Hello
    source: Address
    """The remote socket address; a client's port is ephemeral."""


@dataclass(slots=True)
class StreamTraffic:
    """Frame byte counters, excluding TLS, TCP and IP overhead."""

    received_bytes_total: int = 0
    sent_bytes_total: int = 0


class PeerConnection:
    """The client or server end of a peer connection."""

    def __init__(
        self,
        stream: trio.SocketStream,
        context: ssl.SSLContext,
        *,
        peer_address: Address,
        is_server: bool,
        traffic: StreamTraffic,
    ) -> None:
        # close_notify is unnecessary, because every response has an end frame.
        self._stream = trio.SSLStream(stream, context, server_side=is_server, https_compatible=True)
        self._peer_address = peer_address
        self._traffic = traffic
        self._reader = FrameReader()

    async def begin(self, introduce: HelloFactory) -> PeerHello:
        """Perform the TLS handshake and exchange hello frames.

        Raises:
            StreamFailed: the certificate is untrusted or the connection failed.
            Malformed: the hello is missing or does not match the TLS certificate.
        """
        own_hello = introduce(self._peer_address)
        with _translate_stream_errors():
            await handshake(self._stream)
        await self.send(own_hello)
        hello = await self.receive()
        if hello is None:
            raise StreamFailed("connection closed during the handshake")
        if not isinstance(hello, Hello):
            raise Malformed("first frame is not a hello")
        if self._stream.getpeercert(binary_form=True) != hello.certificate:
            raise Malformed("hello certificate differs from the TLS certificate")
        return PeerHello(hello=hello, source=self._peer_address)

    async def send(self, frame: Frame) -> None:
        """Send a frame, blocking while the peer does not read."""
        await self._send(encode_frame(frame))

    async def send_many(self, frames: Iterable[Frame]) -> None:
        """Send frames in order, batching small ones."""
        buffer = bytearray()
        for frame in frames:
            buffer += encode_frame(frame)
            if len(buffer) >= _BATCH_BYTES:
                await self._send(buffer)
                buffer.clear()
        if buffer:
            await self._send(buffer)

    async def _send(self, data: bytes | bytearray) -> None:
        with _translate_stream_errors():
            await self._stream.send_all(data)
        self._traffic.sent_bytes_total += len(data)

    async def receive(self) -> Frame | None:
        """Return the next frame of a known kind, or None if the peer closed between frames."""
        while True:
            document = self._reader.next_document()
            if document is not None:
                frame = decode_frame(document)
                if frame is not None:
                    return frame
                continue
            with _translate_stream_errors():
                data = await self._stream.receive_some()
            if not data:
                if self._reader.is_within_frame:
                    raise StreamFailed("connection closed within a frame")
                return None
            self._traffic.received_bytes_total += len(data)
            self._reader.feed(bytes(data))

    async def abort(self) -> None:
        """Close immediately, even under cancellation."""
        with trio.CancelScope(shield=True):
            await trio.aclose_forcefully(self._stream)


async def handshake(stream: trio.SSLStream[trio.SocketStream]) -> None:
    """Perform the TLS handshake. On failure, send the alert that gives the peer the reason."""
    try:
        await stream.do_handshake()
    except trio.BrokenResourceError:
        # trio leaves the alert in a private buffer; without it the peer sees only a disconnect.
        with suppress(trio.BrokenResourceError, AttributeError):
            await stream.transport_stream.send_all(stream._outgoing.read())
        raise


@contextmanager
def _translate_stream_errors() -> Iterator[None]:
    try:
        yield
    except trio.BrokenResourceError as error:
        raise StreamFailed(_explain(error.__cause__)) from None
    except trio.ClosedResourceError:
        raise StreamFailed("connection closed locally") from None


def _explain(cause: BaseException | None) -> str:
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"peer certificate is not from this cluster ({cause.verify_message})"
    if isinstance(cause, ssl.SSLEOFError):
        return "connection closed during the handshake; the peer may have too many connections"
    if isinstance(cause, ssl.SSLError):
        reason = (cause.reason or "not TLS").lower().replace("_", " ")
        if "alert" in reason:
            return f"peer rejected this node's certificate ({reason})"
        return f"TLS: {reason}"
    if isinstance(cause, OSError) and cause.strerror:
        return cause.strerror.lower()
    return "connection lost"
