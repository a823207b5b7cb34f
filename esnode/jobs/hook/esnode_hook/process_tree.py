"""Reads the process tree from /proc, and signals processes."""

from __future__ import annotations

import contextlib
import os
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

_PR_SET_CHILD_SUBREAPER = 36
# Indexes into `stat_fields`. Source: proc_pid_stat(5), which counts from 3 at the state.
_STATE = 0
_PARENT = 1
_FLAGS = 6
_THREAD_COUNT = 17
_START_TICKS = 19
_PENDING_SIGNALS = 28
_FORKED_WITHOUT_EXEC = 0x40
"""Source: PF_FORKNOEXEC in linux/sched.h."""
_EXITING = 0x4 | 0x400
"""Source: PF_EXITING and PF_SIGNALED in linux/sched.h."""
_SIGKILL_MASK = 1 << 8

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


def is_exiting(pid: int) -> bool:
    """Return whether a process has exited, or the kernel is ending all of its threads.

    A program can run on after its main thread's exit. When the whole program exits, the kernel
    sends SIGKILL to its other threads.
    """
    try:
        threads = os.listdir(f"/proc/{pid}/task")
    except OSError:
        return True
    return all(
        int(fields[_FLAGS]) & _EXITING or int(fields[_PENDING_SIGNALS]) & _SIGKILL_MASK
        for thread in threads
        if (fields := stat_fields(f"{pid}/task/{thread}"))
    )


def start_ticks(pid: int, proc: str = "/proc") -> int:
    """Return a process's start time; 0 if it has exited or is a zombie."""
    fields = stat_fields(pid, proc)
    return 0 if has_exited(fields) else int(fields[_START_TICKS])


def age_seconds(ticks: int) -> float:
    """Return how long ago a process with this start time was started."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")


def is_fork(pid: int) -> bool:
    """Return whether a process still runs the program of the parent that forked it."""
    fields = stat_fields(pid)
    return bool(fields) and bool(int(fields[_FLAGS]) & _FORKED_WITHOUT_EXEC)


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


def send_signal(processes: Iterable[int], number: int) -> None:
    """Signal those of the processes that still exist."""
    for process in processes:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(process, number)
