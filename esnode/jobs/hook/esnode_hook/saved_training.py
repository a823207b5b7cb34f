"""Keeps a training's process alive, but idle, between its save for a stop and the stop signal.

A parent that sees its training end continues with its next command, which may publish a
half-trained model. So the training replaces its program with `wait_for_stop`. That frees its
memory, GPUs and files as an exit would, but the parent gets its own stop signal first.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from pathlib import Path
from typing import NoReturn

from .formats import EXIT_CODE
from .process_roles import SAVED_TRAINING_NAME
from .request_file import read_request

CAN_WAIT = sys.platform == "linux"

_STOP_SIGNALS = ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2")
_POLL_SECONDS = 0.1
# The first entry of the path is the working directory, whose files must not be imported.
_PROGRAM = """\
import sys
sys.path[0] = sys.argv[1]
from esnode_hook.saved_training import wait_for_stop
wait_for_stop(sys.argv[2], int(sys.argv[3]))
"""


def become_idle(request_file: Path, report: int) -> NoReturn:
    """Replace the program. `report` is the descriptor of this process's locked report."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _stop_signals())
    hook_folder = Path(__file__).parent.parent
    arguments = ["-S", "-c", _PROGRAM, str(hook_folder), str(request_file), str(report)]
    with contextlib.suppress(OSError, ValueError, TypeError):
        _choose_inherited_files(report)
        os.execv(sys.executable, [sys.executable, *arguments])
    wait_for_stop(str(request_file), report)  # the interpreter's file may have been removed


def wait_for_stop(request_file: str, report: int) -> NoReturn:
    """Exit at the next stop signal, or once the request no longer announces one."""
    try:
        # An earlier signal may not have reached the parents. The stop sequence sends another.
        while signal.sigtimedwait(_stop_signals(), 0):
            pass
        Path("/proc/self/comm").write_text(SAVED_TRAINING_NAME)
        os.close(report)  # this releases the lock, which tells the requester to send the signal
        while (request := read_request(Path(request_file))) and request.awaits_stop:
            if signal.sigtimedwait(_stop_signals(), _POLL_SECONDS):
                break
    finally:
        os._exit(EXIT_CODE)


def _stop_signals() -> list[signal.Signals]:
    return [signal.Signals[name] for name in _STOP_SIGNALS]


def _choose_inherited_files(report: int) -> None:
    """Keep only the report, the standard streams, and the pipes by which a parent sees an exit."""
    parent_files = set(_open_files(os.getppid()).values())
    for descriptor, target in _open_files(os.getpid()).items():
        is_watched = target.startswith("pipe:") and target in parent_files
        with contextlib.suppress(OSError):  # another thread has closed it
            os.set_inheritable(descriptor, descriptor in (0, 1, 2, report) or is_watched)


def _open_files(pid: int) -> dict[int, str]:
    files = {}
    with contextlib.suppress(OSError):
        for name in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                files[int(name)] = os.readlink(f"/proc/{pid}/fd/{name}")
    return files
