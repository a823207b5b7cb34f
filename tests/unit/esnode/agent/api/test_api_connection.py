"""Clients that abandon streams or request bodies hold no connection slot, and cause no warning."""

import contextlib
import socket
from collections.abc import AsyncGenerator

import pytest
import structlog
import trio
from trio.testing import wait_all_tasks_blocked

from esnode.agent.api.auth import AuthMiddleware, AuthPolicy
from esnode.agent.api.connection import HttpConnection
from esnode.agent.api.request_body import json_body
from esnode.agent.api.server import Server
from esnode.agent.api.web import BODY_BYTES_MAX, App, Request, Response, event_stream
from esnode.model.routes.route import Role, Route
from tests.support.fakes.http_servers import RESET, all_of, serving, wait_for_no_connections

STREAM = b"GET /stream HTTP/1.1\r\nHost: x\r\n"
ORDER = b"POST /order HTTP/1.1\r\nHost: x\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"


async def beat() -> AsyncGenerator[bytes]:
    while True:
        yield b": beat\n\n"
        await trio.sleep(0.02)


async def once() -> AsyncGenerator[bytes]:
    yield b": all that there is\n\n"
    await trio.sleep_forever()


def server_of(patience_seconds: float = 75.0) -> Server:
    app = App()

    @app.serve(Route("GET /stream", "", str, Role.READER))
    async def stream(request: Request) -> Response:
        return event_stream(beat())

    @app.serve(Route("GET /quiet", "", str, Role.READER))
    async def quiet(request: Request) -> Response:
        return event_stream(once())

    @app.serve(Route("POST /order", "", str, Role.READER))
    async def order(request: Request) -> Response:
        return Response(str(await json_body(request)))

    return Server(app, keep_alive_seconds=patience_seconds)


@pytest.mark.parametrize("path", ["stream", "quiet"])
@pytest.mark.parametrize("more_bytes", [0, 1, 16 * 1024, 1 << 20])
async def test_stream_ends_when_its_client_disconnects(path: str, more_bytes: int) -> None:
    server = server_of()
    async with serving(server) as connect:
        client = await connect()
        await client.send_all(STREAM.replace(b"stream", path.encode()) + b"\r\n")
        await client.receive_some()
        with trio.move_on_after(1):
            # The server may close the connection.
            with contextlib.suppress(trio.BrokenResourceError):
                await client.send_all(b"x" * more_bytes)
        await client.aclose()

        await wait_for_no_connections(server)


async def test_connection_stays_usable_after_head_on_a_stream() -> None:
    async with serving(server_of()) as connect:
        client = await connect()
        for _ in range(2):
            await client.send_all(STREAM.replace(b"GET", b"HEAD") + b"\r\n")
            with trio.fail_after(5):
                assert (await client.receive_some()).startswith(b"HTTP/1.1 200")
        await client.aclose()


@pytest.mark.parametrize("head", [STREAM, ORDER], ids=["a stream", "an order"])
@pytest.mark.parametrize("is_reset", [False, True], ids=["broken", "reset"])
async def test_truncated_request_body_logs_no_warning(head: bytes, is_reset: bool) -> None:
    server = server_of()
    with structlog.testing.capture_logs() as lines:
        async with serving(server) as connect:
            client = await connect()
            if is_reset:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
                await client.send_all(head + CHUNKED + b"5\r\nab")
                await trio.sleep(0.05)
            else:
                await client.send_all(head + CHUNKED + b"zzz\r\n")
                answer = await all_of(client)
                assert head is STREAM or answer.startswith(b"HTTP/1.1 400")
            await client.aclose()
            await wait_for_no_connections(server)

    assert [line for line in lines if line["log_level"] != "debug"] == []


async def test_incomplete_request_body_gets_400() -> None:
    async with serving(server_of(patience_seconds=0.1)) as connect:
        client = await connect()
        await client.send_all(ORDER + b"Content-Length: 9\r\n\r\n{")

        assert (await all_of(client)).startswith(b"HTTP/1.1 400")


async def test_chunked_body_is_refused_as_soon_as_it_passes_the_limit():
    async with serving(server_of()) as connect:
        client = await connect()
        size = BODY_BYTES_MAX + 1
        await client.send_all(ORDER + CHUNKED + b"%x\r\n" % size + b" " * size)

        with trio.fail_after(20):
            assert (await client.receive_some()).startswith(b"HTTP/1.1 413")
        await client.aclose()


async def test_an_event_stream_outlives_every_timeout(mock_clock):
    mock_clock.rate = 1
    async with serving(server_of()) as connect:
        client = await connect()
        await client.send_all(STREAM + b"\r\n")
        for _ in range(10):
            assert await client.receive_some() not in (b"", b"0\r\n\r\n")
            mock_clock.jump(600)


@pytest.mark.parametrize("header", [b"", b"Upgrade: h2c\r\nConnection: Upgrade\r\n"])
async def test_a_client_that_half_closes_gets_its_response_in_http_1(header):
    async with serving(server_of()) as connect:
        client = await connect()
        await client.send_all(b"GET /none HTTP/1.1\r\nHost: x\r\n" + header + b"\r\n")
        await client.send_eof()
        assert (await all_of(client)).startswith(b"HTTP/1.1 404")


async def test_a_post_completes_after_its_client_disconnects():
    app, disconnected, applied = App(), trio.Event(), trio.Event()

    @app.serve(Route("POST /order", "", str, Role.READER))
    async def order(request):
        await disconnected.wait()
        await trio.sleep(0.05)
        applied.set()
        return Response()

    async with serving(Server(app)) as connect:
        client = await connect()
        await client.send_all(ORDER + b"\r\n")
        await client.send_eof()
        await all_of(client)
        disconnected.set()
        with trio.fail_after(10):
            await applied.wait()


@pytest.mark.parametrize(
    "path", ["/v1/jobs/a", "//v1/jobs/a", "/v1//jobs/a", "/v1%2Fjobs/a", "http://x/v1/jobs/a"]
)
async def test_no_spelling_of_a_path_bypasses_the_token(path):
    app = App()
    app.add_middleware(AuthMiddleware, policy=AuthPolicy(token="secret"))

    @app.serve(Route("GET /v1/jobs/{job}", "", str, Role.READER))
    async def job(request):
        return Response()

    async with serving(Server(app)) as connect:
        client = await connect()
        await client.send_all(f"GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
        assert (await all_of(client))[9:12] in (b"401", b"404")


async def test_connection_closes_after_a_response_to_an_unfinished_request():
    """Otherwise a refused client could go on sending until the idle timeout."""
    async with serving(server_of()) as connect:
        client = await connect()
        size = BODY_BYTES_MAX + 1
        await client.send_all(ORDER + CHUNKED + b"%x\r\n" % size + b" " * size)

        with trio.fail_after(20):
            assert (await all_of(client)).startswith(b"HTTP/1.1 413")


@contextlib.asynccontextmanager
async def connected(app):
    """Yield a connection that serves a plain ASGI application, and its client."""
    ours, theirs = map(trio.SocketStream, trio.socket.socketpair())
    connection = HttpConnection(ours, app, client=None, idle_seconds=75)
    async with ours, theirs, trio.open_nursery() as nursery:
        nursery.start_soon(connection.run, {})
        with trio.fail_after(20):
            yield connection, theirs
        nursery.cancel_scope.cancel()


async def test_connection_closes_when_a_response_breaks_off():
    async def app(scope, receive, send):
        await send({"type": "http.response.start", "status": 200, "headers": []})

    async with connected(app) as (_, client):
        await client.send_all(STREAM + b"\r\n")

        assert (await all_of(client)).startswith(b"HTTP/1.1 200")


async def test_upload_that_ends_during_a_shutdown_gets_its_response():
    began = trio.Event()

    async def app(scope, receive, send):
        began.set()
        while (await receive()).get("more_body"):
            pass
        await wait_all_tasks_blocked()
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body"})

    async with connected(app) as (connection, client):
        await client.send_all(ORDER + b"Content-Length: 2\r\n\r\n{")
        await began.wait()
        await connection.finish()
        await client.send_all(b"}")

        assert (await all_of(client)).startswith(b"HTTP/1.1 204")


async def test_pipelined_requests_are_all_answered():
    async with serving(server_of()) as connect:
        client = await connect()
        order = ORDER + b"Content-Length: 2\r\n"
        await client.send_all((order + b"\r\n{}") * 50 + order + b"Connection: close\r\n\r\n{}")

        assert (await all_of(client)).count(b"HTTP/1.1 200") == 51
