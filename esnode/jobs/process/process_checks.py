"""Checks a job's processes against `protected_processes` before an automatic action.

A system service started from within a job counts among its processes. Manual stops skip this check.
"""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.job import Job
from esnode.jobs.process.processes import PROC
from esnode.jobs.process.protected_processes import ProcessAttributes, protection_reason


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


def why_job_protected(job: Job, pids: Iterable[int]) -> str:
    """Check a job's processes. A container job is stopped through its engine, and is exempt."""
    if job.spec is not None and container_command(job.spec.command):
        return ""
    return why_protected(pids, job.owner.uid)


def describe_process(pid: int, proc: Path = PROC) -> ProcessAttributes | None:
    """Read a process's attributes from /proc; None if it has exited."""
    folder = proc / str(pid)
    try:
        text = (folder / "stat").read_bytes()
        uid = folder.stat().st_uid
    except OSError:
        return None
    # The format is `PID (NAME) STATE PPID PGRP SESSION TTY ...`, and NAME may contain parentheses.
    name, _, rest = text.partition(b"(")[2].rpartition(b")")
    fields = rest.split()
    try:
        parent = int(fields[1])
        session = int(fields[3])
        terminal = int(fields[4])
    except IndexError, ValueError:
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
