"""Ends the process after a requested save."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from typing import TYPE_CHECKING, NoReturn

from . import process_reports, process_tree, saved_training
from .formats import EXIT_CODE

if TYPE_CHECKING:
    from pathlib import Path


def leave(stop_request: Path | None = None) -> NoReturn:
    """Exit without running the script's `except`, `finally` or `atexit` code.

    That code would see a half-trained model. With `stop_request`, the file of a request that
    announces a stop signal, the exit waits for that signal.
    """
    with contextlib.suppress(Exception):
        _kill_workers()
    with contextlib.suppress(Exception):
        _kill_fork_server()
    for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
        with contextlib.suppress(Exception):
            if stream is not None:
                stream.flush()
    report = process_reports.own_descriptor()
    if stop_request is not None and report is not None and saved_training.CAN_WAIT:
        saved_training.become_idle(stop_request, report)
    os._exit(EXIT_CODE)


def _kill_workers() -> None:
    """Kill the DataLoader workers, which would outlive their parent by seconds."""
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is None:
        return
    with contextlib.suppress(ValueError):  # outside the main thread
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # PyTorch's handler raises an error
    for worker in multiprocessing.active_children():
        worker.kill()


def _kill_fork_server() -> None:
    """The server has imported the script, and would run its `atexit` code after this process."""
    module = sys.modules.get("multiprocessing.forkserver")
    pid = module and module._forkserver._forkserver_pid
    if pid and process_tree.parent_of(pid) == os.getpid():
        os.kill(pid, signal.SIGKILL)
