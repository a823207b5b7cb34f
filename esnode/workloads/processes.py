"""Processes that cannot be mistaken: by their start, through a descriptor, never by a bare number.

Its own file because every signal that the agent sends goes through here. A pid may be another
process by the time one acts on it; a pidfd whose start was checked after it was opened may not.
Source: pidfd_open(2); proc_pid_stat(5), field 22.
"""

import contextlib
import errno
import os
import signal
from collections.abc import Iterable, Mapping
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.workloads.ids import JobId, is_job_id
from esnode.workloads.supervisor.processes import Environments, epoch_of

PROC = Path("/proc")
JOB_VARIABLE = b"ESNODE_JOB_ID="
EPOCH_VARIABLE = b"ESNODE_JOB_EPOCH="
AGENT_VARIABLE = b"ESNODE_JOB_AGENT="
ROUNDS_MAX = 10
"""Where processes begin and end all the time, somebody is always new."""


def start_ticks(pid: int, proc: Path = PROC) -> int | None:
    """When a process started, in ticks since the boot; None for one that is gone or a zombie.

    One whose first thread has ended while others run is no zombie, whatever its state letter says:
    that is how a process looks that is stuck in a driver.

    Raises:
        OSError: nothing more can be opened, which says nothing of a process.
    """
    try:
        fields = (proc / str(pid) / "stat").read_bytes().rpartition(b")")[2].split()
        is_over = fields[0] in (b"Z", b"X") and int(fields[17]) <= 1
        return None if is_over else int(fields[19])
    except OSError as error:
        _raise_if_crowded(error)
        return None
    except (IndexError, ValueError):
        return None


def _raise_if_crowded(error: OSError) -> None:
    """Whoever cannot be looked at for that may be there: a job is not dead by it."""
    if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):
        raise error


def is_alive(pid: int, ticks: int) -> bool:
    """Whether exactly this process lives."""
    return start_ticks(pid) == ticks


def send(pid: int, ticks: int, number: signal.Signals) -> bool:
    """Signal exactly this process; whether it was there to be signalled.

    Raises:
        PermissionError: it is another user's.
    """
    try:
        descriptor = os.pidfd_open(pid)
    except (OSError, OverflowError):  # no process has such a number
        return False
    try:
        if start_ticks(pid) != ticks:
            return False
        signal.pidfd_send_signal(descriptor, number)
    except PermissionError:
        raise
    except OSError:
        return False
    finally:
        os.close(descriptor)
    return True


def signal_all(pids: Iterable[tuple[int, int]], number: signal.Signals) -> None:
    """Signal each of these, given as (pid, start in ticks); those that are others' are left."""
    for pid, ticks in pids:
        with contextlib.suppress(PermissionError):
            send(pid, ticks, number)


def kill_all(pids: Iterable[tuple[int, int]]) -> None:
    """End each of these, given as (pid, start in ticks)."""
    signal_all(pids, signal.SIGKILL)


@dataclass(frozen=True, slots=True, kw_only=True)
class Named:
    """A process that carries the name of a job in its environment."""

    job: JobId
    epoch: int
    pid: int
    start_ticks: int
    uid: int
    agent: str = ""
    """Which agent of this machine it says to be of; empty where it says nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Looked:
    """What one look at all processes has shown."""

    named: tuple[Named, ...]
    silent: Mapping[int, int]
    """Who hangs so that it cannot be asked for its name: start in ticks by pid."""


def find_named(proc: Path = PROC) -> tuple[Named, ...]:
    """All processes that carry the name of a job and can be asked for it; see `look_for_named`."""
    return look_for_named(Environments(), proc).named


def look_for_named(environments: Environments, proc: Path = PROC) -> Looked:
    """All processes that carry the name of a job, whoever gave it to them.

    Those of other users are not seen unless we are root; our own jobs are ours to see. A name that
    is no job's id is none: what is in an environment was written by whoever likes to. Whoever has
    begun during the look is looked at as well: its parent may have ended before it was asked.

    Raises:
        OSError: it cannot be seen who there is.
    """
    found: list[Named] = []
    silent: dict[int, int] = {}
    looked: dict[int, None] = {}
    for _ in range(ROUNDS_MAX):
        pids = [int(folder.name) for folder in proc.iterdir() if folder.name.isdecimal()]
        new = [pid for pid in pids if pid not in looked]
        if not new:
            break
        looked |= dict.fromkeys(new)
        answers, left_out = environments.read(new, str(proc))
        silent |= left_out
        found += [one for pid, told in answers.items() if (one := _named(pid, told, proc))]
    return Looked(named=tuple(found), silent=silent)


def _named(pid: int, environment: bytes | OSError, proc: Path) -> Named | None:
    if isinstance(environment, OSError):
        _raise_if_crowded(environment)
        return None
    if JOB_VARIABLE not in environment:
        return None
    values = environment.split(b"\0")
    job = _value(values, JOB_VARIABLE)
    ticks, uid = start_ticks(pid, proc), owner_of(pid, proc)
    if not is_job_id(job) or ticks is None or uid is None:
        return None
    return Named(
        job=JobId(job),
        epoch=epoch_of(_value(values, EPOCH_VARIABLE).encode()),
        pid=pid,
        start_ticks=ticks,
        uid=uid,
        agent=_value(values, AGENT_VARIABLE),
    )


def owner_of(pid: int, proc: Path = PROC) -> int | None:
    """Whose a process is; None for one that is gone.

    Raises:
        OSError: nothing more can be opened, which says nothing of a process.
    """
    try:
        return (proc / str(pid)).stat().st_uid
    except OSError as error:
        _raise_if_crowded(error)
        return None


def _value(values: list[bytes], name: bytes) -> str:
    for value in values:
        if value.startswith(name):
            return value[len(name) :].decode(errors="replace")
    return ""
