"""Whether a job's processes may be touched by what this node does by itself.

Its own file because it joins the list that nobody can lift (`esnode.workloads.protected_processes`) with what
the process table says. A job's group can hold more than the job: a service that somebody started
from within it carries its name. Who orders a stop by hand knows what they stop, and is not asked.
"""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from esnode.workloads.processes import PROC
from esnode.workloads.protected_processes import Described, forbidden_line


def why_untouchable(pids: Iterable[int], owner_uid: int, proc: Path = PROC) -> str:
    """Why a job with these processes is left alone, in one line; empty where it is not.

    One that has ended meanwhile forbids nothing.
    """
    for pid in pids:
        described = describe_process(pid, proc)
        if described is None:
            continue
        line = forbidden_line(described, allowed_uids=(owner_uid,))
        if line is not None:
            return line
    return ""


def describe_process(pid: int, proc: Path = PROC) -> Described | None:
    """A process as the rules want to know it; None for one that is gone."""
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
    return Described(
        pid=pid,
        parent_pid=parent,
        uid=uid,
        name=name.decode(errors="replace"),
        executable_name=executable,
        is_ours=pid == os.getpid(),
        has_terminal=terminal != 0,
        is_session_leader=session == pid,
    )
