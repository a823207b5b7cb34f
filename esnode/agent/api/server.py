"""Accepts, limits and closes HTTP connections.

A misbehaving client affects only its own connection. At the limit, a new connection evicts one of
the client with the most connections, so no client can lock others out.
"""

import ipaddress
import socket
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache

import structlog
import trio

from cluster.base import system
from esnode.agent.api.certificate import Certificate
from esnode.agent.api.connection import Client, Connection, HttpConnection, client_of
from esnode.agent.api.web import ASGIApp, Receive, Scope, Send, error_response
from esnode.base.socket_access import GROUP, USERS_GROUP

log = structlog.get_logger("esnode.server")

CONNECTIONS_MAX = 512
"""Half of the usual limit of open files, so that collectors can always open theirs."""
RESERVED_FILES = 44
"""File descriptors reserved for collectors when the open-file limit is low."""


def connections_max() -> int:
    """Return the connection limit, scaled to the open-file limit."""
    files_max = system.open_files_max()
    if files_max is None:
        return CONNECTIONS_MAX
    return max(1, min(CONNECTIONS_MAX, files_max // 2, files_max - RESERVED_FILES))


CONTROL_CONNECTIONS_MAX = 32
"""A separate limit, so that a full TCP port does not block the control socket."""

KEEP_ALIVE_SECONDS = 75.0
"""Longer than the usual scrape interval; also how long a request may take to be sent."""

FULL_SECONDS = 600.0
"""The minimum interval between warnings about the connection limit."""


class Server:
    """Serves one ASGI application on listening sockets.

    Each accepted connection gets a task that runs an `HttpConnection`. `_open` holds them all, so
    that a new connection can evict one at the limit, and `close` can end them. The control socket
    passes `is_allowed` and `caller_of` to check and identify its callers.
    """

    def __init__(
        self,
        application: ASGIApp,
        *,
        certificate: Certificate | None = None,
        keep_alive_seconds: float = KEEP_ALIVE_SECONDS,
        places: int | None = None,
        is_allowed: Callable[[socket.socket], Awaitable[bool]] | None = None,
        caller_of: Callable[[socket.socket], object] | None = None,
    ) -> None:
        """`places` is the connection limit; `caller_of` sets `caller` in the ASGI state."""
        self._is_allowed = is_allowed
        self._caller_of = caller_of
        self._application = application
        self._keep_alive_seconds = keep_alive_seconds
        self._certificate = certificate
        self._connections_max = connections_max() if places is None else places
        self._open: dict[Connection, HttpConnection] = {}
        self._owners: dict[Connection, object] = {}
        """The client of each open connection: its address, or on the control socket its user."""
        self._accepting = trio.CancelScope()
        self._all_closed = trio.Event()
        self._warned_full_seconds: float | None = None

    async def run(
        self,
        sockets: Sequence[socket.socket],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Serve until cancelled, or until `close` has ended every connection."""
        listeners = [trio.SocketListener(trio.socket.from_stdlib_socket(sock)) for sock in sockets]
        async with trio.open_nursery() as connections:
            with self._accepting:
                async with trio.open_nursery() as accepting:
                    if self._certificate is not None:
                        accepting.start_soon(self._certificate.keep_fresh)
                    task_status.started()
                    await trio.serve_listeners(
                        self._serve_connection, listeners, handler_nursery=connections
                    )

    async def close(self, *, grace_seconds: float) -> None:
        """Stop accepting, give responses in progress a grace period, then close all connections."""
        self._accepting.cancel()
        for connection, http in list(self._open.items()):
            await (http.finish() if http.requests_count else _abort(connection))
        if self._open:
            self._all_closed = trio.Event()
            with trio.move_on_after(grace_seconds):
                await self._all_closed.wait()
        for connection in list(self._open):
            await _abort(connection)

    async def _serve_connection(self, stream: trio.SocketStream) -> None:
        client = client_of(stream)
        connection = self._secure(stream)
        is_full = len(self._open) >= self._connections_max
        evicted = self._choose_eviction() if is_full else None
        http = HttpConnection(
            connection, self._application, client=client, idle_seconds=self._keep_alive_seconds
        )
        state = self._state_of(connection)
        self._open[connection] = http
        self._owners[connection] = getattr(state.get("caller"), "uid", client_key(client))
        try:
            if evicted is not None:
                del self._open[evicted]
                await _abort(evicted)
            if not await self._is_caller_allowed(stream):
                http = HttpConnection(connection, _forbid, client=client, idle_seconds=1.0)
                await http.finish()
            await http.run(state)
        except* trio.ClosedResourceError:
            pass  # closed by shutdown or eviction
        except* Exception as errors:  # one connection must not stop the server
            log.debug("connection_failed", errors=[repr(error) for error in errors.exceptions])
        finally:
            self._open.pop(connection, None)
            del self._owners[connection]
            if not self._open:
                self._all_closed.set()
            await _abort(connection)

    def _choose_eviction(self) -> Connection:
        """Choose the connection to evict: the busiest client's oldest, preferring idle ones."""
        now = trio.current_time()
        last_warned_at = self._warned_full_seconds
        if last_warned_at is None or now - last_warned_at >= FULL_SECONDS:
            log.warning("connections_full", connections=len(self._open))
            self._warned_full_seconds = now
        counts = Counter(self._owners[connection] for connection in self._open)

        def weight(connection: Connection) -> tuple[int, bool, float]:
            http = self._open[connection]
            return -counts[self._owners[connection]], http.requests_count > 0, http.since_seconds

        return min(self._open, key=weight)

    def _secure(self, stream: trio.SocketStream) -> Connection:
        if self._certificate is None:
            return stream
        context = self._certificate.context
        return trio.SSLStream(stream, context, server_side=True, https_compatible=True)

    def _state_of(self, connection: Connection) -> dict[str, object]:
        if self._caller_of is None or not isinstance(connection, trio.SocketStream):
            return {}
        return {"caller": self._caller_of(connection.socket)}  # type: ignore[arg-type]  # wrapped

    async def _is_caller_allowed(self, stream: trio.SocketStream) -> bool:
        if self._is_allowed is None:
            return True
        return await self._is_allowed(stream.socket)  # type: ignore[arg-type]  # trio's wraps it


@lru_cache(maxsize=2 * CONNECTIONS_MAX)
def client_key(client: Client) -> str:
    """Identify a client by its IPv4 address or IPv6 /64, since a host can use a whole /64."""
    host = "" if client is None else client[0].partition("%")[0]
    if ":" not in host:
        return host
    address = ipaddress.IPv6Address(host)
    return str(address.ipv4_mapped or ipaddress.IPv6Network((address, 64), strict=False))


async def _forbid(scope: Scope, receive: Receive, send: Send) -> None:
    message = (
        f"only root, the agent's user, the group {USERS_GROUP} and the group {GROUP} may use this "
        f"socket; to run jobs, ask an administrator to add you to {USERS_GROUP}"
    )
    await error_response(message, 403, "not-allowed")(scope, receive, send)


async def _abort(connection: Connection) -> None:
    """Close immediately, waking any blocked task with an error."""
    with trio.CancelScope(shield=True) as scope:
        scope.cancel()
        await connection.aclose()
