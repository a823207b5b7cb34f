"""Suspends the shells and launchers above a program that saves for a stop.

A shell starts its next command as soon as the program has saved and exited. That command would
publish a half-trained model, or delete the checkpoint. So the shell gets SIGSTOP before the save,
and its stop signal after the save. An earlier stop signal would run its EXIT trap during the save.

`make` and `xargs` count as shells here. A *launcher* is any other program above the saver, such as
a Python script. It may take part in the save, so it is suspended only if the kernel shows no sign
of that, and only for a limited time. `suspendable` is the rule for jobs, Slurm and pods alike.

A training with the hook needs no suspension, because it waits; see `saved_training`.
"""

from __future__ import annotations

import contextlib
import os
import signal
import stat
import struct
from typing import TYPE_CHECKING

from .bash_traps import would_see_success
from .process_roles import is_rank
from .process_tree import parent_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from .process_roles import ProcessRoles
    from .process_tree import ProcessSet

_PIPE_BYTES = 1 << 20
"""The most that an ordinary user may ask for by default. Source: pipe(7), `pipe-max-size`."""
_F_SETPIPE_SZ = 1031  # `fcntl` has this name only since Python 3.10
_STANDARD_STREAMS = ("0", "1", "2")
_TERMINAL_MASTERS = ("/dev/ptmx", "/dev/pts/ptmx")
_CONNECTIONS = ("socket:", "/dev/pts/", "/dev/tty")
"""How the names of sockets and terminals begin in /proc/PID/fd."""
# Source: sock_diag(7), linux/netlink.h and linux/unix_diag.h.
_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_NLM_F_REQUEST = 1
_UDIAG_SHOW_PEER = 4
_UNIX_DIAG_PEER = 2
_ANY = 0xFFFFFFFF
_PEER_REQUEST = struct.Struct("=IHH8x B3xIIIII")
"""Size, type and flags; then family, states, inode, what to show, and the two words of a cookie."""
_PEER_ANSWER = struct.Struct("=4xH10x 16x 2xHI")
"""The message's type; then the kind and the value of its first attribute."""


def shells_for_request(
    roles: ProcessRoles, savers: Collection[int], stop_signal: signal.Signals, *, can_wait: bool
) -> list[int] | None:
    """Return the processes to suspend before a request to save; None if the savers wait instead.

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
    return suspendable(roles, others, savers, stop_signal)


def exposed_launchers(
    roles: ProcessRoles, command: int, trainings: set[int], number: int
) -> list[int]:
    """Return the launchers to suspend although their trainings wait after the hook's save.

    A scheduler that signals every process ends the shell of `os.system`. The shield keeps the
    launcher alive for the save, so it would run its next statement.
    """
    has_lost_shell = any(
        pid in roles.pids and not roles.descends_from(pid, {command}) for pid in trainings
    )

    def is_exposed(pid: int) -> bool:
        if not roles.has_only_shield(pid, number) or roles.descends_from(pid, trainings):
            return False
        if trainings.isdisjoint(roles.below(pid)):
            return has_lost_shell and roles.descends_from(pid, {command})
        shells = filter(roles.is_shell, roles.children(pid))
        return any(not roles.catches(shell, number) for shell in shells)

    return suspendable(roles, filter(is_exposed, roles.pids), trainings, number)


def suspendable(
    roles: ProcessRoles, wrappers: Iterable[int], savers: Collection[int], stop_signal: int
) -> list[int]:
    """Return those of the savers' wrappers that a save does not need."""
    return [pid for pid in wrappers if not _may_serve_save(roles, pid, savers, stop_signal)]


def _may_serve_save(
    roles: ProcessRoles, wrapper: int, savers: Collection[int], stop_signal: int
) -> bool:
    if any(_feeds(roles, wrapper, saver) for saver in savers):
        return True
    if roles.runs_next_command(wrapper):
        return False
    is_prepared = roles.handles(wrapper, stop_signal) or roles.ignores(wrapper, stop_signal)
    # `torchrun` serves the store through which its ranks agree.
    if is_prepared or roles.is_launcher(wrapper):
        return True
    return _has_own_connection(wrapper, {*savers, *roles.below(wrapper)})


def running_launcher_note(
    roles: ProcessRoles, savers: Iterable[int], suspended: Collection[int], number: int
) -> str:
    """Return a line for the job's log if a launcher can see its program exit after a save.

    `torchrun` and its like run nothing after their program, and a rank is no launcher.
    """
    programs = [
        pid
        for pid in savers
        if roles.handles(pid, number) and not (roles.catches_everything(pid) or roles.is_copy(pid))
    ]
    names = [
        f"{roles.name(pid)} (pid {pid})"
        for pid in dict.fromkeys(above for program in programs for above in roles.above(program))
        if pid not in suspended
        and not (roles.runs_next_command(pid) or roles.is_launcher(pid) or is_rank(pid))
    ]
    if not names:
        return ""
    return (
        f"warning: the launcher {', '.join(names)} was not suspended at the stop, because the save "
        "may need it. Unless it checks its program's exit code, it may take the stopped training "
        "for a finished one"
    )


def suspend(shells: ProcessSet, send: Callable[[ProcessSet, int], None]) -> None:
    """Suspend shells. Give them parents first, so that no shell sees its child as suspended."""
    if shells:
        send(shells, signal.SIGSTOP)


def make_room_for_output(roles: ProcessRoles, suspended: Collection[int] = ()) -> None:
    """Enlarge the pipes that shells and suspended launchers read, as in `out=$(python train.py)`.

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


def _feeds(roles: ProcessRoles, wrapper: int, saver: int) -> bool:
    """Return whether a wrapper writes to a pipe from which the saver reads."""
    # A pipe with both ends in the saver, such as make's job server, carries no input.
    written = _targets(wrapper, stat.S_IWUSR).keys() - _targets(saver, stat.S_IWUSR).keys()
    pipes_count = 0
    for target, link in _targets(saver, stat.S_IRUSR).items():
        with contextlib.suppress(OSError):
            pipes_count += target in written and stat.S_ISFIFO(os.stat(link).st_mode)
    # `multiprocessing` gives each child one pipe that only tells it of its parent's exit.
    has_sentinel = roles.is_python_child(saver) and not roles.runs_next_command(wrapper)
    return pipes_count > has_sentinel


def _has_own_connection(pid: int, below: Iterable[int]) -> bool:
    """Return whether a process may hold a socket or a terminal that it did not inherit.

    A pair of sockets that no process `below` shares connects nothing. `asyncio` has such a pair.
    """
    try:
        files = _open_files(pid)
    except OSError:  # a setuid program
        return True
    inherited = {files.get(name) for name in _STANDARD_STREAMS}
    with contextlib.suppress(OSError):
        inherited.update(_open_files(parent_of(pid)).values())
    # All masters have one name, so the parent's says nothing about this one.
    if any(target in _TERMINAL_MASTERS for target in files.values()):
        return True
    own = {target for target in files.values() if target.startswith(_CONNECTIONS)} - inherited
    if not own:
        return False
    if any(_peer_of(target) not in own for target in own):
        return True
    try:
        return any(own.intersection(_open_files(other).values()) for other in below)
    except OSError:
        return True


def _peer_of(target: str) -> str | None:
    """Return the name of a Unix socket's other end; None for any other file, and if unknown."""
    import socket  # imported late: it would slow the start of every process with the hook

    if not target.startswith("socket:["):
        return None
    inode = int(target[len("socket:[") : -1])
    header = _PEER_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST
    try:
        request = _PEER_REQUEST.pack(
            *header, socket.AF_UNIX, _ANY, inode, _UDIAG_SHOW_PEER, _ANY, _ANY
        )
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
            kernel.send(request)  # the kernel answers within this call
            answer = kernel.recv(4096, socket.MSG_DONTWAIT)
        kind, attribute, peer = _PEER_ANSWER.unpack_from(answer)
    except (OSError, struct.error):
        return None
    is_peer = (kind, attribute) == (_SOCK_DIAG_BY_FAMILY, _UNIX_DIAG_PEER)
    return f"socket:[{peer}]" if is_peer else None


def _open_files(pid: int) -> dict[str, str]:
    """Return the name of the file behind each descriptor. Raises `OSError`."""
    files = {}
    for name in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(FileNotFoundError):  # closed meanwhile
            files[name] = os.readlink(f"/proc/{pid}/fd/{name}")
    return files


def _targets(pid: int, access: int) -> dict[str, str]:
    """Return the name of each file that a process has opened with this access, with its link."""
    links = {}
    with contextlib.suppress(OSError):  # the process has exited
        for name, target in _open_files(pid).items():
            link = f"/proc/{pid}/fd/{name}"
            with contextlib.suppress(FileNotFoundError):
                if os.lstat(link).st_mode & access:  # the mode shows how the file was opened
                    links[target] = link
    return links
