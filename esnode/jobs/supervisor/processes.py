"""Finds, signals and kills a job's processes from its supervisor.

Processes are found by cgroup, ancestry and environment; no single method finds all.
"""

import errno
import os
import signal
import time
from collections.abc import Callable, Container

from esnode.base.syscalls import pidfd_open, pidfd_send_signal
from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.hook.esnode_hook.process_tree import ProcessSet, start_ticks
from esnode.jobs.hook.esnode_hook.python_helpers import is_fork_server
from esnode.jobs.supervisor.launch_file import Launch

HOLD_ROUNDS = 10
"""Rescans for newly forked processes per kill attempt."""
FREEZE_SECONDS = 0.2
EPOCH_DIGITS_MAX = 18


def epoch_of(written: bytes) -> int:
    """Parse an epoch from an untrusted environment; 0 if invalid or too long."""
    return int(written) if written.isdigit() and len(written) <= EPOCH_DIGITS_MAX else 0


class Cgroup:
    """The job's cgroups, if any."""

    def __init__(self, launch: Launch) -> None:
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


def kill_orphaned_fork_servers(main_pid: int) -> None:
    """Kill each fork server of `multiprocessing` whose program has died.

    Such a server waits for its workers, and a DataLoader's workers wait for the server. They would
    keep a pipe to `tee` open, so that the job never ends.
    """
    try:
        with open(f"/proc/self/task/{os.getpid()}/children", "rb") as file:
            children = [int(word) for word in file.read().split()]
    except OSError:  # a kernel without CONFIG_PROC_CHILDREN
        return
    for pid in children:
        # The PID of a child cannot be reused until this process reaps it.
        if pid != main_pid and is_fork_server(pid):
            _signal_bare(pid, signal.SIGKILL)
