"""Finds and signals the descendants of this process."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

_PR_SET_CHILD_SUBREAPER = 36
_SHELLS = ("sh", "bash", "dash", "zsh", "ksh", "ash", "fish", "csh", "tcsh")


def adopt_orphans() -> None:
    """Keep a process among the descendants when its parent exits. Works on Linux only."""
    with contextlib.suppress(ImportError, AttributeError, OSError):
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def descendants() -> list[int]:
    """Return the ids of all descendants, parents first."""
    children: dict[int, list[int]] = {}
    for path in Path("/proc").glob("[0-9]*"):
        children.setdefault(_parent(int(path.name)), []).append(int(path.name))
    found = [os.getpid()]
    for process in found:
        found.extend(children.pop(process, []))
    return found[1:]


def shells_above(processes: list[int]) -> list[int]:
    """Return the descendants that are shells and have one of these below them, parents first."""
    ancestors = set()
    for process in processes:
        ancestor = _parent(process)
        while ancestor and ancestor not in ancestors:
            ancestors.add(ancestor)
            ancestor = _parent(ancestor)
    return [process for process in descendants() if process in ancestors and _is_shell(process)]


def _parent(process: int) -> int:
    """Return 0 if the process has exited."""
    try:
        return int(Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()[1])
    except (OSError, ValueError, IndexError):
        return 0


def _is_shell(process: int) -> bool:
    try:
        return os.path.basename(os.readlink(f"/proc/{process}/exe")) in _SHELLS
    except OSError:
        return False


def send_signal(processes: list[int], number: int) -> None:
    """Signal those of the processes that still exist."""
    for process in processes:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(process, number)
