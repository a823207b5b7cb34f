"""The processes of a job, seen from its supervisor: finding all of them, signalling, ending.

Its own file because a job is found in three ways, and none alone finds everybody: by its groups, by
descent, and by the name that it carries in its environment. It must not know when this is done.
"""

import _thread
import errno
import os
import signal
import time
from collections.abc import Callable, Container, Iterable
from typing import Any

from esnode.runtime.clock import monotonic_seconds

HOLD_ROUNDS = 10
"""Who forks is found again; more than so many times is a matter for the next call."""
FREEZE_SECONDS = 0.2
BECOMING_ATTEMPTS = 1500
"""Together longer than `SILENT_SECONDS`: on a crowded machine it may take that long, and then it is
in doubt, and not nobody's."""
BECOMING_SECONDS = 0.001
ENVIRONMENT_BYTES = 1 << 16
"""What is longer is read once more, with more room."""
EPOCH_DIGITS_MAX = 18
SILENT_SECONDS = 1.0
"""So long processes may take to tell their environments: one takes microseconds."""
STUCK_SECONDS = 0.05
"""After so long without an answer the others are asked beside whoever was."""
_LOG_FILTERS = (b"tee", b"cat", b"ts", b"grep", b"sed", b"awk", b"logger", b"gzip")
_KERNEL_THREAD = 0x00200000
"""Source: PF_KTHREAD in linux/sched.h."""
Found = dict[int, int]
"""Processes by pid, with their start in the kernel's ticks."""


def _stat(pid: int | str, proc: str = "/proc") -> list[bytes]:
    """The fields after the name: state, parent, ...; empty for one that is gone."""
    try:
        with open(f"{proc}/{pid}/stat", "rb") as file:
            return file.read().rpartition(b")")[2].split()
    except OSError:
        return []


def _is_over(fields: list[bytes]) -> bool:
    """Whether it is a zombie; one whose other threads still run is none. Source: proc_pid_stat."""
    return len(fields) < 20 or (fields[0] in b"ZX" and int(fields[17]) <= 1)


def start_ticks(pid: int) -> int:
    """When a process started; 0 for one that is gone or a zombie."""
    return _ticks_of(pid, "/proc")


def epoch_of(written: bytes) -> int:
    """An epoch in an environment, which anybody may write: 0 for what is none, or has no end."""
    return int(written) if written.isdigit() and len(written) <= EPOCH_DIGITS_MAX else 0


def environment_of(pid: int | str, proc: str = "/proc") -> bytes:
    """What a process was given as its environment; empty for one that has none.

    Whoever becomes another program has none for a moment, and would be taken for nobody's: it is
    asked again, also where an empty one is told, which is so while the kernel lays it out. Source:
    Linux, environ_read in fs/proc/base.c, create_elf_tables in fs/binfmt_elf.c; proc_pid_stat(5),
    fields 50 and 51.

    Raises:
        OSError: it is gone, or another user's.
    """
    empty_at = b""
    for _ in range(BECOMING_ATTEMPTS):
        data = _read_at_once(f"{proc}/{pid}/environ")
        fields = [] if data else _stat(pid, proc)
        if _is_over(fields) or len(fields) < 49 or int(fields[6]) & _KERNEL_THREAD:
            return data
        begins, ends = fields[47:49]
        if begins == ends != b"0":
            if begins == empty_at:
                break
            empty_at = begins
        time.sleep(BECOMING_SECONDS if begins == ends else 0.0)
    return b""


def _read_at_once(path: str) -> bytes:
    """A whole file by a single call: between two, its process may have become another program, and
    the second would find an end where there was none.
    """
    size = ENVIRONMENT_BYTES
    while True:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            data = os.read(descriptor, size)
        finally:
            os.close(descriptor)
        if len(data) < size:
            return data
        size *= 8


class Environments:
    """What processes were given as their environment, whichever of them hang.

    Linux reads it under the lock of the process's memory. One that is stuck in a page fault (a dead
    file server, a GPU that has gone) may hold that for ever, and whoever reads it is stuck as well.
    So a thread reads, others go on with the rest while it is stuck, and it is given up after a
    while; that process is asked by nobody else. Source: Linux, `access_remote_vm` in mm/memory.c;
    `stat` is read without that lock.
    """

    def __init__(self) -> None:
        self._silent: Found = {}
        """Those that have not answered yet. A late answer takes its process out at any time."""
        self._turn = _thread.allocate_lock()

    def read(
        self, pids: Iterable[int], proc: str = "/proc"
    ) -> tuple[dict[int, bytes | OSError], Found]:
        """By pid, or why not; and whoever was left out of this very pass, because it hangs."""
        with self._turn:
            silent = self._silent.copy()
            for pid, ticks in silent.copy().items():
                if _ticks_of(pid, proc) != ticks:
                    del silent[pid]
                    self._silent.pop(pid, None)
            asked = dict.fromkeys(pids)
            answers = self._answers([pid for pid in asked if pid not in silent], proc)
            left_out = {
                pid: silent.get(pid) or _ticks_of(pid, proc) for pid in asked if pid not in answers
            }
            return answers, {pid: ticks for pid, ticks in left_out.items() if ticks}

    def _answers(self, pids: list[int], proc: str) -> dict[int, bytes | OSError]:
        """Of all that answer before nobody has for `SILENT_SECONDS`."""
        answers: dict[int, bytes | OSError] = {}
        left, asked = iter(pids), set[int]()
        is_over, reader_count = False, 1
        turn, is_done = _thread.allocate_lock(), _thread.allocate_lock()
        is_done.acquire()

        def read() -> None:
            nonlocal reader_count
            while True:
                with turn:
                    pid = None if is_over else next(left, None)
                    if pid is None:
                        reader_count -= 1
                        return
                    asked.add(pid)
                try:
                    answer: bytes | OSError = environment_of(pid, proc)
                except OSError as error:
                    answer = error
                with turn:
                    asked.discard(pid)
                    if is_over:
                        self._silent.pop(pid, None)  # it was only slow
                        return
                    answers[pid] = answer
                    if len(answers) == len(pids):
                        is_done.release()

        if not pids:
            return answers
        if not _begin(read):  # no thread can be had: better to wait than not to know
            read()
        before, ends = (0, 0), 0.0
        while not is_done.acquire(timeout=STUCK_SECONDS):
            with turn:
                now, at = monotonic_seconds(), (len(answers), len(asked))
                # A thread that has not begun yet may still bring something.
                is_stuck = at[0] == before[0] and len(asked) == reader_count > 0
                if at != before:
                    before, ends = at, now + SILENT_SECONDS
                elif now >= ends and is_stuck:
                    is_over = True
                    self._silent.update((pid, _ticks_of(pid, proc)) for pid in asked)
                    break
                # As many again as are stuck, so that all who hang are soon found.
                more = at[1] if is_stuck else 0
                reader_count += more
            for _ in range(more):
                if not _begin(read):
                    with turn:
                        reader_count -= 1
        return answers


def _begin(call: Callable[[], None]) -> bool:
    try:
        _thread.start_new_thread(call, ())
    except RuntimeError:
        return False
    return True


def _ticks_of(pid: int, proc: str) -> int:
    fields = _stat(pid, proc)
    return 0 if _is_over(fields) else int(fields[19])


class Cgroup:
    """The job's groups, where there are any."""

    def __init__(self, launch: dict[str, Any]) -> None:
        self.kind = launch["cgroup"]["kind"]
        self.paths = [str(path) for path in launch["cgroup"]["paths"]]

    def join(self) -> None:
        """Called in the child."""
        for path in self.paths:
            with open(os.path.join(path, "cgroup.procs"), "w", encoding="ascii") as file:
                file.write("0")

    def find(self) -> Found:
        """Everyone in them."""
        found: Found = {}
        for path in self.paths:
            for folder, _, _ in os.walk(path):
                try:
                    with open(os.path.join(folder, "cgroup.procs"), encoding="ascii") as file:
                        pids = file.read().split()
                except OSError:
                    continue  # it went away meanwhile
                found.update((int(pid), start_ticks(int(pid))) for pid in pids)
        return {pid: ticks for pid, ticks in found.items() if pid and ticks}

    def kill(self) -> None:
        """End all of it at once, where the kernel can (version 2 since 5.14)."""
        self._write("cgroup.kill", "1")

    def freeze(self) -> None:
        """Let nobody fork any more, on version 1."""
        if not self._write("freezer.state", "FROZEN"):
            return
        for _ in range(int(FREEZE_SECONDS / 0.01)):
            if "FREEZING" not in self._read("freezer.state"):
                return
            time.sleep(0.01)

    def thaw(self) -> None:
        """Let them go on, if only to their end."""
        self._write("freezer.state", "THAWED")

    def _write(self, name: str, text: str) -> bool:
        is_written = False
        for path in self.paths:
            try:
                file = os.open(os.path.join(path, name), os.O_WRONLY | os.O_CLOEXEC)
            except OSError:
                continue  # another version, another controller
            try:
                os.write(file, text.encode())
                is_written = True
            except OSError:
                continue
            finally:
                os.close(file)
        return is_written

    def _read(self, name: str) -> str:
        text = ""
        for path in self.paths:
            try:
                with open(os.path.join(path, name), encoding="ascii") as file:
                    text += file.read()
            except OSError:
                continue
        return text


def descendants() -> Found:
    """All processes that descend from this one."""
    parents: dict[int, list[tuple[int, int]]] = {}
    for name in os.listdir("/proc"):
        if name.isdecimal():
            fields = _stat(name)
            if len(fields) >= 20:
                # A zombie is kept here: its children are the job's, too.
                ticks = 0 if _is_over(fields) else int(fields[19])
                parents.setdefault(int(fields[1]), []).append((int(name), ticks))
    found: Found = {}
    open_pids = [os.getpid()]
    while open_pids:
        for pid, ticks in parents.get(open_pids.pop(), ()):
            if pid not in found:
                found[pid] = ticks
                open_pids.append(pid)
    return {pid: ticks for pid, ticks in found.items() if ticks}


def named(
    job: str, epoch: int, uid: int, environments: Environments, known: Container[int] = ()
) -> Found:
    """All processes of this user that carry the job's name, of this epoch or an earlier one.

    Those that are `known` already are not asked. Whoever hangs is found by descent and by the job's
    groups alone.
    """
    found: Found = {}
    agent = os.environ.get("ESNODE_JOB_AGENT", "")
    own_agent = b"ESNODE_JOB_AGENT=" + agent.encode() if agent else b""
    answers, _ = environments.read(pid for pid in _pids_of(uid) if pid not in known)
    for pid, environment in answers.items():
        values = [] if isinstance(environment, OSError) else environment.split(b"\0")
        if b"ESNODE_JOB_ID=" + job.encode() not in values:
            continue
        agents = [one for one in values if one.startswith(b"ESNODE_JOB_AGENT=")]
        if agents and own_agent and agents[0] != own_agent:
            continue  # the same job, which another agent of this machine had or has
        of = [one[17:] for one in values if one.startswith(b"ESNODE_JOB_EPOCH=")]
        ticks = start_ticks(pid)
        if ticks and not (of and epoch_of(of[0]) > epoch):
            found[pid] = ticks
    return found


def _pids_of(uid: int) -> list[int]:
    """All processes of a user but this one."""
    found = []
    for name in os.listdir("/proc"):
        if name.isdecimal() and int(name) != os.getpid():
            try:
                is_theirs = os.stat(f"/proc/{name}").st_uid == uid
            except OSError:
                continue
            if is_theirs:
                found.append(int(name))
    return found


def is_log_filter(pid: int) -> bool:
    """Return whether a process only filters a pipe, and will exit when its writer does."""
    try:
        with open(f"/proc/{pid}/comm", "rb") as file:
            name = file.read().strip()
        return name in _LOG_FILTERS and os.readlink(f"/proc/{pid}/fd/0").startswith("pipe:")
    except OSError:
        return False


def signal_each(found: Found, number: int) -> None:
    """Signal exactly these, not whoever has one of their pids by now. Source: pidfd_open(2)."""
    for pid, ticks in found.items():
        try:
            descriptor = os.pidfd_open(pid)
        except OSError as error:
            if error.errno == errno.ENOSYS and start_ticks(pid) == ticks:
                _signal_bare(pid, number)
            continue
        try:
            if start_ticks(pid) == ticks:
                signal.pidfd_send_signal(descriptor, number)
        except OSError:
            continue  # gone, or not ours any more
        finally:
            os.close(descriptor)


def _signal_bare(pid: int, number: int) -> None:
    """Before Linux 5.3 there are no descriptors; a descendant's pid is rarely free so soon."""
    try:
        os.kill(pid, number)
    except OSError:
        return


def kill_everyone(cgroup: Cgroup, find: Callable[[], Found]) -> None:
    """End all; first nobody may go on, so that nobody forks away in between."""
    cgroup.kill()
    cgroup.freeze()
    held: Found = {}
    for _ in range(HOLD_ROUNDS):
        new = {pid: ticks for pid, ticks in find().items() if held.get(pid) != ticks}
        if not new:
            break
        signal_each(new, signal.SIGSTOP)
        held.update(new)
    signal_each(held, signal.SIGKILL)
    cgroup.thaw()
