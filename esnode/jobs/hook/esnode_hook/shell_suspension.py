"""Suspends the shells above a program that saves for a stop.

A shell starts its next command as soon as the program has saved and exited. That command would
publish a half-trained model, or delete the checkpoint. So the shell gets SIGSTOP before the save,
and its stop signal after the save. An earlier stop signal would run its EXIT trap during the save.

A training with the hook needs no suspension, because it waits; see `saved_training`.
`make` and `xargs` count as shells here.
"""

from __future__ import annotations

import contextlib
import os
import signal
import stat
from typing import TYPE_CHECKING

from .bash_traps import would_see_success

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from .process_roles import ProcessRoles
    from .process_tree import ProcessSet

_PIPE_BYTES = 1 << 20
"""The most that an ordinary user may ask for by default. Source: pipe(7), `pipe-max-size`."""
_F_SETPIPE_SZ = 1031  # `fcntl` has this name only since Python 3.10


def shells_for_request(
    roles: ProcessRoles, savers: Collection[int], stop_signal: signal.Signals, *, can_wait: bool
) -> list[int] | None:
    """Return the shells to suspend before a request to save; None if the savers wait instead.

    An EXIT trap that would otherwise see 0 needs the savers' exit code. The savers then exit, and
    the shells from that trap downwards keep running to pass the code up.
    """
    wrappers = [
        pid for pid in roles.pids if pid not in savers and set(roles.below(pid)) & set(savers)
    ]
    traps = {pid for pid in wrappers if would_see_success(pid, stop_signal)}
    if can_wait and not traps:
        return None
    others = [pid for pid in wrappers if not roles.descends_from(pid, traps)]
    return suspendable(roles, others, savers)


def suspendable(roles: ProcessRoles, wrappers: Iterable[int], savers: Collection[int]) -> list[int]:
    """Return the shells among these wrappers, except those whose output a save may need."""
    return [pid for pid in wrappers if roles.runs_next_command(pid) and not _feeds(pid, savers)]


def suspend(shells: ProcessSet, send: Callable[[ProcessSet, int], None]) -> None:
    """Suspend shells. Give them parents first, so that no shell sees its child as suspended."""
    if shells:
        send(shells, signal.SIGSTOP)


def make_room_for_output(roles: ProcessRoles, suspended: Collection[int] = ()) -> None:
    """Enlarge the pipes that shells and suspended scripts read, as in `result=$(python train.py)`.

    This may block on a hung file system, so a job's supervisor leaves it to the agent.
    """
    for pid in roles.pids:
        if pid in suspended or (roles.is_shell(pid) and roles.children(pid)):
            _enlarge_input_pipes(pid)


def _enlarge_input_pipes(shell: int) -> None:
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


def _feeds(shell: int, trainings: Iterable[int]) -> bool:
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
