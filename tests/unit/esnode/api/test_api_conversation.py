"""What clients do to streams and bodies: none of it keeps a place, and none fills the log."""

import contextlib
import socket
from collections.abc import AsyncGenerator

import pytest
import structlog
import trio

from esnode.api.request_body import order_of
from esnode.api.server import Server
from esnode.api.web import App, Request, Response, event_stream
from tests.support.fakes.http_servers import RESET, all_gone, all_of, serving

STREAM = b"GET /stream HTTP/1.1\r\nHost: x\r\n"
ORDER = b"POST /order HTTP/1.1\r\nHost: x\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"


async def beat() -> AsyncGenerator[bytes, None]:
    while True:
        yield b": beat\n\n"
        await trio.sleep(0.02)


async def once() -> AsyncGenerator[bytes, None]:
    yield b": all that there is\n\n"
    await trio.sleep_forever()


def server_of(patience_seconds: float = 75.0) -> Server:
    app = App()

    @app.get("/stream")
    async def stream(request: Request) -> Response:
        return event_stream(beat())

    @app.get("/quiet")
    async def quiet(request: Request) -> Response:
        return event_stream(once())

    @app.post("/order")
    async def order(request: Request) -> Response:
        return Response(str(await order_of(request)))

    return Server(app, keep_alive_seconds=patience_seconds)


@pytest.mark.parametrize("path", ["stream", "quiet"])
@pytest.mark.parametrize("more_bytes", [0, 1, 16 * 1024, 1 << 20])
async def test_a_stream_ends_with_its_client_whatever_it_has_sent(
    path: str, more_bytes: int
) -> None:
    server = server_of()
    async with serving(server) as connect:
        client = await connect()
        await client.send_all(STREAM.replace(b"stream", path.encode()) + b"\r\n")
        await client.receive_some()
        with trio.move_on_after(1):
            with contextlib.suppress(trio.BrokenResourceError):  # cut off
                await client.send_all(b"x" * more_bytes)
        await client.aclose()

        await all_gone(server)


async def test_after_the_head_of_a_stream_the_connection_goes_on() -> None:
    async with serving(server_of()) as connect:
        client = await connect()
        for _ in range(2):
            await client.send_all(STREAM.replace(b"GET", b"HEAD") + b"\r\n")
            with trio.fail_after(5):
                assert (await client.receive_some()).startswith(b"HTTP/1.1 200")
        await client.aclose()


@pytest.mark.parametrize("head", [STREAM, ORDER], ids=["a stream", "an order"])
@pytest.mark.parametrize("is_reset", [False, True], ids=["broken", "reset"])
async def test_a_body_that_does_not_come_whole_is_no_fault_of_ours(
    head: bytes, is_reset: bool
) -> None:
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
            await all_gone(server)

    assert [line for line in lines if line["log_level"] != "debug"] == []


async def test_who_never_sends_the_rest_is_told_so() -> None:
    async with serving(server_of(patience_seconds=0.1)) as connect:
        client = await connect()
        await client.send_all(ORDER + b"Content-Length: 9\r\n\r\n{")

        assert (await all_of(client)).startswith(b"HTTP/1.1 400")
