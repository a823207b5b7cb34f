"""Checks a job's processes against `protected_processes` before an automatic action.

A system service started from within a job counts among its processes. Manual stops skip this check.
"""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from esnode.workloads.processes import PROC
from esnode.workloads.protected_processes import ProcessAttributes, protection_reason


def why_protected(pids: Iterable[int], owner_uid: int, proc: Path = PROC) -> str:
    """Return why one of these live processes is protected; empty if none is."""
    for pid in pids:
        described = describe_process(pid, proc)
        if described is None:
            continue
        line = protection_reason(described, allowed_uids=(owner_uid,))
        if line is not None:
            return line
    return ""


def describe_process(pid: int, proc: Path = PROC) -> ProcessAttributes | None:
    """Read a process's attributes from /proc; None if it has exited."""
    folder = proc / str(pid)
    try:
        text = (folder / "stat").read_bytes()
        uid = folder.stat().st_uid
    except OSError:
        return None
    name, _, rest = text.partition(b"(")[2].rpartition(b")")
    fields = rest.split()
    try:
        parent, session, terminal = int(fields[1]), int(fields[3]), int(fields[4])
    except (IndexError, ValueError):
        return None
    executable = None
    with contextlib.suppress(OSError):
        executable = Path(os.readlink(folder / "exe")).name.removesuffix(" (deleted)")
    return ProcessAttributes(
        pid=pid,
        parent_pid=parent,
        uid=uid,
        name=name.decode(errors="replace"),
        executable_name=executable,
        is_ours=pid == os.getpid(),
        has_terminal=terminal != 0,
        is_session_leader=session == pid,
    )
