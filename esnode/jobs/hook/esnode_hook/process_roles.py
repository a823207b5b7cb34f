"""Tells a job's training processes from their launchers and workers.

A stop uses the roles to choose which process gets a signal first. A *saver* is a process that
handles the signal, and so may write a checkpoint. A *launcher* only starts other programs, and a
*worker* only serves a training process. A *rank* is one process of a distributed training. A *saved
training* has saved through the hook, and waits for its stop signal.

A signal handler does not show a process's role: `uv` relays every signal, `torchrun` ends its
ranks' process groups, and a DataLoader worker's exit raises an error in its trainer. Only files
that cannot block are read, apart from environments and command lines, which have a timeout.
"""

from __future__ import annotations

import functools
import os
import signal
from typing import TYPE_CHECKING, NamedTuple

from .environment import NO_HANDLER_MARKS
from .process_tree import is_fork
from .python_helpers import FORK_SERVER, RESOURCE_TRACKER, SPAWNED, helper_kind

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
_LOG_FILTERS = ("tee", "cat", "ts", "grep", "sed", "awk", "logger", "gzip")
_WORKERS = ("pt_data_worker", "torch_shm_manag", "wandb-core")
"""Process names, which the kernel cuts to 15 characters."""
_PROCESS_GROUP_THREADS = ("pt_nccl_", "pt_gloo_")
"""How PyTorch names the threads of a process group, which a launcher does not join."""
_FILE_SYSTEMS = (
    "squashfuse", "squashfuse_ll", "fuse-overlayfs", "fuse2fs", "gocryptfs", "fusermount",
    "fusermount3",
)  # fmt: skip
"""The names of FUSE daemons, for those whose descriptors cannot be inspected."""
RELAY_SIGNAL = 16
"""SIGSTKFLT, which Linux never sends. A job's bash takes it for the stop signal; see
`bash_startup`.

Pending signals arrive in the order of their numbers. After SIGCHLD, which is 17, a shell's `read`
would restart, and the trap would never run.
"""
SAVED_TRAINING_NAME = "esnode-saved"
_FIRST_RANK = (b"LOCAL_RANK=0", b"OMPI_COMM_WORLD_LOCAL_RANK=0", b"MPI_LOCALRANKID=0")


class Process(NamedTuple):
    """What the kernel shows about one process."""

    parent: int
    name: str
    executable: str
    caught_mask: int
    """Bit N - 1 is set if the process has a handler for signal N."""
    ignored_mask: int

    def catches(self, *numbers: int) -> bool:
        """Return whether the process has a handler for each of these signals."""
        return all(self.caught_mask >> (number - 1) & 1 for number in numbers)

    def handles(self, number: int) -> bool:
        """Return whether the program itself has a handler, and not only the hook's shield."""
        mark = NO_HANDLER_MARKS.get(number)
        is_marked = mark is not None and self.catches(mark) and not self.catches(signal.SIGVTALRM)
        return self.catches(number) and not is_marked

    def ignores(self, number: int) -> bool:
        """Return whether the process ignores this signal."""
        return bool(self.ignored_mask >> (number - 1) & 1)

    @property
    def is_python(self) -> bool:
        """Whether the process is a Python interpreter."""
        return (self.executable or self.name).startswith("python")

    @property
    def is_shell(self) -> bool:
        """Whether the process is a shell."""
        return self.executable in _SHELLS or self.name in _SHELLS

    @property
    def is_interactive_shell(self) -> bool:
        """Whether the process is a shell with job control, for which it ignores SIGTSTP."""
        return self.is_shell and self.ignores(signal.SIGTSTP)

    @property
    def has_exit_trap(self) -> bool:
        """Whether the process is a bash with an EXIT trap, for which it catches every signal."""
        return self.executable == "bash" and self.catches(signal.SIGVTALRM)

    @property
    def has_relay(self) -> bool:
        """Whether the process is a bash that traps the relay signal."""
        return self.executable == "bash" and self.catches(RELAY_SIGNAL)


class ProcessRoles:
    """The roles of a job's processes at one moment.

    If `adopter` is among the processes, the orphans count as its children.
    """

    def __init__(
        self, pids: Iterable[int], environments: EnvironmentReader, *, adopter: int | None = None
    ) -> None:
        self._environments = environments
        self._processes = {pid: process for pid in pids if (process := read_process(pid))}
        self.pids = list(self._processes)
        if adopter in self._processes:
            for pid, process in self._processes.items():
                if pid != adopter and process.parent not in self._processes:
                    self._processes[pid] = process._replace(parent=adopter)
        self._children: dict[int, list[int]] = {pid: [] for pid in self._processes}
        for pid, process in self._processes.items():
            if process.parent in self._children:
                self._children[process.parent].append(pid)

    def name(self, pid: int) -> str:
        """Return the kernel's name for the process."""
        return self._processes[pid].name

    def is_shell(self, pid: int) -> bool:
        """Whether the process is a shell."""
        return pid in self._processes and self._processes[pid].is_shell

    def runs_next_command(self, pid: int) -> bool:
        """Whether the process starts its next command as soon as its child has exited."""
        process = self._processes.get(pid)
        return process is not None and (process.is_shell or process.name in ("make", "xargs"))

    def is_interactive_shell(self, pid: int) -> bool:
        """Whether the process is a shell with job control."""
        return pid in self._processes and self._processes[pid].is_interactive_shell

    def is_trapping_shell(self, pid: int, number: int) -> bool:
        """Whether the process is a script that runs a trap on this signal."""
        is_script = self.is_shell(pid) and not self.is_interactive_shell(pid)
        return is_script and self.catches(pid, number)

    def leads_to_saved_training(self, pid: int) -> bool:
        """Whether the process is a saved training, or above one."""
        names = (self._processes[other].name for other in [pid, *self.below(pid)])
        return SAVED_TRAINING_NAME in names

    def signal_to_stop(self, pid: int, stop_signal: int) -> int:
        """Return the stop signal, or its substitute for a process that needs one; 0 for none."""
        process = self._processes.get(pid)
        helper = self._helpers.get(pid)
        if helper == RESOURCE_TRACKER:
            return 0  # it cleans up and exits after its program, but SIGUSR1 would end it before
        if helper == FORK_SERVER and self.catches(pid, stop_signal):
            return signal.SIGKILL  # the script's handler would save the state before the training
        if process is not None and process.name == "make" and stop_signal == signal.SIGUSR1:
            return signal.SIGTERM  # make would only switch its debug output on
        if process is None or not process.has_relay:
            return stop_signal
        # After these signals, bash continues with the script if its command has exited normally.
        would_continue = stop_signal in (signal.SIGINT, signal.SIGQUIT)
        return RELAY_SIGNAL if process.has_exit_trap or would_continue else stop_signal

    def passes_exit_code_on(self, pid: int, number: int) -> bool:
        """Whether a wrapper's exit code after this signal is its program's, or its own choice.

        That holds for `uv`, `timeout` and a shell's trap. `torchrun` only exits with 0 or 1.
        """
        process = self._processes.get(pid)
        if process is None or process.is_python or process.name == "make":
            return False
        return process.catches(number)

    def catches(self, pid: int, number: int) -> bool:
        """Whether the process has a handler for this signal."""
        return pid in self._processes and self._processes[pid].catches(number)

    def handles(self, pid: int, number: int) -> bool:
        """Whether the program itself has a handler, and not only the hook's shield."""
        return pid in self._processes and self._processes[pid].handles(number)

    def has_only_shield(self, pid: int, number: int) -> bool:
        """Whether the process is a Python that this signal would end without the hook's shield."""
        return self.catches(pid, number) and not self.handles(pid, number)

    def catches_everything(self, pid: int) -> bool:
        """Whether the process's handlers say nothing. No program handles SIGVTALRM on purpose."""
        return self.catches(pid, signal.SIGVTALRM)

    def ignores(self, pid: int, number: int) -> bool:
        """Whether the process ignores this signal."""
        return pid in self._processes and self._processes[pid].ignores(number)

    def descends_from(self, pid: int, roots: set[int]) -> bool:
        """Whether the process is one of these, or below one."""
        return pid in self._processes and not roots.isdisjoint([pid, *self.above(pid)])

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
        if self._helpers.get(pid) in (FORK_SERVER, RESOURCE_TRACKER):
            return True
        # Before PyTorch 2.4, only these handlers mark a DataLoader worker. faulthandler adds ABRT.
        has_handlers = process.catches(signal.SIGBUS, signal.SIGSEGV, signal.SIGFPE, signal.SIGTERM)
        return has_handlers and not process.catches(signal.SIGABRT)

    def is_copy(self, pid: int) -> bool:
        """Whether the process only has its parent's handlers and variables, as a pool's worker has.

        A fork inherits them. A spawned child imports its parent's script, but may be a rank.
        """
        return is_fork(pid) or (self._helpers.get(pid) == SPAWNED and not is_rank(pid))

    def is_python_child(self, pid: int) -> bool:
        """Whether `multiprocessing` may have started the process, by any of its methods."""
        is_python = pid in self._processes and self._processes[pid].is_python
        return is_python and (is_fork(pid) or self._helpers.get(pid) == SPAWNED)

    def is_launcher(self, pid: int) -> bool:
        """Whether the process only starts other programs, and passes signals on to them."""
        process = self._processes.get(pid)
        if process is None or process.is_shell:
            return False
        programs = [child for child in self._started_by(pid) if not self.is_worker(child)]
        if not programs or self.is_worker(pid):
            return False
        if process.name in _LAUNCHERS:
            return True

        # An unknown program is recognised by its behaviour. A Python launcher handles SIGTERM and
        # starts the first rank. Any other handles the signals that it would relay, and has Python
        # below it.
        if process.is_python:
            return process.handles(signal.SIGTERM) and self._starts_first_rank(pid, programs)
        is_relay = process.catches(signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGTERM)
        return is_relay and any(self._processes[below].is_python for below in self.below(pid))

    def savers(self, number: int) -> list[int]:
        """Return the processes that may save on this signal, other than shells.

        A Python that has only the shield counts, because it may start a training with the hook.
        Above a program with a handler of its own, it is that program's wrapper instead.
        """
        catchers = [
            pid
            for pid, process in self._processes.items()
            if process.catches(number)
            and process.name != SAVED_TRAINING_NAME
            and not self.serves_files(pid)
            and not (process.is_shell or self.is_worker(pid) or self.is_launcher(pid))
        ]
        handlers = {pid for pid in catchers if self.handles(pid, number)}
        deliberate = {pid for pid in handlers if not self.catches_everything(pid)}
        return [
            pid for pid in catchers if pid in handlers or deliberate.isdisjoint(self.below(pid))
        ]

    def children(self, pid: int) -> list[int]:
        """Return the process's children."""
        return list(self._children.get(pid, ()))

    def below(self, pid: int) -> list[int]:
        """Return the process's descendants."""
        descendants = self.children(pid)
        for descendant in descendants:  # the list grows during the loop
            descendants += [child for child in self._children[descendant] if child != pid]
        return descendants

    def above(self, pid: int) -> list[int]:
        """Return the process's ancestors, nearest first."""
        ancestors: list[int] = []
        parent = self._processes[pid].parent
        while parent in self._processes and parent not in ancestors:
            ancestors.append(parent)
            parent = self._processes[parent].parent
        return ancestors

    @functools.cached_property
    def _helpers(self) -> dict[int, str | None]:
        """Which helper of `multiprocessing` each Python is, if any."""
        pythons = (pid for pid, process in self._processes.items() if process.is_python)
        lines = self._environments.command_lines(pid for pid in pythons if not is_fork(pid))
        return {pid: helper_kind(pid, line) for pid, line in lines.items()}

    def _started_by(self, pid: int) -> list[int]:
        """Return the process's children, and those that its fork server has started for it."""
        servers = [
            child for child in self._children[pid] if self._helpers.get(child) == FORK_SERVER
        ]
        return [child for parent in (pid, *servers) for child in self._children[parent]]

    def _starts_first_rank(self, pid: int, children: list[int]) -> bool:
        """A trainer that starts further ranks, as Lightning does, is the first rank itself.

        /proc does not show the rank that it has given itself, except in the children that follow.
        """
        if is_rank(pid):
            return False
        programs = [child for child in children if not self.is_copy(child)]
        answers, _ = self._environments.read([pid, *programs])
        first_ranks = {
            reader
            for reader, environment in answers.items()
            if isinstance(environment, bytes) and set(environment.split(b"\0")) & set(_FIRST_RANK)
        }
        return bool(first_ranks) and pid not in first_ranks


def is_log_filter(pid: int) -> bool:
    """Return whether a process only filters a pipe, and will exit when its writer does."""
    try:
        return _name(pid) in _LOG_FILTERS and os.readlink(f"/proc/{pid}/fd/0").startswith("pipe:")
    except OSError:
        return False


def is_saved_training(pid: int) -> bool:
    """Return whether a process has saved through the hook, and waits for its stop signal."""
    return _name(pid) == SAVED_TRAINING_NAME


def is_rank(pid: int) -> bool:
    """Return whether a process has joined a process group of `torch.distributed`."""
    try:
        threads = os.listdir(f"/proc/{pid}/task")
    except OSError:
        return False
    return any(_name(f"{pid}/task/{one}").startswith(_PROCESS_GROUP_THREADS) for one in threads)


def _name(pid: int | str) -> str:
    try:
        with open(f"/proc/{pid}/comm", encoding="utf-8", errors="replace") as file:
            return file.read().strip()
    except OSError:
        return ""


def _serves_files(pid: int, process: Process) -> bool:
    if process.name in _FILE_SYSTEMS or process.executable in _FILE_SYSTEMS:
        return True
    if process.is_python:
        return False  # a trainer that mounts its own data must still be asked to save
    folder = f"/proc/{pid}/fd"
    try:
        return any(os.readlink(f"{folder}/{name}") == "/dev/fuse" for name in os.listdir(folder))
    except OSError:
        return False


def read_process(pid: int) -> Process | None:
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
        return Process(
            parent=int(status["PPid"]),
            name=status["Name"].strip(),
            executable=executable.removesuffix(" (deleted)"),
            caught_mask=int(status["SigCgt"], 16),
            ignored_mask=int(status["SigIgn"], 16),
        )
    except KeyError:  # the process exited during the read
        return None
