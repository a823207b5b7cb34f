"""Runs real agents as processes on loopback, and sends requests to them.

The end-to-end tests and the benchmarks use this. Each agent gets its own state directory, a free
port, and an environment without esnode's variables.
"""

import http.client
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.harness.agent.forked_agents import ForkedAgent, can_fork_agent
from tests.support.harness.agent.forked_commands import can_fork, forked_commands, run_forked

REPOSITORY = Path(__file__).resolve().parents[4]
START_SECONDS = 60.0
LoggedEvent = dict[str, object]

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="mounting needs root")


def private_mounts(script: str) -> tuple[str, ...]:
    """Return a command prefix that enters a private mount namespace and runs `script` there."""
    return ("unshare", "--mount", "sh", "-c", f'{script} && exec "$@"', "sh")


class NotInTime(AssertionError):
    """A condition did not become true before its timeout."""


def slowness() -> float:
    """How many processes compete for each core, at least 1. Timeouts stretch by this factor."""
    return max(1.0, os.getloadavg()[0] / len(os.sched_getaffinity(0)))


@forked_commands()
def wait_until(what: Callable[[], object], *, seconds: float, why: str) -> None:
    """Wait until a condition holds. An OSError or HTTP error from it counts as "not yet"."""
    began = time.perf_counter()
    while True:
        polled = time.perf_counter()
        try:
            if what():
                return
        except OSError, http.client.HTTPException:
            pass
        waited_seconds = time.perf_counter() - began
        if waited_seconds > seconds * slowness():
            raise NotInTime(f"not within {waited_seconds:.0f} s: {why}")
        # Poll less often during a long wait, and after an expensive poll such as a command.
        poll_seconds = time.perf_counter() - polled
        time.sleep(max(0.02, min(0.1, waited_seconds / 10), min(0.5, 3 * poll_seconds)))


def eventually(check: Callable[[], object], *, seconds: float = 60.0) -> None:
    """Repeat `check` until its assertions hold together; after the timeout, let it fail."""

    def passes() -> bool:
        try:
            check()
        except AssertionError:
            return False
        return True

    try:
        wait_until(passes, seconds=seconds, why="the check passes")
    except NotInTime:
        check()


def clean_environment(folder: Path, **more: str) -> dict[str, str]:
    """Return an environment whose only settings for the agent come from the test."""
    return {
        "PATH": os.environ.get("PATH", os.defpath),
        "HOME": str(folder),
        "PYTHONPATH": str(REPOSITORY),
        "ESNODE_KERNEL_LOG_PATH": os.devnull,  # keep the host's own faults out
        **more,
    }


def esnode_command(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "esnode", *arguments]


def run_esnode(
    folder: Path,
    *arguments: str,
    timeout_seconds: float = 30.0,
    within: Sequence[str] = (),
    **environment: str,
) -> subprocess.CompletedProcess[str]:
    """Run an `esnode` command, and wait until it exits."""
    if not within and can_fork(environment):
        variables = clean_environment(folder, **environment)
        return run_forked(arguments, folder, variables, timeout_seconds * slowness())
    return subprocess.run(
        [*within, *esnode_command(*arguments)],
        cwd=folder,
        env=clean_environment(folder, **environment),
        capture_output=True,
        text=True,
        timeout=timeout_seconds * slowness(),
        check=False,
    )


@dataclass(frozen=True, kw_only=True)
class Answer:
    """An HTTP response."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode()

    def json(self) -> dict[str, object]:
        document = json.loads(self.body)
        assert isinstance(document, dict)
        return document


@dataclass(kw_only=True)
class AgentProcess:
    """A running agent's process, files and address."""

    process: subprocess.Popen[bytes] | ForkedAgent
    state_dir: Path
    log_path: Path
    address: str = ""

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def port(self) -> int:
        return int(self.address.rpartition(":")[2])

    def events(self, name: str = "") -> list[LoggedEvent]:
        """Return the agent's log events so far: all of them, or those with this name."""
        lines = self.log_path.read_text().splitlines()
        events = [json.loads(line) for line in lines if line.startswith("{")]
        return [event for event in events if not name or event["event"] == name]

    def get(
        self, path: str = "/metrics", *, timeout_seconds: float = 30.0, **headers: str
    ) -> Answer:
        """Send a GET request. Underscores in header names stand for hyphens."""
        return ask(self.port, path, timeout_seconds=timeout_seconds, **headers)

    def samples(self, name: str) -> dict[str, float]:
        """Scrape the agent, and return one metric's values by their label string."""
        return samples(self.get("/metrics").text, name)

    def value(self, name: str) -> float | None:
        """Return the value of a metric that has no labels."""
        return self.samples(name).get("")

    def status(self) -> dict[str, object]:
        return self.get("/status").json()

    def resident_mib(self) -> float:
        statm = Path(f"/proc/{self.pid}/statm").read_text().split()
        return int(statm[1]) * os.sysconf("SC_PAGE_SIZE") / (1 << 20)

    def end(self, number: signal.Signals = signal.SIGTERM, *, seconds: float = 30.0) -> float:
        """Send a signal, wait until the agent exits, and return the seconds that this took."""
        started = time.perf_counter()
        self.process.send_signal(number)
        self.process.wait(seconds * slowness())
        return time.perf_counter() - started

    def wait_for_event(self, name: str, *, count: int = 1, seconds: float = 30.0) -> LoggedEvent:
        wait_until(
            lambda: len(self.events(name)) >= count, seconds=seconds, why=f"log event {name}"
        )
        return self.events(name)[count - 1]


def ask(
    port: int, path: str, *, timeout_seconds: float = 30.0, method: str = "GET", **headers: str
) -> Answer:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout_seconds * slowness())
    try:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request(method, path, headers=named)
        response = connection.getresponse()
        body = response.read()
        got = {name.lower(): value for name, value in response.getheaders()}
        return Answer(status=response.status, headers=got, body=body)
    finally:
        connection.close()


def samples(exposition: str, name: str) -> dict[str, float]:
    found = {}
    for line in exposition.splitlines():
        series, _, value = line.rpartition(" ")
        metric, brace, labels = series.partition("{")
        if metric == name:
            found[brace + labels] = float(value)
    return found


@contextmanager
def started_agent(
    folder: Path,
    *flags: str,
    state_dir: Path | None = None,
    listen: str = "127.0.0.1:0",
    name: str = "agent",
    within: Sequence[str] = (),
    may_fork: bool = False,
    **environment: str,
) -> Iterator[AgentProcess]:
    """Start an agent without waiting until it serves. It is killed when the block ends."""
    folder.mkdir(parents=True, exist_ok=True)
    state_dir = state_dir or folder / f"{name}-state"
    log_path = folder / f"{name}.log"
    options = (f"--listen-address={listen}", f"--state-dir={state_dir}", "--log-format=json")
    command = [*within, *esnode_command("agent", *options, *flags)]
    variables = clean_environment(folder, **environment)
    # A restart is never forked, so it takes its real time and has a new hash seed.
    is_first_start = not state_dir.exists()
    with log_path.open("wb") as log:
        if may_fork and is_first_start and can_fork_agent(command, environment):
            process = ForkedAgent(command, folder, variables, log_path)
        else:
            process = subprocess.Popen(
                command,
                cwd=folder,
                env=variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
            )
    try:
        yield AgentProcess(process=process, state_dir=state_dir, log_path=log_path)
    finally:
        if process.poll() is None:
            process.kill()
        process.wait()


@contextmanager
def running_agent(folder: Path, *flags: str, **more: object) -> Iterator[AgentProcess]:
    """Start an agent, and wait until `/healthz` reports that it has taken its first reading.

    To save time, a node's first agent may be forked from a process that has already imported
    esnode.
    """
    with started_agent(folder, *flags, may_fork=True, **more) as agent:
        agent.address = _address(agent)
        wait_until(lambda: agent.get("/healthz").status == 200, seconds=60, why="first tick")
        yield agent


def _address(agent: AgentProcess) -> str:
    """Return the agent's address from its state directory or, if that is read-only, its log."""
    announced = agent.state_dir / "agent.json"

    def is_up() -> bool:
        if agent.process.poll() is not None:
            raise NotInTime(f"the agent ended: {agent.log_path.read_text()[-2000:]}")
        return bool(agent.events("agent_started"))

    wait_until(is_up, seconds=START_SECONDS, why=f"the agent's start, see {agent.log_path}")
    try:
        document = json.loads(announced.read_text())
        if document["pid"] == agent.pid:
            return str(document["addresses"][0])
    except OSError, ValueError:
        pass
    addresses = agent.events("agent_started")[0]["addresses"]
    assert isinstance(addresses, list)
    return str(addresses[0])
