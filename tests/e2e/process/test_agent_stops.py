"""A signal stops the agent promptly, despite connected clients and hung collectors."""

import os
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.builders.host_trees import write_tree
from tests.support.harness.agent.agents import (
    AgentProcess,
    running_agent,
    started_agent,
    wait_until,
)

pytestmark = pytest.mark.process


@contextmanager
def open_stream(agent: AgentProcess) -> Iterator[socket.socket]:
    """Yield a client of `/events` that has received its first event."""
    with socket.create_connection(("127.0.0.1", agent.port), timeout=5) as client:
        client.sendall(b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n")
        got = b""
        while b"\ndata: {" not in got:
            block = client.recv(1 << 16)
            assert block, "the stream ended"
            got += block
            assert len(got) < 1 << 20
        yield client


@contextmanager
def kept_connection(agent: AgentProcess) -> Iterator[socket.socket]:
    """Yield the open connection of a client that has scraped `/metrics` once."""
    with socket.create_connection(("127.0.0.1", agent.port), timeout=5) as client:
        client.sendall(b"GET /metrics?profile=basic HTTP/1.1\r\nHost: x\r\n\r\n")
        assert client.recv(1 << 16).startswith(b"HTTP/1.1 200")
        yield client


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda s: s.name)
def test_signal_stops_agent_despite_clients_and_hung_source(
    tmp_path: Path, number: signal.Signals
) -> None:
    # A pipe that nobody writes to: opening it for reading never returns.
    procfs = write_tree(tmp_path / "proc", {"meminfo": "MemTotal: 1 kB\n"})
    os.mkfifo(procfs / "loadavg")
    flags = (f"--procfs-path={procfs}", "--scrape-interval=200ms", "--collect-deadline=300ms")
    with running_agent(tmp_path, *flags) as agent, ExitStack() as clients:
        for _ in range(10):
            clients.enter_context(open_stream(agent))
            clients.enter_context(kept_connection(agent))
        wait_until(
            lambda: agent.samples("esnode_agent_collector_stalls_total")[
                '{collector="cpu",target=""}'
            ],
            seconds=30,
            why="the hung source counts as stalled",
        )

        agent.end(number)

        assert agent.process.returncode == 0
        assert [e["event"] for e in agent.events()][-2:] == ["agent_stopping", "agent_stopped"]
        assert not (agent.state_dir / "agent.json").exists()


def test_signal_during_startup_stops_the_agent(tmp_path: Path) -> None:
    for delay_seconds in (0.05, 0.2, 0.35, 0.5):
        with started_agent(tmp_path, name=f"agent-{delay_seconds}") as agent:
            time.sleep(delay_seconds)

            agent.end(signal.SIGTERM)

            assert agent.process.returncode in (0, -signal.SIGTERM)
            assert "Traceback" not in agent.log_path.read_text()


def test_shutdown_ends_streams_on_an_event_boundary(tmp_path: Path) -> None:
    with running_agent(tmp_path) as agent, open_stream(agent) as client:
        agent.end(signal.SIGTERM)

        rest = b""
        while block := client.recv(1 << 16):
            rest += block
        assert rest == b"" or rest.endswith(b"0\r\n\r\n")


def test_repeated_signals_during_shutdown_are_harmless(tmp_path: Path) -> None:
    others = (signal.SIGINT, signal.SIGHUP, signal.SIGUSR2, signal.SIGTERM)
    with running_agent(tmp_path) as agent:
        agent.process.send_signal(signal.SIGTERM)
        wait_until(
            lambda: any(e["event"] == "agent_stopping" for e in agent.events()),
            seconds=30,
            why="the end has begun",
        )
        # The loop ends, because the agent stops within its grace period.
        while agent.process.poll() is None:
            agent.process.send_signal(others[time.monotonic_ns() % len(others)])
            time.sleep(0.0005)

        assert agent.process.returncode == 0
        assert "Traceback" not in agent.log_path.read_text()
