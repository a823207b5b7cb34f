"""Runs commands and simulations without starting Python, which is most of their CPU time.

Each run is a fork of a process that has imported the program, so runs share no state.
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

_REPOSITORY = Path(__file__).resolve().parents[4]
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
    """Whether a command with these environment variables can run in a fork.

    Variables such as PYTHONPATH take effect only when Python starts.
    """
    return (
        _is_enabled.get()
        and threading.current_thread() is threading.main_thread()
        and all(name.startswith("ESNODE_") for name in variables)
    )


@cache
def _forker(program: str, **environment: str) -> subprocess.Popen[str]:
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", "tests.support.programs.command_forker", program],
        cwd="/",
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    atexit.register(process.communicate)
    atexit.register(process.kill)  # this cleanup runs first
    return process


def run_forked(
    arguments: Sequence[str], folder: Path, environment: Mapping[str, str], timeout_seconds: float
) -> subprocess.CompletedProcess[str]:
    """Run an `esnode` command."""
    forker = _forker("esnode", PYTHONPATH=environment["PYTHONPATH"])
    return _run(forker, "esnode", arguments, folder, environment, timeout_seconds)


def run_life(module: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    """Run `python -m MODULE ARGUMENT...` in a fork.

    The module is a simulation that runs agents on a virtual clock.
    """
    # Under any other hash seed, `simulations life` would start Python again.
    startup = {"PYTHONPATH": str(_REPOSITORY), "PYTHONHASHSEED": "0"}
    words = [str(argument) for argument in arguments]
    return _run(_forker("life", **startup), module, words, _REPOSITORY, os.environ | startup)


def _run(
    forker: subprocess.Popen[str],
    module: str,
    arguments: Sequence[str],
    folder: Path,
    environment: Mapping[str, str],
    timeout_seconds: float = 0,
) -> subprocess.CompletedProcess[str]:
    """Ask the fork server to run a module once, and return the result.

    A timeout of 0 means none.
    """
    with NamedTemporaryFile("r") as stdout, NamedTemporaryFile("r") as stderr:
        request = {
            "module": module,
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
