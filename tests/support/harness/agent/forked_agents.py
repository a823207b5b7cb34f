"""Starts agents without importing esnode again, which is most of the CPU time of a start.

Each agent is a fork of a process that has only imported the agent, so agents share no state.
A forker runs one agent at a time. The agents of a cluster therefore have different hash seeds,
as on real nodes, and a result that depends on the order of a set still differs between them.
"""

import atexit
import json
import os
import select
import signal
import subprocess
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

_FORKABLE_MODULES = ("esnode", "tests.support.programs.faulty_agent")
"""The modules that may be started as a fork of a process which has already imported the agent.

Other test programs may have to run code before the agent is imported.
"""

_idle_forkers: defaultdict[str, list[subprocess.Popen[bytes]]] = defaultdict(list)
"""The idle fork servers, by the PYTHONPATH from which they imported the agent."""


def can_fork_agent(command: Sequence[str], variables: Mapping[str, str]) -> bool:
    """Whether a fork would behave like the command, started with these additional variables."""
    return (
        # Benchmarks measure an agent's start time and memory, which a fork would falsify.
        "PYTEST_CURRENT_TEST" in os.environ
        and list(command[:2]) == [sys.executable, "-m"]
        and command[2] in _FORKABLE_MODULES
        # Other variables, such as LD_LIBRARY_PATH, may act only when Python starts.
        and all(name.startswith("ESNODE_") for name in variables)
    )


def _start_forker(python_path: str) -> subprocess.Popen[bytes]:
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", "tests.support.programs.agent_forker"],
        bufsize=0,  # `select` would not see a line that is already in a buffer
        cwd="/",
        env={"PYTHONPATH": python_path},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    atexit.register(process.communicate)
    atexit.register(process.kill)  # this cleanup runs first
    return process


class ForkedAgent:
    """Starts an agent, and offers the part of `subprocess.Popen` that tests use."""

    def __init__(
        self, command: Sequence[str], folder: Path, environment: Mapping[str, str], log_path: Path
    ) -> None:
        self.args = command
        self.returncode: int | None = None
        python_path = environment["PYTHONPATH"]
        self._pool = _idle_forkers[python_path]
        self._forker = self._pool.pop() if self._pool else _start_forker(python_path)
        request = {
            "arguments": command[2:],
            "folder": folder.absolute(),
            "environment": environment,
            "log_path": log_path.absolute(),
        }
        self._forker.stdin.write(json.dumps(request, default=os.fspath).encode() + b"\n")
        self.pid = self._read_number()

    def poll(self) -> int | None:
        self._await_exit(timeout_seconds=0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        self._await_exit(timeout)
        if self.returncode is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):  # it has ended since the poll
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def _await_exit(self, timeout_seconds: float | None) -> None:
        if self.returncode is not None:
            return
        readable, _, _ = select.select([self._forker.stdout], [], [], timeout_seconds)
        if readable:
            self.returncode = self._read_number()
            self._pool.append(self._forker)

    def _read_number(self) -> int:
        line = self._forker.stdout.readline()
        assert line, "the agent forker has ended; see the captured standard error"
        return int(line)
