"""`esnode.api.conversation` of release 0.1.0, on top of `connection`. The agent does not use it."""

import contextlib
from collections.abc import Mapping

import trio

from esnode.api.connection import (
    BLOCK_BYTES,
    HEAD_BYTES_MAX,
    Client,
    Connection,
    HttpConnection,
    client_of,
)
from esnode.api.web import ASGIApp, Receive, Scope, Send

__all__ = ["BLOCK_BYTES", "HEAD_BYTES_MAX", "Client", "Connection", "Conversation", "client_of"]

LEFT_OVER_BYTES_MAX = 1 << 20
LEFT_OVER_SECONDS = 1.0


class Conversation:
    """Serves one connection step by step: call `wait` and `answer` in turn.

    `HttpConnection` runs in a background task, and hands each request over through a channel.
    """

    def __init__(
        self,
        connection: Connection,
        application: ASGIApp,
        *,
        client: Client,
        patience_seconds: float,
        state: Mapping[str, object],
    ) -> None:
        self._application = application
        self._queue, self._requests = trio.open_memory_channel[
            tuple[Scope, Receive, Send, trio.Event]
        ](0)
        http = HttpConnection(
            connection, self._enqueue, client=client, idle_seconds=patience_seconds
        )
        trio.lowlevel.spawn_system_task(self._run, http, state)

    async def _run(self, http: HttpConnection, state: Mapping[str, object]) -> None:
        with self._queue, contextlib.suppress(Exception):
            await http.run(state)

    async def _enqueue(self, scope: Scope, receive: Receive, send: Send) -> None:
        done = trio.Event()
        await self._queue.send((scope, receive, send, done))
        await done.wait()

    async def wait(self) -> Scope | None:
        """Return the next request, or None once the connection has closed."""
        try:
            scope, self._receive, self._send, self._done = await self._requests.receive()
        except trio.EndOfChannel:
            return None
        return scope

    async def answer(self, scope: Scope) -> bool:
        """Run the application; the next `wait` reports whether the connection is still open."""
        try:
            await self._application(scope, self._receive, self._send)
        finally:
            self._done.set()
        return True
