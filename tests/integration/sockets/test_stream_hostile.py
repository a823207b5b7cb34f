"""Slow, silent, malformed or numerous peers use bounded resources, and block no other peer."""

import gc
import random
import resource
import socket
import ssl
import struct
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio
import trio.testing

from cluster.base.codec import encode_document
from cluster.gossip.messages import Address
from cluster.transport.connection import StreamFailed
from cluster.transport.connection_limiter import PeerConnectionLimits
from cluster.transport.stream import StreamLimits
from cluster.transport.stream_frames import End as EndFrame
from cluster.transport.stream_frames import Part, Request, encode_frame
from tests.support.harness.cluster.hosts import until
from tests.support.harness.cluster.stream_ends import (
    QUICK,
    End,
    Served,
    impostor,
    is_closed,
    serving,
    silent_listener,
    tls_to,
)

ADDRESS = Address("10.0.0.1:7947")


async def still_serves(served: Served, end: End) -> bool:
    answer = await end.client().ask(served.address, "echo", b"well?")
    return answer.parts == (b"well?",)


async def test_missing_tls_handshake_times_out(tmp_path: Path) -> None:
    end = End.make(tmp_path)

    async with serving(end, limits=QUICK) as served:
        stream = await trio.open_tcp_stream(*served.where)
        assert await is_closed(stream)
        await stream.aclose()
        assert await still_serves(served, end)

    assert served.server.connections_total == {"too-slow": 1, "met": 1}
    assert served.notes == ["too slow"]


async def test_missing_hello_times_out(tmp_path: Path) -> None:
    end = End.make(tmp_path)

    async with serving(end, limits=QUICK) as served:
        wrapped = await tls_to(served, end)
        await wrapped.do_handshake()
        assert await is_closed(wrapped)
        await wrapped.aclose()

    assert served.server.connections_total == {"too-slow": 1}


async def test_slowly_sent_hello_times_out(tmp_path: Path) -> None:
    end = End.make(tmp_path)
    hello = encode_frame(end.introduce(ADDRESS))

    async with serving(end, limits=QUICK) as served:
        wrapped = await tls_to(served, end)
        sent = 0
        with trio.move_on_after(5):
            try:
                for byte in hello:
                    await wrapped.send_all(bytes([byte]))
                    sent += 1
                    await trio.sleep(0.02)
            except trio.BrokenResourceError:
                pass
        await trio.aclose_forcefully(wrapped)

    assert 1 <= sent < 100
    assert served.server.connections_total == {"too-slow": 1}


async def test_endless_request_times_out(tmp_path: Path) -> None:
    end = End.make(tmp_path)
    question = encode_frame(Request(kind="echo", body=bytes(1000)))

    async with serving(end, limits=QUICK) as served:
        wrapped = await tls_to(served, end)
        await wrapped.send_all(encode_frame(end.introduce(ADDRESS)) + question[:-1])
        started = trio.current_time()
        assert await is_closed(wrapped)
        assert trio.current_time() - started < 4 * QUICK.idle_seconds
        await wrapped.aclose()

    assert served.answering.asked == []


@pytest.mark.parametrize(
    ("junk", "what"),
    [
        pytest.param(b"GET / HTTP/1.1\r\n\r\n", "malformed", id="http"),
        pytest.param(struct.pack(">I", 2**32 - 1), "malformed", id="huge-length"),
        pytest.param(struct.pack(">I", 0), "malformed", id="no-length"),
        pytest.param(struct.pack(">I", 3) + b"abc", "malformed", id="no-document"),
        pytest.param(encode_frame(EndFrame()), "malformed", id="no-hello"),
        pytest.param(struct.pack(">I", 500) + b"half", "failed", id="half-a-frame"),
    ],
)
async def test_invalid_hello_closes_only_that_connection(
    junk: bytes, what: str, tmp_path: Path
) -> None:
    end = End.make(tmp_path)

    async with serving(end) as served:
        wrapped = await tls_to(served, end)
        await wrapped.send_all(junk)
        await wrapped.transport_stream.send_eof()
        assert await is_closed(wrapped)
        await wrapped.aclose()
        assert await still_serves(served, end)

    assert served.server.connections_total == {what: 1, "met": 1}
    assert len(served.notes) == 1
    assert "\n" not in served.notes[0]


async def test_non_tls_input_closes_only_that_connection(tmp_path: Path) -> None:
    end = End.make(tmp_path)
    rng = random.Random(1)

    async with serving(end) as served:
        for _ in range(20):
            stream = await trio.open_tcp_stream(*served.where)
            await stream.send_all(rng.randbytes(rng.randrange(1, 5000)))
            await trio.aclose_forcefully(stream)
        await until(lambda: served.server.connections_count == 0, seconds=20)
        assert await still_serves(served, end)

    assert served.server.connections_total["failed"] == 20


async def test_immediate_disconnect_is_not_an_error(tmp_path: Path) -> None:
    end = End.make(tmp_path)

    async with serving(end) as served:
        for _ in range(20):
            with socket.create_connection(served.where) as one:
                one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await trio.sleep(0.05)
        assert await still_serves(served, end)


async def test_hello_with_another_nodes_certificate_is_refused_by_either_side(
    tmp_path: Path,
) -> None:
    one, two = End.make(tmp_path, "gpu-01"), End.make(tmp_path, "gpu-02")
    foreign = encode_frame(two.introduce(ADDRESS))

    async with serving(one) as served:
        wrapped = await tls_to(served, one)
        await wrapped.send_all(foreign)
        assert await is_closed(wrapped)
        await wrapped.aclose()
    async with impostor([foreign], one) as address:
        with pytest.raises(StreamFailed, match="certificate differs from the TLS certificate"):
            await two.client().ask(address, "echo")

    assert served.server.connections_total == {"malformed": 1}
    assert served.notes == ["hello certificate differs from the TLS certificate"]


async def test_a_peer_without_a_certificate_is_refused(tmp_path: Path) -> None:
    end = End.make(tmp_path)
    anonymous = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anonymous.check_hostname = False
    anonymous.verify_mode = ssl.CERT_NONE

    async with serving(end) as served:
        stream = await trio.open_tcp_stream(*served.where)
        wrapped = trio.SSLStream(stream, anonymous, https_compatible=True)
        assert await is_closed(wrapped)
        await trio.aclose_forcefully(wrapped)

    assert served.server.connections_total == {"failed": 1}


async def test_client_that_never_reads_is_dropped_and_its_response_cancelled(
    tmp_path: Path,
) -> None:
    end = End.make(tmp_path)

    async with serving(end, limits=QUICK) as served:
        wrapped = await tls_to(served, end)
        await wrapped.send_all(
            encode_frame(end.introduce(ADDRESS)) + encode_frame(Request(kind="endless"))
        )
        await until(lambda: served.server.connections_count == 0, seconds=20)
        await trio.aclose_forcefully(wrapped)
        assert await still_serves(served, end)

    # The server produces no more than the kernel's buffers hold.
    assert served.answering.made * 60_000 < 32 * 1024 * 1024
    assert served.server.requests_total == {"too-slow": 1, "answered": 1}


async def test_unidentified_connection_is_evicted_for_a_new_one(tmp_path: Path) -> None:
    end = End.make(tmp_path)
    callers = PeerConnectionLimits(waiting_max=8, patience_seconds=0.1)
    limits = StreamLimits(handshake_seconds=30, callers=callers)

    async with serving(end, limits=limits) as served:
        streams = [await trio.open_tcp_stream(*served.where) for _ in range(8)]
        await until(lambda: served.server.connections_count == 8, seconds=20)
        await trio.sleep(0.2)
        answer = await end.client().ask(served.address, "echo", b"x")
        for stream in streams:
            await trio.aclose_forcefully(stream)

    assert answer.parts == (b"x",)
    assert served.server.connections_total["too-slow"] == 1


async def test_hundreds_of_connections_from_one_place_leave_room_for_others(
    tmp_path: Path,
) -> None:
    end = End.make(tmp_path)
    callers = PeerConnectionLimits(patience_seconds=30)
    limits = StreamLimits(handshake_seconds=30, callers=callers)

    async with serving(end, limits=limits) as served:
        streams = [await trio.open_tcp_stream(*served.where) for _ in range(300)]
        await until(lambda: served.server.connections_total["full"] == 44, seconds=20)
        assert served.server.connections_count == 256
        with pytest.raises(StreamFailed):
            await end.client().ask(served.address, "echo")
        answer = await end.client(bind_host="127.0.0.9").ask(served.address, "echo", b"x")
        for stream in streams:
            await trio.aclose_forcefully(stream)

    assert answer.parts == (b"x",)


async def test_many_clients_behind_one_address_connect_without_delay(
    tmp_path: Path, mock_clock: trio.testing.MockClock
) -> None:
    mock_clock.autojump_threshold = 10  # the clock advances only if both ends wait for a timer
    ends = [End.make(tmp_path, f"gpu-{number:03}") for number in range(1, 6)]
    answered: list[bytes] = []

    async def ask(end: End) -> None:
        answer = await end.client().ask(served.address, "echo", b"in")
        assert mock_clock.current_time() == 0
        answered.extend(answer.parts)

    async with serving(ends[0]) as served:
        async with trio.open_nursery() as nursery:
            for number in range(100):
                nursery.start_soon(ask, ends[number % len(ends)])

        assert len(answered) == 100
        assert set(served.server.connections_total) == {"met"}


async def test_total_connections_are_bounded(tmp_path: Path) -> None:
    end = End.make(tmp_path)
    callers = PeerConnectionLimits(patience_seconds=30)
    limits = StreamLimits(handshake_seconds=30, callers=callers)

    async with serving(end, limits=limits) as served:
        streams = [
            await trio.open_tcp_stream(*served.where, local_address=f"127.0.1.{1 + number // 8}")
            for number in range(300)
        ]
        # Connections from the networks that have the most are closed to admit a new one.
        await until(lambda: served.server.connections_total.total() == 44, seconds=20)
        assert set(served.server.connections_total) <= {"full", "too-slow"}
        assert served.server.connections_count == 256
        for stream in streams:
            await trio.aclose_forcefully(stream)
        await until(lambda: served.server.connections_count == 0, seconds=20)
        assert await still_serves(served, end)


async def test_a_member_that_calls_from_many_addresses_leaves_room_for_others(
    tmp_path: Path,
) -> None:
    thief, end = End.make(tmp_path, "gpu-01"), End.make(tmp_path, "gpu-02")
    hello = encode_frame(thief.introduce(ADDRESS))

    async with serving(end) as served, AsyncExitStack() as stack:
        for number in range(64):
            stream = await trio.open_tcp_stream(
                *served.where, local_address=f"127.0.1.{1 + number // 8}"
            )
            stack.push_async_callback(trio.aclose_forcefully, stream)
            wrapped = trio.SSLStream(stream, thief.client_context(), https_compatible=True)
            await wrapped.send_all(hello)
        await until(lambda: served.server.connections_total["met"] == 64, seconds=20)
        await until(lambda: served.server.connections_count == 8, seconds=20)
        assert await still_serves(served, end)


async def test_silent_server_times_out(tmp_path: Path) -> None:
    end = End.make(tmp_path)
    listener, address = silent_listener()

    with listener, pytest.raises(StreamFailed) as caught:
        await end.client(QUICK).ask(address, "echo")

    assert str(caught.value) == f"{address}: no connection within 1 s"


@pytest.mark.parametrize(
    ("after_hello", "line"),
    [
        pytest.param([], "no answer within 1 s", id="silent"),
        pytest.param([b"junkjunk"], "frame has 1786080875 bytes; expected 1 to 65536", id="junk"),
        pytest.param([struct.pack(">I", 100) + b"half"], "no answer within 1 s", id="half-frame"),
        pytest.param([encode_frame(Part(body=b"x"))], "no answer within 1 s", id="no-end"),
        pytest.param(
            [encode_frame(Request(kind="x"))], "unexpected response frame", id="a-question"
        ),
        pytest.param([encode_frame(Part(body=bytes(60_000)))] * 50, "too long", id="too-long"),
    ],
)
async def test_invalid_response_gives_one_line_error(
    after_hello: list[bytes], line: str, tmp_path: Path
) -> None:
    end = End.make(tmp_path)
    hello = encode_frame(end.introduce(ADDRESS))
    limits = StreamLimits(ask_seconds=1.0, answer_bytes_max=1_000_000)

    async with impostor([hello, *after_hello], end) as address:
        with pytest.raises(StreamFailed) as caught:
            await end.client(limits).ask(address, "echo")

    assert str(caught.value).startswith(f"{address}: ")
    assert line in str(caught.value)


async def test_a_frame_of_a_later_version_is_passed_over(tmp_path: Path) -> None:
    end = End.make(tmp_path)
    later = encode_document((1, "gossip-about", b"x"))
    answers = [
        encode_frame(end.introduce(ADDRESS)),
        struct.pack(">I", len(later)) + later,
        encode_frame(Part(body=b"x")),
        encode_frame(EndFrame()),
    ]

    async with impostor(answers, end) as address:
        answer = await end.client().ask(address, "echo")

    assert answer.parts == (b"x",)


async def test_slow_response_times_out_on_both_sides(tmp_path: Path) -> None:
    end = End.make(tmp_path)

    async with serving(end, limits=QUICK) as served:
        with pytest.raises(StreamFailed):
            await end.client(QUICK).ask(served.address, "slow")
        await until(lambda: served.server.connections_count == 0, seconds=20)

    assert served.server.requests_total == {"too-slow": 1}


async def test_thousand_unknown_peers_leak_no_memory(tmp_path: Path) -> None:
    end = End.make(tmp_path)

    async def knock(count: int) -> int:
        for _ in range(count // 50):
            for _ in range(50):
                stream = await trio.open_tcp_stream(*served.where)
                await stream.send_all(b"\x16\x03\x01")
                await trio.aclose_forcefully(stream)
            # Neither a backlog nor garbage that awaits collection is a leak.
            await until(lambda: served.server.connections_count == 0, seconds=20)
            gc.collect()
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss

    async with serving(end) as served:
        before = await knock(300)
        after = await knock(1000)

    assert after - before < 4 * 1024
