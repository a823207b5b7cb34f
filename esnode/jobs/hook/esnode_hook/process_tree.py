"""Finds and signals the descendants of this process."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

_PR_SET_CHILD_SUBREAPER = 36
_SHELLS = (
    "sh", "bash", "dash", "zsh", "ksh", "ash", "fish", "csh", "tcsh", "busybox", "make", "xargs",
)  # fmt: skip
"""The programs that start their next command as soon as their child has exited."""
_LOG_FILTERS = (b"tee", b"cat", b"ts", b"grep", b"sed", b"awk", b"logger", b"gzip")


def adopt_orphans() -> None:
    """Keep a process among the descendants when its parent exits. Works on Linux only."""
    with contextlib.suppress(ImportError, AttributeError, OSError):
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def descendants() -> list[int]:
    """Return the ids of all descendants, parents first."""
    children: dict[int, list[int]] = {}
    for path in Path("/proc").glob("[0-9]*"):
        children.setdefault(parent_of(int(path.name)), []).append(int(path.name))
    found = [os.getpid()]
    for process in found:
        found.extend(children.pop(process, []))
    return found[1:]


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


def parent_of(process: int) -> int:
    """Return a process's parent; 0 if the process has exited."""
    try:
        return int(Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()[1])
    except (OSError, ValueError, IndexError):
        return 0


def _is_shell(process: int) -> bool:
    try:
        executable = os.path.basename(os.readlink(f"/proc/{process}/exe"))
    except OSError:
        return False
    return executable.removesuffix(" (deleted)") in _SHELLS


def is_log_filter(process: int) -> bool:
    """Return whether a process only filters a pipe, and will exit when its writer does."""
    try:
        name = Path(f"/proc/{process}/comm").read_bytes().strip()
        return name in _LOG_FILTERS and os.readlink(f"/proc/{process}/fd/0").startswith("pipe:")
    except OSError:
        return False


def send_signal(processes: list[int], number: int) -> None:
    """Signal those of the processes that still exist."""
    for process in processes:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(process, number)
