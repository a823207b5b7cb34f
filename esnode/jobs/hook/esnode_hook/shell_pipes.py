"""Keeps a training from blocking on a pipe to a shell that is suspended while the training saves.

This module runs in the agent and in `esnode instrument`.
"""

from __future__ import annotations

import contextlib
import os
import stat
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

_PIPE_BYTES = 1 << 20
"""The most that an ordinary user may ask for by default. Source: pipe(7), `pipe-max-size`."""
_F_SETPIPE_SZ = 1031  # `fcntl` has this name only since Python 3.10


def enlarge_input_pipes(shell: int) -> None:
    """Make room for the output that a shell would read, as in `result=$(python train.py)`."""
    import fcntl  # imported late: Windows lacks it

    for link in _targets(shell, stat.S_IRUSR).values():
        with contextlib.suppress(OSError), contextlib.ExitStack() as opened:
            # The shell may replace the descriptor with a device, which must not be opened.
            handle = os.open(link, os.O_PATH)
            opened.callback(os.close, handle)
            if stat.S_ISFIFO(os.fstat(handle).st_mode):
                pipe = os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_NONBLOCK)
                opened.callback(os.close, pipe)
                fcntl.fcntl(pipe, _F_SETPIPE_SZ, _PIPE_BYTES)


def feeds(shell: int, trainings: Iterable[int]) -> bool:
    """Return whether a shell writes to a pipe from which one of these processes reads."""
    written = _targets(shell, stat.S_IWUSR)
    for training in trainings:
        # A pipe with both ends in the training, such as make's job server, carries no input.
        own = _targets(training, stat.S_IWUSR)
        for target, link in _targets(training, stat.S_IRUSR).items():
            with contextlib.suppress(OSError):
                if target in written and target not in own and stat.S_ISFIFO(os.stat(link).st_mode):
                    return True
    return False


def _targets(pid: int, access: int) -> dict[str, str]:
    """Return the name of each file that a process has opened with this access, with its link."""
    links = {}
    with contextlib.suppress(OSError):  # the process has exited
        for name in os.listdir(f"/proc/{pid}/fd"):
            link = f"/proc/{pid}/fd/{name}"
            with contextlib.suppress(FileNotFoundError):
                if os.lstat(link).st_mode & access:  # the mode shows how the file was opened
                    links[os.readlink(link)] = link
    return links
