"""Peer RPC over TLS, for data too large for a datagram.

Requests on a connection are sequential; a response is any number of parts and an end frame. All
operations have timeouts and bounded buffers. A connection error closes only that connection, but an
unexpected handler exception stops the server. Handlers do their own authorization.
"""

import itertools
import os
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import field
from typing import TypeAlias

import trio

from cluster.base.errors import Malformed, PeerFault
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.gossip.messages import Address
from cluster.transport.addresses import is_ip, one_host, read_socket_address, split_address
from cluster.transport.connection import (
    HelloFactory,
    PeerConnection,
    PeerHello,
    StreamFailed,
    StreamRefused,
    StreamTraffic,
)
from cluster.transport.connection_limiter import ConnectionLimiter, PeerConnectionLimits
from cluster.transport.stream_frames import End, Fault, Part, Request
from cluster.transport.tls import node_id_of

RpcHandler: TypeAlias = Callable[[PeerHello, str, bytes], Awaitable[Iterable[bytes]]]
"""Maps (peer, request kind, body) to response parts of at most `stream_frames.BODY_BYTES_MAX`.
Raising `PeerFault` sends its message to the peer.
"""
ErrorCallback: TypeAlias = Callable[[Address, str], None]
"""Receives a peer address and an error message; must rate-limit its own logging."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamLimits:
    """RPC resource limits and timeouts."""

    callers: PeerConnectionLimits = field(default_factory=PeerConnectionLimits)
    handshake_seconds: float = 5.0
    """Covers the TLS handshake and both hello frames."""
    idle_seconds: float = 30.0
    """Timeout for receiving the next complete request."""
    answer_seconds: float = 10.0
    """Timeout for producing and sending a response."""
    ask_seconds: float = 10.0
    """Total client timeout, including queueing and connecting."""
    answer_bytes_max: int = 16 * 1024 * 1024
    exchanges_max: int = 16
    """Concurrent client requests, each to a different address."""
    pool_size_max: int = 8
    """Idle connections kept for reuse."""
    pool_idle_seconds: float = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class RpcResponse:
    """An RPC response."""

    peer: PeerHello
    parts: tuple[bytes, ...] = field(repr=False)


def _ignore(_address: Address, _line: str) -> None:
    """Discard an error report."""


class StreamServer:
    """Serves peer RPCs."""

    def __init__(
        self,
        *,
        context: ssl.SSLContext,
        introduce: HelloFactory,
        answer: RpcHandler,
        limits: StreamLimits | None = None,
        on_error: ErrorCallback = _ignore,
        is_at_member: Callable[[str], bool] = lambda _host: False,
    ) -> None:
        """`is_at_member` identifies member hosts, which get a separate handshake pool."""
        self._context = context
        self._introduce = introduce
        self._handler = answer
        self._limits = limits or StreamLimits()
        self._on_error = on_error
        self._limiter = ConnectionLimiter(self._limits.callers, is_at_member=is_at_member)
        self.traffic = StreamTraffic()
        self.connections_total: Counter[str] = Counter()
        """By result: `met`, `full`, `too-slow`, `malformed`, `failed`."""
        self.requests_total: Counter[str] = Counter()
        """By result: `answered`, `refused`, `too-slow`."""

    @property
    def connections_count(self) -> int:
        """The number of open connections."""
        return self._limiter.count

    @property
    def has_room(self) -> bool:
        """Whether the server is well below its connection limit."""
        return self._limiter.has_room

    async def run(
        self,
        sockets: Sequence[socket.socket],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Serve until cancelled, then close all connections."""
        listeners = [trio.SocketListener(trio.socket.from_stdlib_socket(sock)) for sock in sockets]
        task_status.started()
        await trio.serve_listeners(self._serve, listeners)

    async def _serve(self, stream: trio.SocketStream) -> None:
        try:
            source = read_socket_address(stream.socket.getpeername())
        except OSError:  # already disconnected
            await trio.aclose_forcefully(stream)
            return
        host, _ = split_address(source)
        if not self._limiter.admits(host):
            self.connections_total["full"] += 1
            await trio.aclose_forcefully(stream)
            return
        connection = PeerConnection(
            stream, self._context, peer_address=source, is_server=True, traffic=self.traffic
        )
        try:
            await self._serve_requests(connection, host)
        except trio.TooSlowError:
            self._count_failure("too-slow", source, "too slow")
        except Malformed as error:
            self._count_failure("malformed", source, str(error))
        except StreamFailed as error:
            self._count_failure("failed", source, str(error))
        finally:
            await connection.abort()

    def _count_failure(self, result: str, source: Address, line: str) -> None:
        self.connections_total[result] += 1
        self._on_error(source, line)

    async def _serve_requests(self, connection: PeerConnection, host: str) -> None:
        with self._limiter.handshake_slot(host, self._limits.handshake_seconds):
            peer = await connection.begin(self._introduce)
        node_id = node_id_of(peer.hello.certificate)
        with self._limiter.authenticated_slot(node_id) as may_stay:
            self.connections_total["met" if may_stay else "full"] += 1
            while may_stay:
                request = await self._next_request(connection, node_id)
                if request is None:
                    return
                await self._respond(connection, peer, request)

    async def _next_request(
        self, connection: PeerConnection, node_id: NodeId | None
    ) -> Request | None:
        with self._limiter.idle(node_id, self._limits.idle_seconds):
            frame = await connection.receive()
            if frame is not None and not isinstance(frame, Request):
                raise Malformed("expected a request frame")
            return frame
        return None

    async def _respond(self, connection: PeerConnection, peer: PeerHello, request: Request) -> None:
        try:
            with trio.fail_after(self._limits.answer_seconds):
                try:
                    parts = await self._handler(peer, request.kind, request.body)
                    frames = (Part(body=part) for part in parts)
                    await connection.send_many(itertools.chain(frames, (End(),)))
                except PeerFault as fault:
                    self.requests_total["refused"] += 1
                    await connection.send(Fault(line=str(fault)))
                    return
        except trio.TooSlowError:
            self.requests_total["too-slow"] += 1
            raise
        self.requests_total["answered"] += 1


@dataclass(slots=True)
class _PooledConnection:
    connection: PeerConnection
    peer: PeerHello
    since_seconds: float


class _ClosedMeanwhile(Exception):
    """The peer closed the connection before sending any response."""


class StreamClient:
    """Sends peer RPCs over pooled connections.

    Requests to one address take turns. A connection that has completed a response is kept for a few
    seconds, and reused for the next request to that address.
    """

    def __init__(
        self,
        *,
        context: ssl.SSLContext,
        introduce: HelloFactory,
        bind_host: str = "",
        limits: StreamLimits | None = None,
    ) -> None:
        """`bind_host` is used as the source address unless it is a wildcard."""
        self._context = context
        self._introduce = introduce
        self._local_address = one_host(bind_host)
        self._limits = limits or StreamLimits()
        self._address_locks: dict[Address, trio.Lock] = {}
        self._request_slots = trio.CapacityLimiter(self._limits.exchanges_max)
        self._pool: dict[Address, _PooledConnection] = {}
        self._has_pooled = trio.Event()
        self._may_pool = False
        self.traffic = StreamTraffic()
        self.exchanges_total: Counter[str] = Counter()
        """By result: `answered`, `refused`, `failed`."""

    async def run(self) -> None:
        """Maintain the connection pool until cancelled. Connections are reused only meanwhile."""
        self._may_pool = True
        try:
            while True:
                await self._has_pooled.wait()
                await trio.sleep(self._limits.pool_idle_seconds / 4)
                cutoff = trio.current_time() - self._limits.pool_idle_seconds
                expired = [
                    address
                    for address, pooled in self._pool.items()
                    if pooled.since_seconds < cutoff
                ]
                await self._drop(expired)
        finally:
            self._may_pool = False
            await self._drop(list(self._pool))

    @property
    def pooled_address(self) -> Address | None:
        """The address of the most recently used idle connection."""
        return next(reversed(self._pool), None)

    async def ask(self, address: Address, kind: str, body: bytes = b"") -> RpcResponse:
        """Send a request, which must be idempotent: it is retried once on a stale connection.

        Raises:
            StreamRefused: the peer rejected the request.
            StreamFailed: no complete response arrived.
        """
        seconds = self._limits.ask_seconds
        try:
            with trio.fail_after(seconds):
                async with self._lock_address(address), self._request_slots:
                    response = await self._ask(address, Request(kind=kind, body=body))
        except trio.TooSlowError:
            self.exchanges_total["failed"] += 1
            raise StreamFailed(f"{address}: no answer within {seconds:g} s") from None
        except StreamRefused as error:
            self.exchanges_total["refused"] += 1
            raise StreamRefused(f"{address}: {error}") from None
        except (StreamFailed, Malformed) as error:
            self.exchanges_total["failed"] += 1
            raise StreamFailed(f"{address}: {error}") from None
        self.exchanges_total["answered"] += 1
        return response

    @asynccontextmanager
    async def _lock_address(self, address: Address) -> AsyncIterator[None]:
        """Serialize requests to one address."""
        lock = self._address_locks.setdefault(address, trio.Lock())
        try:
            async with lock:
                yield
        finally:
            if not lock.locked() and not lock.statistics().tasks_waiting:
                self._address_locks.pop(address, None)

    async def _ask(self, address: Address, request: Request) -> RpcResponse:
        pooled = self._pool.pop(address, None)
        if pooled is not None:
            try:
                return await self._exchange(address, pooled.connection, pooled.peer, request)
            except _ClosedMeanwhile:
                pass  # the peer closed the idle connection, so retry on a new one
        connection, peer = await self._connect(address)
        try:
            return await self._exchange(address, connection, peer, request)
        except _ClosedMeanwhile as error:
            raise StreamFailed(
                str(error.__cause__ or "connection closed without a response")
            ) from None

    async def _connect(self, address: Address) -> tuple[PeerConnection, PeerHello]:
        host, port = split_address(address)
        if not is_ip(host):
            # Addresses come from peers, so never pass them to the resolver.
            raise StreamFailed("expected an IP address, not a host name")
        seconds = self._limits.handshake_seconds
        try:
            with trio.fail_after(seconds):
                stream = await trio.open_tcp_stream(host, port, local_address=self._local_address)
                connection = PeerConnection(
                    stream,
                    self._context,
                    peer_address=address,
                    is_server=False,
                    traffic=self.traffic,
                )
                try:
                    return connection, await connection.begin(self._introduce)
                except BaseException:
                    await connection.abort()
                    raise
        except trio.TooSlowError:
            raise StreamFailed(f"no connection within {seconds:g} s") from None
        except OSError as error:
            raise StreamFailed(_explain(error)) from None

    async def _exchange(
        self, address: Address, connection: PeerConnection, peer: PeerHello, request: Request
    ) -> RpcResponse:
        """Run one request, then pool the connection or close it on error.

        The response is any number of `Part` frames, followed by `End` or `Fault`.
        `_ClosedMeanwhile` means that the connection failed before the first frame of the response.
        """
        parts: list[bytes] = []
        is_complete = False
        try:
            try:
                await connection.send(request)
                frame = await connection.receive()
            except StreamFailed as error:
                raise _ClosedMeanwhile from error
            left_bytes = self._limits.answer_bytes_max
            while isinstance(frame, Part):
                parts.append(frame.body)
                left_bytes -= len(frame.body)
                if left_bytes < 0:
                    raise StreamFailed("response is too long")
                frame = await connection.receive()
            is_complete = isinstance(frame, End | Fault)
        finally:
            if not is_complete:
                await connection.abort()

        # A fault is a complete response, so the connection stays usable. None means it has closed.
        if isinstance(frame, Fault):
            await self._return_to_pool(address, connection, peer)
            raise StreamRefused(frame.line)
        if frame is None and not parts:
            raise _ClosedMeanwhile
        if frame is None:
            raise StreamFailed("connection closed during the response")
        if not isinstance(frame, End):
            raise StreamFailed("unexpected response frame")
        await self._return_to_pool(address, connection, peer)
        return RpcResponse(peer=peer, parts=tuple(parts))

    async def _return_to_pool(
        self, address: Address, connection: PeerConnection, peer: PeerHello
    ) -> None:
        if not self._may_pool:
            await connection.abort()
            return
        self._pool[address] = _PooledConnection(connection, peer, trio.current_time())
        if len(self._pool) > self._limits.pool_size_max:
            await self._drop([next(iter(self._pool))])
        self._has_pooled.set()

    async def _drop(self, addresses: Iterable[Address]) -> None:
        for address in addresses:
            pooled = self._pool.pop(address, None)
            if pooled is not None:
                await pooled.connection.abort()
        if not self._pool:
            self._has_pooled = trio.Event()


def _explain(error: OSError) -> str:
    """Describe the first failed connection attempt."""
    cause = error.__cause__
    while isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[0]
    failure = cause if isinstance(cause, OSError) else error
    if failure.errno is not None and failure.errno > 0:
        return os.strerror(failure.errno).lower()
    return str(failure.strerror).lower()
