"""Runs hypercorn's HTTP/1.1 protocol on one accepted connection.

`hypercorn.trio.serve` exits when one connection raises, writes under a cancellation shield, and
has no connection limit. So `server` accepts connections, and this module moves their bytes. It
uses hypercorn internals, which is why `pyproject.toml` pins the minor version.
"""

import contextlib
import sys
from collections.abc import Mapping
from math import inf
from typing import Any

import h11
import structlog
import trio
from hypercorn.config import Config
from hypercorn.events import Closed, Event, RawData
from hypercorn.protocol.events import Event as StreamEvent
from hypercorn.protocol.events import StreamClosed
from hypercorn.protocol.h11 import H11Protocol
from hypercorn.trio.task_group import TaskGroup
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import ConnectionState

from esnode.agent.api.web import BODY_TIMEOUT, ASGIApp, Scope

log = structlog.get_logger("esnode.server")

BLOCK_BYTES = 1 << 16
HEAD_BYTES_MAX = 16 * 1024
LINGER_SECONDS = 1.0
"""After one side has finished sending, the time that the other gets to finish."""

Connection = trio.SocketStream | trio.SSLStream[trio.SocketStream]
Client = tuple[str, int] | None
"""The peer's address and port; None on a unix socket or after a disconnect."""

_CONFIG = Config()
_CONFIG.h11_max_incomplete_size = HEAD_BYTES_MAX
_CONFIG.keep_alive_max_requests = sys.maxsize
_CONFIG.include_server_header = False
_CONFIG.errorlog = None
_DISCONNECTED = (trio.BrokenResourceError, trio.ClosedResourceError)


class _Http1Only(H11Protocol):
    async def _check_protocol(self, event: object) -> None:
        """Ignore upgrades to HTTP/2, whose streams would bypass the connection limit."""

    async def stream_send(self, event: StreamEvent) -> None:
        """When a handler returns, keep the connection only if the exchange was complete.

        hypercorn would keep the client of a broken response waiting, and go on reading a refused
        request, until the idle timeout.
        """
        await super().stream_send(event)
        if isinstance(event, StreamClosed):
            if {self.connection.our_state, self.connection.their_state} != {h11.DONE}:
                await self.context.terminated.set()
            await super()._maybe_recycle()

    async def _maybe_recycle(self) -> None:
        """Leave that to `stream_send`.

        hypercorn also calls this at a request's end, where a shutdown would lose the response.
        """


class HttpConnection:
    """Serves requests until the client disconnects or stays idle for too long.

    One task reads from the stream, and `run` feeds the bytes to hypercorn's protocol. The protocol
    calls `_call_app` for each request and `_send` for each piece of output. Every timeout is the
    deadline of one cancel scope, `_lifetime`.
    """

    def __init__(
        self, stream: Connection, app: ASGIApp, *, client: Client, idle_seconds: float
    ) -> None:
        self.client = client
        self.requests_count = 0
        """Requests in progress."""
        self.since_seconds = trio.current_time()
        """When the connection last became busy or idle."""
        self._stream = stream
        self._app = app
        self._idle_seconds = idle_seconds
        self._context = WorkerContext(None)
        self._lifetime = trio.CancelScope(deadline=self.since_seconds + idle_seconds)
        self._send_lock = trio.Lock()
        self._is_closing = False

    async def run(self, state: Mapping[str, object]) -> None:
        """Serve the connection; `state` becomes the ASGI state of each request."""
        is_tls = isinstance(self._stream, trio.SSLStream)
        async with TaskGroup() as tasks:
            protocol = _Http1Only(
                self._call_app,  # type: ignore[arg-type]
                _CONFIG,
                self._context,
                tasks,
                ConnectionState(dict(state)),
                is_tls,
                self.client,
                None,
                self._send,
            )
            # The protocol pauses during a response. Reading ahead notices a disconnect meanwhile.
            sender, unparsed = trio.open_memory_channel[bytes](1)
            with self._lifetime:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._read, sender)
                    async for data in unparsed:
                        await protocol.handle(RawData(data))
                    if self.requests_count or protocol.stream:  # half-closed: await the response
                        await self.finish()
                        await trio.sleep_forever()
            await trio.aclose_forcefully(self._stream)
            with trio.fail_after(LINGER_SECONDS):
                await protocol.handle(Closed())

    async def finish(self) -> None:
        """Close the connection after the response in progress."""
        await self._context.terminated.set()

    async def _read(self, sender: trio.MemorySendChannel[bytes]) -> None:
        with sender, contextlib.suppress(*_DISCONNECTED, trio.TooSlowError):
            while data := await self._stream.receive_some(BLOCK_BYTES):
                if not self._is_closing:
                    with trio.fail_after(2 * LINGER_SECONDS):
                        await sender.send(bytes(data))
        self._close_soon()

    def _close_soon(self) -> None:
        """Record that one direction has ended; the second call closes at once."""
        self._lifetime.deadline = trio.current_time() + (0 if self._is_closing else LINGER_SECONDS)
        self._is_closing = True

    async def _send(self, event: Event) -> None:
        try:
            if isinstance(event, RawData) and event.data:
                async with self._send_lock:
                    await self._stream.send_all(event.data)
            elif isinstance(event, Closed):
                # Closing with unread input would reset the connection and discard the response.
                self._close_soon()
                async with self._send_lock:
                    if isinstance(self._stream, trio.SocketStream):
                        await self._stream.send_eof()
                    else:
                        await self._stream.aclose()
        except _DISCONNECTED:
            self._lifetime.cancel()

    async def _call_app(self, scope: Scope, receive: Any, send: Any, *_: object) -> None:
        if scope["type"] != "http":
            await send({"type": "websocket.close"})
            self._close_soon()
            return
        self._count_request(+1)
        try:
            await self._app({**scope, BODY_TIMEOUT: self._idle_seconds}, receive, send)
        except Exception as error:  # clients can cause these; routes log their own faults
            log.debug("connection_failed", errors=[repr(error)])
            self._lifetime.cancel()
        finally:
            self._count_request(-1)

    def _count_request(self, change: int) -> None:
        self.requests_count += change
        self.since_seconds = trio.current_time()
        if not self._is_closing:
            idle_until = self.since_seconds + self._idle_seconds
            self._lifetime.deadline = inf if self.requests_count else idle_until


def client_of(stream: trio.SocketStream) -> Client:
    """Return the peer's address."""
    try:
        address = stream.socket.getpeername()
    except OSError:
        return None
    return (str(address[0]), int(address[1])) if isinstance(address, tuple) else None
