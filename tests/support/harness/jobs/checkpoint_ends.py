"""Sender and receiver of a checkpoint transfer as real nodes, with faulty links."""

import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio

from cluster.gossip.messages import Address
from cluster.node.host import ClusterHost
from cluster.transport.addresses import read_socket_address, split_address
from cluster.transport.binding import open_tcp_socket
from cluster.transport.connection import StreamFailed, StreamRefused
from esnode.jobs.migration.checkpoint_receiver import CHECKPOINT
from esnode.jobs.migration.checkpoints.requests import CheckpointRequest
from esnode.jobs.migration.checkpoints.staging import StagingLimits
from esnode.jobs.migration.checkpoints.transport import TransferFailed, TransferRefused
from tests.support.builders.checkpoint_trees import MIB, ROOMY, Bench, offered
from tests.support.harness.cluster.hosts import Cluster, HostState, sees, until

Ask = Callable[[Address, str, bytes], Awaitable[tuple[bytes, ...]]]


class StreamCarrier:
    """A checkpoint transport over the cluster's TLS streams."""

    def __init__(self, ask: Ask, address: Callable[[], Address]) -> None:
        """Send requests with `ask`. `address` is called each time, because a node's may change."""
        self._ask = ask
        self._address = address

    async def ask(self, question: CheckpointRequest) -> tuple[bytes, ...]:
        """Send a request, and return the parts of the response.

        Raises:
            TransferRefused: the peer refused the request.
            TransferFailed: no response arrived.
        """
        try:
            return tuple(await CHECKPOINT.ask_at(self._ask, self._address(), question))
        except StreamRefused as error:
            raise TransferRefused(str(error)) from None
        except StreamFailed as error:
            raise TransferFailed(str(error)) from None


@dataclass(kw_only=True)
class Ends:
    """A source node that offers a checkpoint, and the destination that may download it."""

    bench: Bench
    source: ClusterHost
    destination: ClusterHost
    destination_machine: HostState

    def carrier(self, address: Address | None = None) -> StreamCarrier:
        return StreamCarrier(self.destination.ask, lambda: address or self.source.address)


@asynccontextmanager
async def both_ends(
    folder: Path, source: Path, *, limits: StagingLimits = ROOMY, state: Path | None = None
) -> AsyncIterator[Ends]:
    cluster = Cluster(folder / "cluster")
    first, second = cluster.enrol("source", may_found=True), cluster.enrol("destination")
    bench = await offered(
        source,
        state or folder / "state",
        limits=limits,
        destination_id=second.keys.identity.node_id,
    )
    async with first.running(
        answers={CHECKPOINT.kind: partial(CHECKPOINT.answer, bench.serving.answer)}
    ) as source_node:
        second.seek(source_node.address)
        async with second.running() as destination:
            await until(
                lambda: sees(source_node) == {"destination": "alive"} and bool(sees(destination))
            )
            yield Ends(
                bench=bench, source=source_node, destination=destination, destination_machine=second
            )


@dataclass
class FlakyRelay:
    """A TCP relay that, after every `every_bytes`, cuts the connection with `chance_ratio`."""

    towards: Address
    chance_ratio: float = 0.2
    every_bytes: int = 2 * MIB
    rng: random.Random = field(default_factory=lambda: random.Random(5))
    connections_count: int = 0
    cut_count: int = 0

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Address]:
        listener = open_tcp_socket("127.0.0.1", 0)
        async with trio.open_nursery() as nursery:
            listeners = [trio.SocketListener(trio.socket.from_stdlib_socket(listener))]
            nursery.start_soon(trio.serve_listeners, self._relay, listeners)
            yield read_socket_address(listener.getsockname())
            nursery.cancel_scope.cancel()

    async def _relay(self, near: trio.SocketStream) -> None:
        self.connections_count += 1
        async with (
            near,
            await trio.open_tcp_stream(*split_address(self.towards)) as far,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(self._pump, near, far, nursery.cancel_scope)
            nursery.start_soon(self._pump, far, near, nursery.cancel_scope)

    async def _pump(
        self, one: trio.SocketStream, other: trio.SocketStream, both: trio.CancelScope
    ) -> None:
        left_bytes = self.every_bytes
        try:
            while data := await one.receive_some(65_536):
                await other.send_all(data)
                left_bytes -= len(data)
                if left_bytes <= 0:
                    left_bytes = self.every_bytes
                    if self.rng.random() < self.chance_ratio:
                        self.cut_count += 1
                        break
        except trio.BrokenResourceError, trio.ClosedResourceError:
            pass
        both.cancel()
