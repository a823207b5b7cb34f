"""Runs esnode's HTTP server on a free port, for tests with raw TCP clients."""

import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import trio

from esnode.agent.api.server import Server

RESET = struct.pack("ii", 1, 0)
"""The SO_LINGER value with which closing a socket sends a TCP reset."""

Connect = Callable[..., Awaitable[trio.SocketStream]]


@asynccontextmanager
async def serving(server: Server) -> AsyncIterator[Connect]:
    """Run the server, and yield a function that connects to it from a given loopback address."""
    clients: list[trio.SocketStream] = []

    async def connect(own_address: str = "127.0.0.1") -> trio.SocketStream:
        host, port = listening.getsockname()
        clients.append(await trio.open_tcp_stream(host, port, local_address=own_address))
        return clients[-1]

    listening = socket.create_server(("127.0.0.1", 0))
    listening.setblocking(False)
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run, [listening])
        yield connect
        for client in clients:
            await client.aclose()
        nursery.cancel_scope.cancel()


async def wait_for_no_connections(server: Server) -> None:
    """Wait until the server has no open connection."""
    with trio.fail_after(5):
        while server._open:  # noqa: ASYNC110  # nobody is told
            await trio.sleep(0.01)


async def all_of(client: trio.SocketStream) -> bytes:
    """Read until the server closes the connection."""
    with trio.fail_after(5):
        return b"".join([block async for block in client])
