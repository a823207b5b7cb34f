"""The HTTP server's idle timeouts, and which connection it closes when there are too many."""

import socket
from pathlib import Path

import pytest
import structlog
import trio

from esnode.agent.api.connection import Client
from esnode.agent.api.metrics import with_metrics
from esnode.agent.api.node import make_app
from esnode.agent.api.server import Server, client_key
from esnode.agent.api.snapshot_cache import SnapshotCache
from esnode.agent.api.web import Receive, Scope, Send
from tests.support.builders.boards import standalone_cluster_parts
from tests.support.fakes.http_servers import RESET, all_of, serving, wait_for_no_connections

ASK = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


@pytest.mark.parametrize("path", ["/healthz", "/nowhere"])
async def test_a_connection_that_was_answered_and_is_idle_is_closed(path: str) -> None:
    board = SnapshotCache(run_id="test")
    app = make_app(board, *standalone_cluster_parts(Path("/nowhere")))
    async with serving(Server(with_metrics(board, app), keep_alive_seconds=0.2)) as connect:
        client = await connect()
        await client.send_all(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())

        assert (await all_of(client)).startswith(b"HTTP/1.1 ")


async def test_disconnected_client_frees_its_connection_slot() -> None:
    async def answer_late(scope: Scope, receive: Receive, send: Send) -> None:
        asked.set()
        await trio.sleep(0.1)
        await answer(scope, receive, send)

    asked = trio.Event()
    server = Server(answer_late)
    async with serving(server) as connect:
        client = await connect()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        await client.send_all(ASK)
        await asked.wait()
        await client.aclose()  # an abrupt close, which resets the connection

        await wait_for_no_connections(server)


async def answer(scope: Scope, receive: Receive, send: Send) -> None:
    headers = [(b"content-length", b"2")]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": b"ok"})


async def ask(client: trio.SocketStream) -> bytes:
    with trio.fail_after(5):
        await client.send_all(ASK)
        response = b""
        while b"ok" not in response and (data := await client.receive_some()):
            response += data
        return response


async def test_new_client_evicts_the_longest_idle_connection() -> None:
    with structlog.testing.capture_logs() as lines:
        async with serving(Server(answer, places=3)) as connect:
            clients = [await connect() for _ in range(3)]
            for client in (clients[1], clients[0], clients[2]):
                assert b"200" in await ask(client)

            for _ in range(2):
                newcomer = await connect()
                assert b"200" in await ask(newcomer)

            assert await all_of(clients[1]) == await all_of(clients[0]) == b""
            assert b"200" in await ask(clients[2])

    assert [line["event"] for line in lines] == ["connections_full"]


async def test_client_with_most_connections_loses_one_even_a_stream() -> None:
    async def stay(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["client"][0] == "127.0.0.1":
            await answer(scope, receive, send)
            return
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b"ok", "more_body": True})
        await receive()

    async with serving(Server(stay, places=3)) as connect:
        modest = await connect()
        assert b"200" in await ask(modest)
        greedy = [await connect("127.0.0.2") for _ in range(4)]
        for client in greedy[2:]:
            assert b"200" in await ask(client)

        assert b"200" in await ask(modest)
        assert b"200" in await ask(await connect())
        assert await all_of(greedy[2]) == b""  # cut off in the middle


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        pytest.param(("10.0.0.1", 1), ("10.0.0.1", 2), True, id="one address"),
        pytest.param(("10.0.0.1", 1), ("10.0.0.2", 1), False, id="two addresses"),
        pytest.param(("10.0.0.1", 1), ("::ffff:10.0.0.1", 1), True, id="one in two words"),
        pytest.param(("::ffff:10.0.0.1", 1), ("::ffff:10.0.0.2", 1), False, id="two in IPv6"),
        pytest.param(("2001:db8::1", 1), ("2001:db8::2:1", 1), True, id="one network"),
        pytest.param(("2001:db8::1", 1), ("2001:db8:0:1::1", 1), False, id="two networks"),
        pytest.param(("fe80::1%eth0", 1), ("fe80::1%eth1", 1), True, id="with a scope"),
        pytest.param(None, None, True, id="a unix socket"),
    ],
)
def test_clients_are_grouped_by_address(one: Client, other: Client, is_same: bool) -> None:
    assert (client_key(one) == client_key(other)) is is_same
