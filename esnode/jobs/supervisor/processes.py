"""Finds, signals and kills a job's processes from its supervisor.

Processes are found by cgroup, ancestry and environment; no single method finds all.
"""

import _thread
import errno
import os
import signal
import time
from collections.abc import Callable, Container, Iterable
from typing import Any

from esnode.base.clock import monotonic_seconds
from esnode.base.syscalls import pidfd_open, pidfd_send_signal

HOLD_ROUNDS = 10
"""Rescans for newly forked processes per kill attempt."""
FREEZE_SECONDS = 0.2
EXEC_ATTEMPTS = 1500
"""Totals more than `SILENT_SECONDS`, so a slow exec counts as hung rather than unrelated."""
EXEC_RETRY_SECONDS = 0.001
ENVIRONMENT_BYTES = 1 << 16
"""Initial read size; larger environments are reread."""
EPOCH_DIGITS_MAX = 18
SILENT_SECONDS = 1.0
"""Timeout for reading environments, which normally takes microseconds."""
STUCK_SECONDS = 0.05
"""Time without progress after which more reader threads start."""
_LOG_FILTERS = (b"tee", b"cat", b"ts", b"grep", b"sed", b"awk", b"logger", b"gzip")
_KERNEL_THREAD = 0x00200000
"""Source: PF_KTHREAD in linux/sched.h."""
# Indexes into the result of `_stat`. Source: proc_pid_stat(5), which counts from 3 at the state.
_STATE = 0
_PARENT = 1
_FLAGS = 6
_THREAD_COUNT = 17
_START_TICKS = 19
_ENVIRONMENT_START = 47
_ENVIRONMENT_END = 48

ProcessSet = dict[int, int]
"""Processes by pid, with their start in the kernel's ticks."""


def _stat(pid: int | str, proc: str = "/proc") -> list[bytes]:
    """Return the /proc/PID/stat fields after the name; empty if the process has exited."""
    try:
        with open(f"{proc}/{pid}/stat", "rb") as file:
            return file.read().rpartition(b")")[2].split()
    except OSError:
        return []


def _is_over(fields: list[bytes]) -> bool:
    """Return whether the process is gone or a zombie without threads; see proc_pid_stat(5)."""
    if len(fields) <= _START_TICKS:
        return True
    return fields[_STATE] in b"ZX" and int(fields[_THREAD_COUNT]) <= 1


def start_ticks(pid: int) -> int:
    """Return a process's start time; 0 if it has exited or is a zombie."""
    return _ticks_of(pid, "/proc")


def epoch_of(written: bytes) -> int:
    """Parse an epoch from an untrusted environment; 0 if invalid or too long."""
    return int(written) if written.isdigit() and len(written) <= EPOCH_DIGITS_MAX else 0


def environment_of(pid: int | str, proc: str = "/proc") -> bytes:
    """Read a process's environment, retrying while an exec leaves it briefly empty.

    Source: Linux, environ_read in fs/proc/base.c, create_elf_tables in fs/binfmt_elf.c;
    proc_pid_stat(5), fields 50 and 51.

    Raises:
        OSError: the process has exited or belongs to another user.
    """
    empty_at = b""
    for _ in range(EXEC_ATTEMPTS):
        data = _read_at_once(f"{proc}/{pid}/environ")
        fields = [] if data else _stat(pid, proc)
        if _is_over(fields) or len(fields) <= _ENVIRONMENT_END:
            return data
        if int(fields[_FLAGS]) & _KERNEL_THREAD:
            return data
        begins = fields[_ENVIRONMENT_START]
        ends = fields[_ENVIRONMENT_END]
        if begins == ends != b"0":  # empty at the same address twice: really empty
            if begins == empty_at:
                break
            empty_at = begins
        time.sleep(EXEC_RETRY_SECONDS if begins == ends else 0.0)
    return b""


def _read_at_once(path: str) -> bytes:
    """Read a file in one call, because an exec between two reads looks like EOF."""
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


class EnvironmentReader:
    """Reads process environments without blocking on hung processes.

    The read takes the target's memory lock, which a process stuck in a page fault (dead file
    server, lost GPU) may hold forever. Reads therefore run in threads that are abandoned on
    timeout, and that process is skipped afterwards. Source: Linux, `access_remote_vm` in
    mm/memory.c; `stat` does not take the lock.
    """

    def __init__(self) -> None:
        self._silent: ProcessSet = {}
        """Processes with a read outstanding; a late reader may remove its entry at any time."""
        self._lock = _thread.allocate_lock()

    def read(
        self, pids: Iterable[int], proc: str = "/proc"
    ) -> tuple[dict[int, bytes | OSError], ProcessSet]:
        """Return each pid's environment or error, and the hung processes skipped in this call."""
        with self._lock:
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
        """Read environments until done, or until no progress is made for `SILENT_SECONDS`."""
        answers: dict[int, bytes | OSError] = {}
        unread = iter(pids)
        in_flight = set[int]()
        is_over = False
        reader_count = 1
        lock = _thread.allocate_lock()
        is_done = _thread.allocate_lock()  # used as an event: released by the last answer
        is_done.acquire()

        def read() -> None:
            nonlocal reader_count
            while True:
                with lock:
                    pid = None if is_over else next(unread, None)
                    if pid is None:
                        reader_count -= 1
                        return
                    in_flight.add(pid)
                try:
                    answer: bytes | OSError = environment_of(pid, proc)
                except OSError as error:
                    answer = error
                with lock:
                    in_flight.discard(pid)
                    if is_over:
                        self._silent.pop(pid, None)  # it was only slow
                        return
                    answers[pid] = answer
                    if len(answers) == len(pids):
                        is_done.release()

        if not pids:
            return answers
        if not _start_thread(read):  # cannot start a thread; read inline
            read()
        answered_before = 0
        in_flight_before = 0
        deadline = 0.0
        while not is_done.acquire(timeout=STUCK_SECONDS):
            with lock:
                now = monotonic_seconds()
                has_new_answers = len(answers) != answered_before
                # A thread that has not started yet is not stuck.
                is_stuck = not has_new_answers and len(in_flight) == reader_count > 0
                if has_new_answers or len(in_flight) != in_flight_before:
                    answered_before = len(answers)
                    in_flight_before = len(in_flight)
                    deadline = now + SILENT_SECONDS
                elif now >= deadline and is_stuck:
                    is_over = True
                    self._silent.update((pid, _ticks_of(pid, proc)) for pid in in_flight)
                    break
                # Double the readers, to get past many hung processes quickly.
                added_count = len(in_flight) if is_stuck else 0
                reader_count += added_count
            for _ in range(added_count):
                if not _start_thread(read):
                    with lock:
                        reader_count -= 1
        return answers


def _start_thread(call: Callable[[], None]) -> bool:
    try:
        _thread.start_new_thread(call, ())
    except RuntimeError:
        return False
    return True


def _ticks_of(pid: int, proc: str) -> int:
    fields = _stat(pid, proc)
    return 0 if _is_over(fields) else int(fields[_START_TICKS])


class Cgroup:
    """The job's cgroups, if any."""

    def __init__(self, launch: dict[str, Any]) -> None:
        self.kind = launch["cgroup"]["kind"]
        self.paths = [str(path) for path in launch["cgroup"]["paths"]]

    def join(self) -> None:
        """Move the calling (child) process into the cgroups."""
        for path in self.paths:
            with open(os.path.join(path, "cgroup.procs"), "w", encoding="ascii") as file:
                file.write("0")

    def find(self) -> ProcessSet:
        """Return all processes in the cgroups."""
        processes: ProcessSet = {}
        for path in self.paths:
            for folder, _, _ in os.walk(path):
                try:
                    with open(os.path.join(folder, "cgroup.procs"), encoding="ascii") as file:
                        pids = file.read().split()
                except OSError:
                    continue  # it went away meanwhile
                processes.update((int(pid), start_ticks(int(pid))) for pid in pids)
        return {pid: ticks for pid, ticks in processes.items() if pid and ticks}

    def kill(self) -> None:
        """Kill all processes atomically (cgroup v2, Linux 5.14 or later)."""
        self._write("cgroup.kill", "1")

    def freeze(self) -> None:
        """Freeze the processes so they cannot fork (cgroup v1)."""
        if not self._write("freezer.state", "FROZEN"):
            return
        for _ in range(int(FREEZE_SECONDS / 0.01)):
            if "FREEZING" not in self._read("freezer.state"):
                return
            time.sleep(0.01)

    def thaw(self) -> None:
        """Thaw the processes so that pending signals take effect."""
        self._write("freezer.state", "THAWED")

    def _write(self, name: str, text: str) -> bool:
        is_written = False
        for path in self.paths:
            try:
                file = os.open(os.path.join(path, name), os.O_WRONLY | os.O_CLOEXEC)
            except OSError:
                continue  # not available in this hierarchy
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


def descendants() -> ProcessSet:
    """All processes that descend from this one."""
    parents: dict[int, list[tuple[int, int]]] = {}
    for name in os.listdir("/proc"):
        if name.isdecimal():
            fields = _stat(name)
            if len(fields) > _START_TICKS:
                # A zombie is kept here: its children are the job's, too.
                ticks = 0 if _is_over(fields) else int(fields[_START_TICKS])
                parents.setdefault(int(fields[_PARENT]), []).append((int(name), ticks))
    processes: ProcessSet = {}
    open_pids = [os.getpid()]
    while open_pids:
        for pid, ticks in parents.get(open_pids.pop(), ()):
            if pid not in processes:
                processes[pid] = ticks
                open_pids.append(pid)
    return {pid: ticks for pid, ticks in processes.items() if ticks}


def tagged_processes(
    job: str, epoch: int, uid: int, environments: EnvironmentReader, known: Container[int] = ()
) -> ProcessSet:
    """Find this user's processes tagged with the job id, up to this epoch.

    Skips `known` pids. Hung processes can be found only by ancestry or cgroup.

    Return each process's start time in ticks, by pid.
    """
    processes: ProcessSet = {}
    agent = os.environ.get("ESNODE_JOB_AGENT", "")
    own_agent = b"ESNODE_JOB_AGENT=" + agent.encode() if agent else b""
    answers, _ = environments.read(pid for pid in _pids_of(uid) if pid not in known)
    for pid, environment in answers.items():
        values = [] if isinstance(environment, OSError) else environment.split(b"\0")
        if b"ESNODE_JOB_ID=" + job.encode() not in values:
            continue
        agents = [value for value in values if value.startswith(b"ESNODE_JOB_AGENT=")]
        if agents and own_agent and agents[0] != own_agent:
            continue  # same job, but under another agent on this host
        prefix = b"ESNODE_JOB_EPOCH="
        epochs = [value.removeprefix(prefix) for value in values if value.startswith(prefix)]
        is_of_later_epoch = bool(epochs) and epoch_of(epochs[0]) > epoch
        ticks = start_ticks(pid)
        if ticks and not is_of_later_epoch:
            processes[pid] = ticks
    return processes


def all_pids() -> set[int]:
    """Return the pids that exist now, without inspecting any process."""
    return {int(name) for name in os.listdir("/proc") if name.isdecimal()}


def _pids_of(uid: int) -> list[int]:
    """Return a user's pids, excluding this process."""
    pids = []
    for name in os.listdir("/proc"):
        if name.isdecimal() and int(name) != os.getpid():
            try:
                is_theirs = os.stat(f"/proc/{name}").st_uid == uid
            except OSError:
                continue
            if is_theirs:
                pids.append(int(name))
    return pids


def is_log_filter(pid: int) -> bool:
    """Return whether a process only filters a pipe, and will exit when its writer does."""
    try:
        with open(f"/proc/{pid}/comm", "rb") as file:
            name = file.read().strip()
        return name in _LOG_FILTERS and os.readlink(f"/proc/{pid}/fd/0").startswith("pipe:")
    except OSError:
        return False


def signal_each(found: ProcessSet, number: int) -> None:
    """Signal these processes, guarding against pid reuse with pidfd_open(2)."""
    for pid, ticks in found.items():
        try:
            descriptor = pidfd_open(pid)
        except OSError as error:
            if error.errno == errno.ENOSYS and start_ticks(pid) == ticks:
                _signal_bare(pid, number)
            continue
        try:
            if start_ticks(pid) == ticks:
                pidfd_send_signal(descriptor, number)
        except OSError:
            continue  # the process exited or no longer belongs to the job
        finally:
            os.close(descriptor)


def _signal_bare(pid: int, number: int) -> None:
    """Signal by pid, for kernels before 5.3; pid reuse this soon is unlikely."""
    try:
        os.kill(pid, number)
    except OSError:
        return


def kill_everyone(cgroup: Cgroup, find: Callable[[], ProcessSet]) -> None:
    """Stop all processes so that none can fork, then kill them."""
    cgroup.kill()
    cgroup.freeze()
    held: ProcessSet = {}
    for _ in range(HOLD_ROUNDS):
        new = {pid: ticks for pid, ticks in find().items() if held.get(pid) != ticks}
        if not new:
            break
        signal_each(new, signal.SIGSTOP)
        held.update(new)
    signal_each(held, signal.SIGKILL)
    cgroup.thaw()
