"""Datagrams and peer requests in memory. Both arrive at once; some datagrams are lost."""

import random
import socket
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextvars import Context, copy_context

import trio

from cluster.base.errors import PeerFault
from cluster.gossip.messages import Address
from cluster.transport.addresses import split_address
from cluster.transport.connection import PeerHello, StreamFailed, StreamRefused
from cluster.transport.stream import RpcResponse, StreamClient, StreamServer
from cluster.transport.stream_frames import Request

PORT = 7947
_LOSS_RATIO = 0.01


class Network:
    """The switch between the machines."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.sockets: dict[str, Socket] = {}
        """By host."""
        self.isolated: set[str] = set()
        """The hosts on the other side of a partition."""
        self.udp_blocked: set[str] = set()
        """The hosts whose firewall passes only TCP."""
        self.on_request: Callable[[str], None] = lambda moment: None
        """Called before each `request` and each `response`, which a new partition then loses."""

    def connects(self, one: str, other: str) -> bool:
        """Whether no partition lies between two hosts."""
        return (one in self.isolated) == (other in self.isolated)


class Socket:
    """An agent's cluster port: its UDP socket, and its listener for peer requests."""

    family = socket.AF_INET

    def __init__(self, network: Network, host: str) -> None:
        self._network = network
        self._host = host
        self._datagrams: deque[tuple[bytes, tuple[str, int]]] = deque()
        self._readers = trio.lowlevel.ParkingLot()
        self._server: tuple[StreamServer, trio.Nursery, Context] | None = None
        network.sockets[host] = self

    def getsockname(self) -> tuple[str, int]:
        """Return the bound address."""
        return self._host, PORT

    def close(self) -> None:
        """Unbind the port."""
        if self._network.sockets.get(self._host) is self:
            del self._network.sockets[self._host]

    def _peer(self, host: str) -> Socket | None:
        network = self._network
        is_open = network.sockets.get(self._host) is self
        return network.sockets.get(host) if is_open and network.connects(self._host, host) else None

    def sendto(self, data: bytes, to: tuple[str, int]) -> None:
        """Deliver a datagram, or lose it."""
        peer = None if self._network.udp_blocked & {self._host, to[0]} else self._peer(to[0])
        if peer is not None and self._network.rng.random() >= _LOSS_RATIO:
            peer._datagrams.append((data, self.getsockname()))
            peer._readers.unpark()

    def recvfrom(self, size: int) -> tuple[bytes, tuple[str, int]]:
        """Return the next datagram and its source."""
        if not self._datagrams:
            raise BlockingIOError
        return self._datagrams.popleft()

    def recvmsg(self, size: int, space: int, flags: int = 0) -> tuple[object, ...]:
        """Like `recvfrom`. There are no timestamps and no queued errors."""
        if flags:
            raise BlockingIOError
        data, source = self.recvfrom(size)
        return data, (), 0, source

    async def wait_readable(self) -> None:
        """Wait for a datagram."""
        if self._datagrams:
            await trio.lowlevel.checkpoint()
        else:
            await self._readers.park()

    async def serve(self, server: StreamServer, task_status: trio.TaskStatus[None]) -> None:
        """Accept peer requests until cancelled."""
        async with trio.open_nursery() as nursery:
            self._server = server, nursery, copy_context()
            try:
                task_status.started()
                await trio.sleep_forever()
            finally:
                self._server = None

    async def ask(self, client: StreamClient, address: Address, request: Request) -> RpcResponse:
        """Run a request in a task of the peer. Across a partition it hangs."""
        host = split_address(address)[0]
        self._network.on_request("request")
        if not self._network.connects(self._host, host):
            await trio.sleep_forever()
        peer = self._peer(host)
        if peer is None or peer._server is None:
            raise StreamFailed("connection refused")
        server, nursery, context = peer._server
        source = Address(f"{self._host}:{PORT}")
        caller = PeerHello(hello=client._introduce(address), source=source)
        answers: list[Iterable[bytes] | PeerFault] = []
        done = trio.Event()

        async def answer() -> None:
            try:
                answers.append(await server._handler(caller, request.kind, request.body))
            except PeerFault as fault:
                answers.append(fault)
            finally:
                done.set()

        context.copy().run(nursery.start_soon, answer)  # with the peer's clock and disk
        await done.wait()
        self._network.on_request("response")
        if not answers or self._peer(host) is not peer:
            raise StreamFailed("connection closed during the response")
        if isinstance(answers[0], PeerFault):
            raise StreamRefused(str(answers[0]))
        hello = PeerHello(hello=server._introduce(source), source=address)
        return RpcResponse(peer=hello, parts=tuple(answers[0]))


async def serve(
    server: StreamServer,
    sockets: Sequence[Socket],
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Stand in for `StreamServer.run`."""
    await sockets[0].serve(server, task_status)
