"""Runs set-up and polling commands without starting Python, which is most of their CPU time.

Each command is a fork of a process that has imported esnode, so commands share no state.
"""

import atexit
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from pathlib import Path
from tempfile import NamedTemporaryFile

_is_enabled = ContextVar("is_enabled", default=False)


@contextmanager
def forked_commands() -> Iterator[None]:
    """Let `run_esnode` fork within this block, or within the function that this decorates."""
    token = _is_enabled.set(True)
    try:
        yield
    finally:
        _is_enabled.reset(token)


def can_fork(variables: Mapping[str, str]) -> bool:
    """Variables other than settings, such as PYTHONPATH, may act only when Python starts."""
    return (
        _is_enabled.get()
        and threading.current_thread() is threading.main_thread()
        and all(name.startswith("ESNODE_") for name in variables)
    )


@cache
def _forker(python_path: str) -> subprocess.Popen[str]:
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", "tests.support.programs.command_forker"],
        cwd="/",
        env={"PYTHONPATH": python_path},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    atexit.register(process.communicate)
    atexit.register(process.kill)  # runs first
    return process


def run_forked(
    arguments: Sequence[str], folder: Path, environment: Mapping[str, str], timeout_seconds: float
) -> subprocess.CompletedProcess[str]:
    forker = _forker(environment["PYTHONPATH"])
    with NamedTemporaryFile("r") as stdout, NamedTemporaryFile("r") as stderr:
        request = {
            "arguments": arguments,
            "folder": os.path.abspath(folder),
            "environment": environment,
            "timeout_seconds": timeout_seconds,
            "stdout": stdout.name,
            "stderr": stderr.name,
        }
        print(json.dumps(request, default=os.fspath), file=forker.stdin, flush=True)
        code = int(forker.stdout.readline())
        if code == -signal.SIGALRM:
            raise subprocess.TimeoutExpired(arguments, timeout_seconds)
        return subprocess.CompletedProcess(arguments, code, stdout.read(), stderr.read())
