"""Finds and signals the descendants of this process."""

from __future__ import annotations

import contextlib
import os

_PR_SET_CHILD_SUBREAPER = 36
_SHELLS = (
    "sh", "bash", "dash", "zsh", "ksh", "ash", "fish", "csh", "tcsh", "busybox", "make", "xargs",
)  # fmt: skip
"""The programs that start their next command as soon as their child has exited."""


# Indexes into `stat_fields`. Source: proc_pid_stat(5), which counts from 3 at the state.
_STATE = 0
_PARENT = 1
_THREAD_COUNT = 17
_START_TICKS = 19

ProcessSet = dict[int, int]
"""Processes by pid, with their start in the kernel's ticks."""


def stat_fields(pid: int | str, proc: str = "/proc") -> list[bytes]:
    """Return the /proc/PID/stat fields after the name; empty if the process has exited."""
    try:
        with open(f"{proc}/{pid}/stat", "rb") as file:
            return file.read().rpartition(b")")[2].split()
    except OSError:
        return []


def has_exited(fields: list[bytes]) -> bool:
    """Return whether the process is gone or a zombie without threads; see proc_pid_stat(5)."""
    if len(fields) <= _START_TICKS:
        return True
    return fields[_STATE] in b"ZX" and int(fields[_THREAD_COUNT]) <= 1


def start_ticks(pid: int, proc: str = "/proc") -> int:
    """Return a process's start time; 0 if it has exited or is a zombie."""
    fields = stat_fields(pid, proc)
    return 0 if has_exited(fields) else int(fields[_START_TICKS])


def parent_of(pid: int) -> int:
    """Return a process's parent; 0 if the process has exited."""
    fields = stat_fields(pid)
    return int(fields[_PARENT]) if fields else 0


def descendants() -> ProcessSet:
    """Return the processes that descend from this one, parents first; none without /proc."""
    children: dict[int, list[tuple[int, int]]] = {}
    for name in os.listdir("/proc") if os.path.isdir("/proc") else ():
        if name.isdecimal():
            fields = stat_fields(name)
            if len(fields) > _START_TICKS:
                # A zombie is kept here: its children are descendants, too.
                ticks = 0 if has_exited(fields) else int(fields[_START_TICKS])
                children.setdefault(int(fields[_PARENT]), []).append((int(name), ticks))
    processes: ProcessSet = {}
    open_pids = [os.getpid()]
    while open_pids:
        for pid, ticks in children.get(open_pids.pop(), ()):
            if pid not in processes:
                processes[pid] = ticks
                open_pids.append(pid)
    return {pid: ticks for pid, ticks in processes.items() if ticks}


def adopt_orphans() -> None:
    """Keep a process among the descendants when its parent exits. Works on Linux only."""
    with contextlib.suppress(ImportError, AttributeError, OSError):
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def shells_above(processes: list[int]) -> list[int]:
    """Return the descendants that are shells and have one of these below them, parents first."""
    above = {ancestor for process in processes for ancestor in ancestors(process)}
    return [process for process in descendants() if process in above and _is_shell(process)]


def ancestors(process: int) -> list[int]:
    """Return a process's parent, that process's parent, and so on."""
    found: list[int] = []
    while (process := parent_of(process)) and process not in found:
        found.append(process)
    return found


def _is_shell(process: int) -> bool:
    try:
        executable = os.path.basename(os.readlink(f"/proc/{process}/exe"))
    except OSError:
        return False
    return executable.removesuffix(" (deleted)") in _SHELLS


def send_signal(processes: list[int], number: int) -> None:
    """Signal those of the processes that still exist."""
    for process in processes:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(process, number)
