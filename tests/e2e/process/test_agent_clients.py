"""The agent keeps serving despite malformed requests, slow clients and clients that never read."""

import os
import random
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from esnode.agent.api.listener import WRITE_STALL_SECONDS
from esnode.agent.api.server import CONNECTIONS_MAX
from tests.support.harness.agent.agents import AgentProcess, running_agent, slowness, wait_until

pytestmark = pytest.mark.process

SCRAPE = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"
RESET = struct.pack("ii", 1, 0)
"""The SO_LINGER value with which closing a socket sends a TCP reset."""

STREAMS = 200


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    folder = tmp_path_factory.mktemp("clients")
    flags = ("--hardware=simulated:h100x8", "--scrape-interval=200ms")
    with running_agent(folder, *flags) as agent:
        wait_until(lambda: len(agent.samples("esnode_gpu_up")) == 8, seconds=30, why="GPUs")
        yield agent


def connect(agent: AgentProcess) -> socket.socket:
    # While the accept queue is full, the kernel retries a connection after 1, 3, 7 and 15 s.
    client = socket.create_connection(("127.0.0.1", agent.port), timeout=60)
    client.settimeout(3 * slowness())
    return client


def read_until_closed(client: socket.socket) -> bytes:
    """Read until the server closes the connection, resets it, or sends nothing for 3 s."""
    got = b""
    try:
        while block := client.recv(1 << 16):
            got += block
    except OSError:
        pass
    return got


def assert_well(agent: AgentProcess) -> None:
    assert agent.process.poll() is None
    answer = agent.get("/healthz")
    assert (answer.status, answer.json()["status"]) == (200, "ok")
    assert agent.get("/metrics").status == 200
    assert "Traceback" not in agent.log_path.read_text()


@pytest.mark.parametrize(
    "request_bytes",
    [
        pytest.param(b"\x00\xff" * 500 + b"\r\n\r\n", id="garbage"),
        pytest.param(random.Random(7).randbytes(4096), id="random bytes"),
        pytest.param(
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + b"a" * 500, id="a TLS hello"
        ),
        pytest.param(b"GET /metrics\r\n\r\n", id="HTTP/0.9"),
        pytest.param(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\x00" * 64, id="HTTP/2 preface"),
        pytest.param(b"GET /" + b"a" * 65536 + b" HTTP/1.1\r\nHost: x\r\n\r\n", id="a huge path"),
        pytest.param(
            b"GET /metrics HTTP/1.1\r\nHost: x\r\nX-Big: " + b"a" * (1 << 20) + b"\r\n\r\n",
            id="a huge header",
        ),
        pytest.param(
            b"GET /metrics HTTP/1.1\r\nHost: x\r\n" + b"X-H: 1\r\n" * 20_000 + b"\r\n",
            id="very many headers",
        ),
        pytest.param(b"GET /metrics HTTP/1.1\r\n\r\n", id="no host"),
        pytest.param(b"GET http://other/metrics HTTP/1.1\r\nHost: y\r\n\r\n", id="a proxy request"),
        pytest.param(b"GET /%00%ff/../../etc/passwd HTTP/1.1\r\nHost: x\r\n\r\n", id="a bad path"),
        pytest.param(
            b"POST /metrics HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999999\r\n\r\nabc",
            id="a body that never comes",
        ),
        pytest.param(
            b"POST /status HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzzz\r\n",
            id="broken chunks",
        ),
        pytest.param(
            b"GET /metrics HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n",
            id="a negative length",
        ),
        pytest.param(
            b"GET /metrics HTTP/1.1\r\nHost: x\r\nAccept: \xff\xfe\r\nAccept-Encoding: ;q=\r\n\r\n",
            id="headers that are no text",
        ),
        pytest.param(b"GET /metrics?\xff=%ff HTTP/1.1\r\nHost: x\r\n\r\n", id="a query of bytes"),
        pytest.param(
            b"GET /events HTTP/1.1\r\nHost: x\r\nLast-Event-ID: \xb2-\xb3\r\n"
            b"Connection: close\r\n\r\n",
            id="an event id of no run",
        ),
        pytest.param(
            b"GET /events HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n",
            id="a WebSocket",
        ),
    ],
)
def test_malformed_request_is_rejected_or_dropped(
    agent: AgentProcess, request_bytes: bytes
) -> None:
    with connect(agent) as client:
        try:
            client.sendall(request_bytes)
            client.shutdown(socket.SHUT_WR)
        except OSError:
            pass  # the agent may close the connection before the request is complete
        client.settimeout(1.5)
        answer = read_until_closed(client)

    assert not answer.startswith(b"HTTP/1.1 500")
    assert_well(agent)


def test_half_closed_client_is_handled_cleanly(agent: AgentProcess) -> None:
    with connect(agent) as client:
        client.sendall(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        client.shutdown(socket.SHUT_WR)

        answer = read_until_closed(client)

    assert_well(agent)
    assert answer == b"" or b"esnode_agent_build_info" in answer


@pytest.mark.parametrize("path", ["/metrics", "/status", "/healthz", "/nowhere"])
@pytest.mark.parametrize("version", ["1.0", "1.1"])
def test_connection_close_header_closes_the_connection(
    agent: AgentProcess, path: str, version: str
) -> None:
    with connect(agent) as client:
        request = f"GET {path} HTTP/{version}\r\nHost: x\r\nConnection: close\r\n\r\n"
        client.sendall(request.encode())
        client.settimeout(20)  # raises if the connection stays open
        assert client.makefile("rb").read().startswith(b"HTTP/1.1 ")


@pytest.mark.parametrize("path", ["/metrics", "/status"])
@pytest.mark.parametrize("host", ["http://node1:9100", "http://[::1]:9100", "http://["])
def test_absolute_form_request_target_is_accepted(
    agent: AgentProcess, path: str, host: str
) -> None:
    with connect(agent) as client:
        request = f"GET {host}{path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
        client.sendall(request.encode())
        assert read_until_closed(client).startswith(b"HTTP/1.1 200 ")


def test_pipelined_requests_are_answered_in_order(agent: AgentProcess) -> None:
    with connect(agent) as client:
        client.sendall(SCRAPE + b"GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")

        answer = read_until_closed(client)

    first, second = answer.index(b"esnode_agent_build_info"), answer.index(b"tick_age_seconds")
    assert first < second
    assert_well(agent)


@pytest.mark.parametrize("path", ["/metrics", "/events", "/status"])
def test_connection_resets_leak_no_clients(agent: AgentProcess, path: str) -> None:
    for _ in range(50):
        with connect(agent) as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
            client.sendall(SCRAPE.replace(b"/metrics", path.encode()))
            client.recv(1)

    assert_well(agent)
    wait_until(
        lambda: agent.value("esnode_agent_event_clients") == 0, seconds=20, why="streams are gone"
    )


def test_slow_senders_do_not_delay_other_requests(agent: AgentProcess) -> None:
    with ExitStack() as clients:
        slow = [clients.enter_context(connect(agent)) for _ in range(100)]
        request = iter(SCRAPE[:-2] + b"X-Slow: " + b"a" * 100)
        latencies = []
        for _ in range(20):
            byte = bytes([next(request)])
            for client in slow:
                client.sendall(byte)
            started = time.perf_counter()
            assert agent.get("/metrics").status == 200
            latencies.append(time.perf_counter() - started)

        assert sorted(latencies)[len(latencies) // 2] < 0.5
    assert_well(agent)


def descriptor_for(agent: AgentProcess, client: socket.socket) -> Path | None:
    """Return the agent's file descriptor for a client's connection, as its link in /proc."""
    for connection in psutil.Process(agent.pid).net_connections("tcp"):
        if connection.raddr == client.getsockname():
            return Path(f"/proc/{agent.pid}/fd/{connection.fd}")
    return None


def stalled_reader(agent: AgentProcess, path: bytes) -> socket.socket:
    """Return a client that sends a request and never reads. Its receive buffer is minimal."""
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
    client.settimeout(60)
    client.connect(("127.0.0.1", agent.port))
    client.sendall(SCRAPE.replace(b"/metrics", path))
    return client


@contextmanager
def kept_connected(readers: list[socket.socket]) -> Iterator[None]:
    """Let stalled readers read now and then, before the kernel would drop them.

    On a busy machine, the first would otherwise be gone before the agent has accepted the last.
    """
    is_over = threading.Event()

    def read() -> None:
        while not is_over.wait(WRITE_STALL_SECONDS / 3):
            for reader in readers:
                with suppress(BlockingIOError):
                    for _ in range(256):
                        os.read(reader.fileno(), 1 << 16)

    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(read)
        try:
            yield
        finally:
            is_over.set()
        reading.result()


@pytest.mark.parametrize(
    ("path", "is_there"),
    [
        pytest.param(
            b"/events",
            lambda agent: agent.value("esnode_agent_event_clients") == STREAMS,
            id="events",
        ),
        pytest.param(b"/metrics", lambda agent: agent.get("/healthz").status == 200, id="metrics"),
    ],
)
def test_stalled_readers_use_little_memory_and_delay_nothing(
    tmp_path: Path, path: bytes, is_there: Callable[[AgentProcess], bool]
) -> None:
    flags = ("--hardware=simulated:h100x8", "--scrape-interval=100ms")
    with running_agent(tmp_path, *flags) as agent, ExitStack() as clients:
        assert agent.get("/metrics").status == agent.get("/status").status == 200
        before_mib = agent.resident_mib()
        readers = [clients.enter_context(stalled_reader(agent, path)) for _ in range(STREAMS)]
        with kept_connected(readers):
            wait_until(lambda: is_there(agent), seconds=30, why="all clients are there")

        latenesses = []
        for _ in range(6):
            time.sleep(1)
            latenesses.append(agent.value("esnode_agent_tick_lateness_seconds") or 0.0)
            assert agent.get("/healthz").json()["status"] == "ok"

        assert max(latenesses) < 1
        assert agent.resident_mib() - before_mib < 60
        ages = agent.samples("esnode_gpu_reading_age_seconds")
        assert len(ages) == 8
        assert max(ages.values()) < 2
        agent.end()
        assert agent.process.returncode == 0


@pytest.mark.slow
def test_a_client_that_never_reads_is_dropped_in_the_end(tmp_path: Path) -> None:
    with running_agent(tmp_path, "--hardware=simulated:h100x8") as agent:
        with stalled_reader(agent, b"/metrics") as client:
            client.sendall(SCRAPE * 100)
            # A count of open files would vary with the machine's cgroups, which the agent reads.
            wait_until(lambda: descriptor_for(agent, client), seconds=30, why="it is connected")
            descriptor = descriptor_for(agent, client)
            target = os.path.realpath(descriptor)

            wait_until(
                lambda: os.path.realpath(descriptor) != target,
                seconds=WRITE_STALL_SECONDS + 15,
                why="it is dropped",
            )
        assert_well(agent)


def test_broken_connections_never_crash_the_agent(agent: AgentProcess) -> None:
    broken = b"POST /status HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzzz\r\n"
    for _ in range(100):
        with connect(agent) as client:
            client.sendall(broken)
    assert_well(agent)


@pytest.mark.slow
@pytest.mark.parametrize("request_bytes", [b"", SCRAPE.replace(b"/metrics", b"/events")])
def test_new_client_is_served_at_the_connection_limit(tmp_path: Path, request_bytes: bytes) -> None:
    with running_agent(tmp_path, "--scrape-interval=200ms") as agent:
        wait_until(lambda: agent.get("/readyz").status == 200, seconds=30, why="all have answered")
        with ExitStack() as clients:
            for _ in range(CONNECTIONS_MAX + 50):
                clients.enter_context(connect(agent)).sendall(request_bytes)
            agent.wait_for_event("connections_full")

            assert agent.get("/readyz").status == 200
            assert agent.value("esnode_cpu_load1") is not None

        assert agent.get("/readyz").status == 200
        assert len(agent.events("connections_full")) == 1


def test_clients_cannot_exhaust_file_descriptors(tmp_path: Path) -> None:
    within = ("sh", "-c", 'ulimit -n 64; exec "$@"', "sh")
    with running_agent(tmp_path, "--scrape-interval=200ms", within=within) as agent:
        with ExitStack() as clients:
            for _ in range(60):
                clients.enter_context(connect(agent))
            agent.wait_for_event("connections_full")
            time.sleep(1)
        wait_until(lambda: agent.get("/readyz").status == 200, seconds=30, why="room again")

        assert "Too many open files" not in agent.log_path.read_text()
