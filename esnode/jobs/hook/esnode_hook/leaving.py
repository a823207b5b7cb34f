"""Ends the process after a requested save."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from typing import NoReturn

from .formats import EXIT_CODE


def leave() -> NoReturn:
    """Exit without running the script's `except`, `finally` or `atexit` code.

    That code would see a half-trained model.
    """
    with contextlib.suppress(Exception):
        _kill_workers()
    for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
        with contextlib.suppress(Exception):
            if stream is not None:
                stream.flush()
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
