"""Tells a job's training processes from their launchers and workers.

The supervisor uses the roles to choose who gets a signal first. A *saver* is a process that handles
the signal, and so may write a checkpoint. A *launcher* only starts other programs, and a *worker*
only serves a training process. A *rank* is one process of a distributed training.

A signal handler does not show a process's role: `uv` relays every signal, `torchrun` ends its
ranks' process groups, and a DataLoader worker's exit raises an error in its trainer. Only files
that cannot block are read, apart from environments, which have their own timeout.
"""

from __future__ import annotations

import os
import signal
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable

    from .process_environments import EnvironmentReader

_SHELLS = ("sh", "bash", "dash", "zsh", "ksh", "ash", "fish", "csh", "tcsh", "busybox")
_LAUNCHERS = (
    "torchrun", "pt_elastic", "accelerate", "deepspeed", "mpirun", "mpiexec", "prterun", "orterun",
    "uv", "uvx", "pixi", "conda", "mamba", "micromamba", "poetry", "pdm", "hatch",
    "make", "xargs", "timeout", "tini", "docker-init", "catatonit", "dumb-init",
)  # fmt: skip
"""Process names. PyTorch renames its launcher to `pt_elastic`."""
_LOG_FILTERS = (b"tee", b"cat", b"ts", b"grep", b"sed", b"awk", b"logger", b"gzip")
_WORKERS = ("pt_data_worker", "torch_shm_manag", "wandb-core")
"""Process names, which the kernel cuts to 15 characters."""
_FILE_SYSTEMS = (
    "squashfuse", "squashfuse_ll", "fuse-overlayfs", "fuse2fs", "gocryptfs", "fusermount",
    "fusermount3",
)  # fmt: skip
"""The names of FUSE daemons, for those whose descriptors cannot be inspected."""
_RELAY_SIGNAL = 16
"""SIGSTKFLT, which a job's bash takes for the stop signal; see `esnode_hook.bash_startup`."""
_FIRST_RANK = (b"LOCAL_RANK=0", b"OMPI_COMM_WORLD_LOCAL_RANK=0", b"MPI_LOCALRANKID=0")


class _Process(NamedTuple):
    parent: int
    name: str
    executable: str
    caught_mask: int
    """Bit N - 1 is set if the process has a handler for signal N."""
    ignored_mask: int

    def catches(self, *numbers: int) -> bool:
        return all(self.caught_mask >> (number - 1) & 1 for number in numbers)

    def ignores(self, number: int) -> bool:
        return bool(self.ignored_mask >> (number - 1) & 1)

    @property
    def is_python(self) -> bool:
        return (self.executable or self.name).startswith("python")

    @property
    def is_shell(self) -> bool:
        return self.executable in _SHELLS or self.name in _SHELLS


class ProcessRoles:
    """The roles of a job's processes at one moment."""

    def __init__(self, pids: Iterable[int], environments: EnvironmentReader) -> None:
        self._environments = environments
        self._processes = {pid: process for pid in pids if (process := _read_process(pid))}
        self._children: dict[int, list[int]] = {pid: [] for pid in self._processes}
        for pid, process in self._processes.items():
            if process.parent in self._children:
                self._children[process.parent].append(pid)

    def is_shell(self, pid: int) -> bool:
        """Whether the process is a shell."""
        return pid in self._processes and self._processes[pid].is_shell

    def runs_next_command(self, pid: int) -> bool:
        """Whether the process starts its next command as soon as its child has exited."""
        process = self._processes.get(pid)
        return process is not None and (process.is_shell or process.name in ("make", "xargs"))

    def is_interactive_shell(self, pid: int) -> bool:
        """Whether the process is a shell with job control, for which it ignores SIGTSTP."""
        return self.is_shell(pid) and self._processes[pid].ignores(signal.SIGTSTP)

    def signal_to_stop(self, pid: int, stop_signal: int) -> int:
        """Return the stop signal, or the relay signal for a bash that needs it."""
        process = self._processes.get(pid)
        if process is None or process.executable != "bash" or not process.catches(_RELAY_SIGNAL):
            return stop_signal
        has_exit_trap = process.catches(signal.SIGVTALRM)
        # After these signals, bash continues with the script if its command has exited normally.
        would_continue = stop_signal in (signal.SIGINT, signal.SIGQUIT)
        return _RELAY_SIGNAL if has_exit_trap or would_continue else stop_signal

    def ignores(self, pid: int, number: int) -> bool:
        """Whether the process ignores this signal."""
        return pid in self._processes and self._processes[pid].ignores(number)

    def descends_from(self, pid: int, roots: set[int]) -> bool:
        """Whether the process is one of these, or below one."""
        return pid in self._processes and not roots.isdisjoint([pid, *self._above(pid)])

    def serves_files(self, pid: int) -> bool:
        """Whether the process is a FUSE daemon, such as the one that mounts an Apptainer image."""
        return pid in self._processes and _serves_files(pid, self._processes[pid])

    def is_worker(self, pid: int) -> bool:
        """Whether the process only serves a training process, which fails without it."""
        process = self._processes.get(pid)
        if process is None:
            return False
        if process.name in _WORKERS:
            return True
        if not process.is_python:
            return False
        # Before PyTorch 2.4, only these handlers mark a DataLoader worker. faulthandler adds ABRT.
        if process.catches(signal.SIGBUS, signal.SIGSEGV, signal.SIGFPE, signal.SIGTERM):
            return not process.catches(signal.SIGABRT)
        # multiprocessing's fork server, whose workers exit with it.
        children = self._children[pid]
        ignores_interrupt = process.ignores(signal.SIGINT)
        is_server = bool(children and ignores_interrupt) and not process.catches(signal.SIGTERM)
        return is_server and all(map(self.is_worker, children))

    def is_launcher(self, pid: int) -> bool:
        """Whether the process only starts other programs, and passes signals on to them."""
        process = self._processes.get(pid)
        if process is None or process.is_shell:
            return False
        programs = [child for child in self._children[pid] if not self.is_worker(child)]
        if not programs:
            return False
        if process.name in _LAUNCHERS:
            return True

        # An unknown program is recognised by its behaviour. A Python launcher handles SIGTERM and
        # starts the first rank. Any other handles the signals that it would relay, and has Python
        # below it.
        if process.is_python:
            return process.catches(signal.SIGTERM) and self._starts_first_rank(pid, programs)
        is_relay = process.catches(signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGTERM)
        return is_relay and any(self._processes[below].is_python for below in self._below(pid))

    def savers(self, number: int) -> list[int]:
        """Return the processes that may save on this signal, other than shells."""
        return [
            pid
            for pid, process in self._processes.items()
            if process.catches(number)
            and not self.serves_files(pid)
            and not (process.is_shell or self.is_worker(pid) or self.is_launcher(pid))
        ]

    def deferred(self, number: int) -> dict[int, set[int]]:
        """Return the processes that get this signal later, each with the savers that it awaits."""
        savers = set(self.savers(number))
        trapping_shells = [
            pid
            for pid, process in self._processes.items()
            if process.is_shell and process.catches(number) and not self.is_interactive_shell(pid)
        ]
        awaited: dict[int, set[int]] = {}
        for pid in self._processes.keys() - savers:
            if self.serves_files(pid):
                owners = [*savers, *trapping_shells]
            elif self.is_worker(pid):
                owners = [above for above in self._above(pid) if above in savers][:1]
            else:
                owners = [below for below in self._below(pid) if below in savers]
                # A launcher would relay the signal to a trap's commands, and so would a logout.
                if pid not in trapping_shells and (self.is_launcher(pid) or self.is_shell(pid)):
                    owners += [below for below in self._below(pid) if below in trapping_shells]
            if owners:
                awaited[pid] = set(owners)
        return awaited

    def _starts_first_rank(self, pid: int, children: list[int]) -> bool:
        """A trainer that starts further ranks, as Lightning does, is the first rank itself."""
        answers, _ = self._environments.read([pid, *children])
        first_ranks = {
            reader
            for reader, environment in answers.items()
            if isinstance(environment, bytes) and set(environment.split(b"\0")) & set(_FIRST_RANK)
        }
        return bool(first_ranks) and pid not in first_ranks

    def _below(self, pid: int) -> list[int]:
        descendants = list(self._children[pid])
        for descendant in descendants:  # the list grows during the loop
            descendants += [child for child in self._children[descendant] if child != pid]
        return descendants

    def _above(self, pid: int) -> list[int]:
        ancestors: list[int] = []
        parent = self._processes[pid].parent
        while parent in self._processes and parent not in ancestors:
            ancestors.append(parent)
            parent = self._processes[parent].parent
        return ancestors


def is_log_filter(pid: int) -> bool:
    """Return whether a process only filters a pipe, and will exit when its writer does."""
    try:
        with open(f"/proc/{pid}/comm", "rb") as file:
            name = file.read().strip()
        return name in _LOG_FILTERS and os.readlink(f"/proc/{pid}/fd/0").startswith("pipe:")
    except OSError:
        return False


def _serves_files(pid: int, process: _Process) -> bool:
    if process.name in _FILE_SYSTEMS or process.executable in _FILE_SYSTEMS:
        return True
    if process.is_python:
        return False  # a trainer that mounts its own data must still be asked to save
    folder = f"/proc/{pid}/fd"
    try:
        return any(os.readlink(f"{folder}/{name}") == "/dev/fuse" for name in os.listdir(folder))
    except OSError:
        return False


def _read_process(pid: int) -> _Process | None:
    """Read a process's attributes; None if it has exited."""
    try:
        with open(f"/proc/{pid}/status", encoding="utf-8", errors="replace") as file:
            lines = file.read().split("\n")
    except OSError:
        return None
    status = dict(line.split(":", 1) for line in lines if ":" in line)
    try:
        executable = os.path.basename(os.readlink(f"/proc/{pid}/exe"))
    except OSError:  # another user's process
        executable = ""
    try:
        return _Process(
            parent=int(status["PPid"]),
            name=status["Name"].strip(),
            executable=executable.removesuffix(" (deleted)"),
            caught_mask=int(status["SigCgt"], 16),
            ignored_mask=int(status["SigIgn"], 16),
        )
    except KeyError:  # the process exited during the read
        return None
