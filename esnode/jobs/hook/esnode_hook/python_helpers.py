"""Recognises the processes that Python's `multiprocessing` starts beside a program.

The *fork server* forks a program's workers, by default from Python 3.14 on. It imports the script
first, and so has the signal handlers that the script installs at module level, but none of the
training's progress. So has a *spawned* child. The *resource tracker* removes a program's semaphores
and shared memory after its exit.

Signal masks cannot tell these from a training in the background, and are set only after the import.
"""

from __future__ import annotations

import os

FORK_SERVER = "fork server"
RESOURCE_TRACKER = "resource tracker"
SPAWNED = "spawned"

_PROGRAMS = {
    b"from multiprocessing.forkserver import main;": FORK_SERVER,
    b"from multiprocessing.resource_tracker import main;": RESOURCE_TRACKER,
    b"from multiprocessing.spawn import spawn_main;": SPAWNED,
}
"""How the program after `-c` begins. Source: those modules, in Python 3.9 to 3.15."""
_LISTENING = b"00010000"
"""Source: __SO_ACCEPTCON in linux/net.h, as /proc/net/unix shows it."""


def helper_kind(pid: int, command_line: bytes) -> str | None:
    """Return which helper a Python is, given /proc/PID/cmdline. A fork has its parent's answer."""
    program = command_line.partition(b"\0-c\0")[2].removeprefix(b"import sys; ")
    for beginning, kind in _PROGRAMS.items():
        if program.startswith(beginning):
            return kind
    # With setproctitle, the script replaces the whole command line by one word.
    is_renamed = b"\0" not in command_line.rstrip(b"\0")
    return FORK_SERVER if is_renamed and _has_inherited_listener(pid) else None


def is_fork_server(pid: int) -> bool:
    """Return whether a process is a fork server itself, and not one of its workers."""
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            return helper_kind(pid, file.read()) == FORK_SERVER and _has_inherited_listener(pid)
    except OSError:
        return False


def _has_inherited_listener(pid: int) -> bool:
    """Only a fork server gets a listening socket of `multiprocessing` from its parent."""
    try:
        with open(f"/proc/{pid}/net/unix", "rb") as file:
            sockets = [line.split(maxsplit=7) for line in file]
        descriptors = os.listdir(f"/proc/{pid}/fd")
    except OSError:
        return False
    listeners = {
        b"socket:[%s]" % fields[6]
        for fields in sockets
        if len(fields) == 8 and fields[3] == _LISTENING and b"/pymp-" in fields[7]
    }
    return any(_is_inherited(pid, descriptor, listeners) for descriptor in descriptors)


def _is_inherited(pid: int, descriptor: str, files: set[bytes]) -> bool:
    """Python opens its own files with O_CLOEXEC. Source: proc_pid_fdinfo(5), and PEP 446."""
    try:
        if os.fsencode(os.readlink(f"/proc/{pid}/fd/{descriptor}")) not in files:
            return False
        with open(f"/proc/{pid}/fdinfo/{descriptor}", "rb") as file:
            flags = file.read().partition(b"flags:")[2].split()
    except OSError:  # closed meanwhile
        return False
    return bool(flags) and not int(flags[0], 8) & os.O_CLOEXEC
