"""Process lookup and signalling that is safe against pid reuse.

Signals go through a pidfd whose start time is checked after opening. Source: pidfd_open(2);
proc_pid_stat(5), field 22.
"""

import contextlib
import errno
import os
import signal
from collections.abc import Iterable, Mapping
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.base.syscalls import pidfd_open, pidfd_send_signal
from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.model.ids import JobId, is_job_id
from esnode.jobs.supervisor.processes import epoch_of

PROC = Path("/proc")
JOB_VARIABLE = b"ESNODE_JOB_ID="
EPOCH_VARIABLE = b"ESNODE_JOB_EPOCH="
AGENT_VARIABLE = b"ESNODE_JOB_AGENT="
ROUNDS_MAX = 10
"""Bounds rescans on hosts that constantly start processes."""


def start_ticks(pid: int, proc: Path = PROC) -> int | None:
    """Return a process's start time in ticks since boot; None if exited or a zombie.

    A zombie leader with live threads counts as alive: processes stuck in a driver look like that.

    Raises:
        OSError: out of descriptors or memory.
    """
    try:
        # The fields after the name: the state, and at 17 and 19 the thread count and start time.
        fields = (proc / str(pid) / "stat").read_bytes().rpartition(b")")[2].split()
        is_over = fields[0] in (b"Z", b"X") and int(fields[17]) <= 1
        return None if is_over else int(fields[19])
    except OSError as error:
        _raise_if_exhausted(error)
        return None
    except IndexError, ValueError:
        return None


def _raise_if_exhausted(error: OSError) -> None:
    """Re-raise resource exhaustion, which must not be mistaken for a dead process."""
    if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):
        raise error


def is_alive(pid: int, ticks: int) -> bool:
    """Return whether the process with this pid and start time is alive."""
    return start_ticks(pid) == ticks


def send(pid: int, ticks: int, number: signal.Signals) -> bool:
    """Signal the process with this pid and start time; return whether it existed.

    Raises:
        PermissionError: the process belongs to another user.
    """
    try:
        descriptor = pidfd_open(pid)
    except OSError, OverflowError:  # no process has such a number
        return False
    try:
        if start_ticks(pid) != ticks:
            return False
        pidfd_send_signal(descriptor, number)
    except PermissionError:
        raise
    except OSError:
        return False
    finally:
        os.close(descriptor)
    return True


def signal_all(pids: Iterable[tuple[int, int]], number: signal.Signals) -> None:
    """Signal each (pid, start ticks), ignoring permission errors."""
    for pid, ticks in pids:
        with contextlib.suppress(PermissionError):
            send(pid, ticks, number)


def kill_all(pids: Iterable[tuple[int, int]]) -> None:
    """Send SIGKILL to each (pid, start ticks)."""
    signal_all(pids, signal.SIGKILL)


@dataclass(frozen=True, slots=True, kw_only=True)
class TaggedProcess:
    """A process with a job id in its environment."""

    job: JobId
    epoch: int
    pid: int
    start_ticks: int
    uid: int
    agent: str = ""
    """The value of `ESNODE_JOB_AGENT`; empty if unset."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessScan:
    """The result of scanning all processes."""

    named: tuple[TaggedProcess, ...]
    silent: Mapping[int, int]
    """Start ticks, by pid, of hung processes whose environment could not be read."""


def scan_tagged(environments: EnvironmentReader, proc: Path = PROC) -> ProcessScan:
    """Scan for processes with a valid job id in their (untrusted) environment.

    Only root sees other users' processes. The scan repeats for new pids, since a parent may fork
    and exit during it.

    Raises:
        OSError: the process table cannot be read.
    """
    processes: list[TaggedProcess] = []
    silent: dict[int, int] = {}
    scanned: dict[int, None] = {}
    for _ in range(ROUNDS_MAX):
        pids = [int(folder.name) for folder in proc.iterdir() if folder.name.isdecimal()]
        new = [pid for pid in pids if pid not in scanned]
        if not new:
            break
        scanned |= dict.fromkeys(new)
        answers, hung = environments.read(new, str(proc))
        silent |= hung
        processes += [
            process
            for pid, environment in answers.items()
            if (process := _tagged_process(pid, environment, proc))
        ]
    return ProcessScan(named=tuple(processes), silent=silent)


def _tagged_process(pid: int, environment: bytes | OSError, proc: Path) -> TaggedProcess | None:
    if isinstance(environment, OSError):
        _raise_if_exhausted(environment)
        return None
    if JOB_VARIABLE not in environment:
        return None
    values = environment.split(b"\0")
    job = _value(values, JOB_VARIABLE)
    ticks = start_ticks(pid, proc)
    uid = owner_of(pid, proc)
    if not is_job_id(job) or ticks is None or uid is None:
        return None
    return TaggedProcess(
        job=JobId(job),
        epoch=epoch_of(_value(values, EPOCH_VARIABLE).encode()),
        pid=pid,
        start_ticks=ticks,
        uid=uid,
        agent=_value(values, AGENT_VARIABLE),
    )


def owner_of(pid: int, proc: Path = PROC) -> int | None:
    """Return a process's uid; None if it has exited. Raises `OSError` on resource exhaustion."""
    try:
        return (proc / str(pid)).stat().st_uid
    except OSError as error:
        _raise_if_exhausted(error)
        return None


def _value(values: list[bytes], name: bytes) -> str:
    for value in values:
        if value.startswith(name):
            return value[len(name) :].decode(errors="replace")
    return ""
