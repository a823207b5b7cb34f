"""One connection's requests and answers, between h11 and an ASGI application.

Its own file because it is the whole of HTTP's order of things; who may connect, for how long and
how many is the server's business. An answer's head waits for its first piece, so that most answers
are one write.
"""

from time import gmtime, strftime
from typing import TYPE_CHECKING
from urllib.parse import unquote

import h11
import trio

from esnode.runtime.clock import unix_seconds

if TYPE_CHECKING:
    from collections.abc import Mapping

    from esnode.api.web import ASGIApp, Scope

BLOCK_BYTES = 1 << 16
HEAD_BYTES_MAX = 16 * 1024
LEFT_OVER_BYTES_MAX = 1 << 20
"""So much of a body that nobody wanted is taken, as its sender may not hear the answer before."""
LEFT_OVER_SECONDS = 1.0

_DISCONNECTED: "Scope" = {"type": "http.disconnect"}

Connection = trio.SocketStream | trio.SSLStream[trio.SocketStream]


Client = tuple[str, int] | None
"""Address and port of whoever has connected; None on a unix socket, or when it has left."""


class Conversation:
    """What is said over one connection. `wait` and `answer` take turns until one says the end."""

    def __init__(
        self,
        connection: Connection,
        application: "ASGIApp",
        *,
        client: Client,
        patience_seconds: float,
        state: "Mapping[str, object]",
    ) -> None:
        self._connection = connection
        self._application = application
        self._client = client
        self._patience_seconds = patience_seconds
        self._state = state
        self._is_head_wanted = False
        self._has_left = False
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._head = b""
        self._ahead_bytes = 0
        self._listening = trio.CancelScope()

    async def wait(self) -> "Scope | None":
        """The next request; None where none comes, or none that can be understood."""
        try:
            with trio.move_on_after(self._patience_seconds):
                request = await self._next()
                return self._scope(request) if isinstance(request, h11.Request) else None
        except h11.RemoteProtocolError as error:
            await self._refuse(error.error_status_hint)
        return None

    async def answer(self, scope: "Scope") -> bool:
        """Have the application answer; whether another request may follow."""
        self._head = b""
        self._ahead_bytes = 0
        self._is_head_wanted = scope["method"] == "HEAD"
        await self._application(scope, self._receive, self._send)
        if self._has_left:
            return False
        with trio.move_on_after(LEFT_OVER_SECONDS):
            await self._skip_body()
        if self._http.our_state is h11.DONE and self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
            return True
        return False

    @property
    def _is_answered(self) -> bool:
        return self._http.our_state in (h11.DONE, h11.MUST_CLOSE)

    async def _skip_body(self) -> None:
        taken = 0
        while self._http.their_state is h11.SEND_BODY and taken < LEFT_OVER_BYTES_MAX:
            event = await self._next()
            taken += len(event.data) if isinstance(event, h11.Data) else 0

    async def _next(self) -> h11.Event | type[h11.NEED_DATA | h11.PAUSED]:
        while True:
            event = self._http.next_event()
            if event is not h11.NEED_DATA:
                return event
            if self._http.they_are_waiting_for_100_continue:
                going_on = h11.InformationalResponse(status_code=100, headers=[])
                await self._connection.send_all(self._http.send(going_on) or b"")
            self._http.receive_data(bytes(await self._connection.receive_some(BLOCK_BYTES)))

    def _scope(self, request: h11.Request) -> "Scope":
        path, _, query = request.target.partition(b"?")
        return {
            "type": "http",
            "asgi": {"version": "3.0"},
            "http_version": request.http_version.decode(),
            "method": request.method.decode(),
            "path": unquote(path.decode("latin-1")),
            "raw_path": path,
            "query_string": query,
            "headers": list(request.headers),
            "client": self._client,
            "state": dict(self._state),
        }

    async def _receive(self) -> "Scope":
        """The application's question for more of the body, or for the end of its client.

        That end is also the end of the answer, and whatever makes the rest of it senseless. So
        nobody listens for ever, whatever the client does: each listener holds a connection.
        """
        try:
            with trio.CancelScope() as self._listening:  # `_send` ends it
                if self._http.their_state is h11.SEND_BODY and not self._is_over:
                    return await self._receive_body()
                while not self._is_over and self._ahead_bytes < HEAD_BYTES_MAX:
                    ahead = await self._connection.receive_some(BLOCK_BYTES)
                    if not ahead:
                        break
                    self._http.receive_data(bytes(ahead))
                    self._ahead_bytes += len(ahead)
        except h11.RemoteProtocolError:
            pass  # an answer may still reach whoever sent this
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            self._has_left = True
        return _DISCONNECTED

    @property
    def _is_over(self) -> bool:
        return self._is_answered or self._has_left or self._http.their_state is h11.ERROR

    async def _receive_body(self) -> "Scope":
        with trio.move_on_after(self._patience_seconds):
            event = await self._next()
            if isinstance(event, h11.Data):
                return {"type": "http.request", "body": bytes(event.data), "more_body": True}
            if isinstance(event, h11.EndOfMessage):
                return {"type": "http.request", "body": b"", "more_body": False}
        return _DISCONNECTED

    async def _send(self, message: "Scope") -> None:
        """What the application answers."""
        if message["type"] == "http.response.start":
            headers = [*message["headers"], (b"date", _date())]
            response = h11.Response(status_code=message["status"], headers=headers)
            self._head = self._http.send(response) or b""
            return
        if self._is_answered or self._has_left:
            return
        text, self._head = self._head, b""
        if (body := message.get("body", b"")) and not self._is_head_wanted:
            text += self._http.send(h11.Data(data=body)) or b""
        if self._is_head_wanted or not message.get("more_body", False):
            text += self._http.send(h11.EndOfMessage()) or b""
        try:
            await self._connection.send_all(text)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            self._has_left = True  # no fault of the application
        if self._is_over:
            self._listening.cancel()

    async def _refuse(self, status: int) -> None:
        if self._http.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            return
        await self._send(
            {
                "type": "http.response.start",
                "status": status,
                "headers": [(b"connection", b"close"), (b"content-length", b"0")],
            }
        )
        await self._send({"type": "http.response.body"})


def client_of(stream: trio.SocketStream) -> Client:
    """Who has connected, by its address."""
    try:
        address = stream.socket.getpeername()
    except OSError:
        return None
    return (str(address[0]), int(address[1])) if isinstance(address, tuple) else None


def _date() -> bytes:
    return strftime("%a, %d %b %Y %H:%M:%S GMT", gmtime(unix_seconds())).encode()
