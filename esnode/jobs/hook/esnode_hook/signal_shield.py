"""Keeps the scheduler's signal from ending a Python process while the job saves a checkpoint.

Slurm or systemd may signal every process of a job: launchers such as torchrun, the ranks and their
DataLoader workers. A handler cannot see who sent a signal. It therefore waits a moment for `esnode
instrument`, which gets the scheduler's signal too, to say whether the job is saving. Any other
signal then has its usual effect.

The *shield* is a signal handler in front of the program's own. The *launcher* is the `esnode
instrument` process that started the job; it tells the shield its decision by creating a file.
"""

from __future__ import annotations

import os
import signal
import threading
import time

from .environment import NO_HANDLER_MARKS
from .import_watcher import after_import
from .python_helpers import FORK_SERVER, helper_kind

TYPE_CHECKING = False  # importing `typing` would slow the start of every Python of the job
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType, ModuleType
    from typing import Any

SAVING_FILE = "saving"
"""Exists in the launcher's folder while signals are to be ignored."""
PASSING_FILE = "passing"
"""Exists once the launcher has got a signal that is to have its usual effect."""
RUNNING_ON_FILE = "running-on"
"""Exists while SIGUSR1, the warning of a time limit, is not to end a program without a handler."""
SPARED_FILE = "spared-{pid}"
"""Written by a process that runs on after the warning, because it has no handler."""

_DECISION_SECONDS = 1.0
_POLL_SECONDS = 0.01
_PIPE_READER_EXIT_SECONDS = 0.2


class _Shield:
    def __init__(self, launcher_folder: str) -> None:
        self._folder = launcher_folder
        self._set_handler = signal.signal
        self._get_handler = signal.getsignal
        self._run_shell = os.system
        self._handlers: dict[int, Any] = {}
        """The handlers that the program believes to be in place."""
        self._has_handled_warning = False
        self._deciding: set[int] = set()
        self._masks = threading.local()
        self._fork_server_pid = os.getpid() if _is_fork_server() else None

    def install(self) -> None:
        for number in (signal.SIGTERM, signal.SIGUSR1):
            self._handlers[number] = self._get_handler(number)
            if self._handlers[number] is not None:  # None is a handler outside Python
                self.signal(number, self._handlers[number])
        _replace(signal, self.signal)
        _replace(signal, self.getsignal)
        _replace(os, self.system)
        os.register_at_fork(
            before=self._block, after_in_parent=self._unblock, after_in_child=self._unblock
        )
        after_import("torch.utils.data._utils.signal_handling", self._shield_workers)

    def signal(self, signalnum: int, handler: Any) -> Any:
        """Replace `signal.signal`."""
        if signalnum not in self._handlers:
            return self._set_handler(signalnum, handler)
        is_shielded = callable(handler) or handler == signal.SIG_DFL
        self._set_handler(signalnum, self._on_signal if is_shielded else handler)
        previous = self._handlers[signalnum]
        self._handlers[signalnum] = handler
        self._mark(signalnum, has_handler=handler != signal.SIG_DFL)
        return previous

    def _mark(self, number: int, *, has_handler: bool) -> None:
        """Show in the kernel's masks whether the shield is the only handler. Forks inherit that."""
        try:
            self._set_handler(NO_HANDLER_MARKS[number], signal.SIG_DFL if has_handler else _ignore)
        except (KeyError, ValueError, OSError):
            return  # this system has other signals, and no /proc to show them

    def getsignal(self, signalnum: int) -> Any:
        """Replace `signal.getsignal`."""
        return self._handlers.get(signalnum, self._get_handler(signalnum))

    def system(self, command: Any) -> int:
        """Replace `os.system`. Slurm signals children first, so the shell may end first."""
        status = self._run_shell(command)
        if os.WIFSIGNALED(status) and os.WTERMSIG(status) in self._handlers:
            self._is_job_saving()  # meanwhile, the launcher suspends or signals this process
        return status

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        if os.getpid() == self._fork_server_pid:
            return  # the script's handler would save the state before the training
        if number in self._deciding:
            return  # the launcher has repeated the scheduler's signal
        self._deciding.add(number)
        try:
            is_saving = self._is_job_saving()
            if is_saving or os.path.exists(os.path.join(self._folder, PASSING_FILE)):
                _discard_output_without_reader()
        finally:
            self._deciding.discard(number)
        if not is_saving:
            self._deliver(number, frame)

    def _deliver(self, number: int, frame: FrameType | None) -> None:
        handler = self._handlers[number]
        is_warning = number == signal.SIGUSR1 and not self._has_handled_warning
        if callable(handler):
            self._has_handled_warning |= is_warning  # the handler may raise the signal again
            handler(number, frame)
        elif is_warning and os.path.exists(os.path.join(self._folder, RUNNING_ON_FILE)):
            self._report_spared()
        else:
            self._set_handler(number, signal.SIG_DFL)
            os.kill(os.getpid(), number)

    def _report_spared(self) -> None:
        path = os.path.join(self._folder, SPARED_FILE.format(pid=os.getpid()))
        try:
            os.close(os.open(path, os.O_WRONLY | os.O_CREAT, 0o644))
        except OSError:
            return  # the scripts above this process then stop when it exits

    def _is_job_saving(self) -> bool:
        deadline = time.monotonic() + _DECISION_SECONDS
        while not os.path.exists(os.path.join(self._folder, SAVING_FILE)):
            is_passing = os.path.exists(os.path.join(self._folder, PASSING_FILE))
            if is_passing or time.monotonic() > deadline:
                return False
            time.sleep(_POLL_SECONDS)
        return True

    def _block(self) -> None:
        """Hold signals across a fork: Python drops those that reach a child before it runs."""
        self._masks.before_fork = signal.pthread_sigmask(signal.SIG_BLOCK, self._handlers)

    def _unblock(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._masks.before_fork)

    def _shield_workers(self, module: Any) -> None:
        """Replace the SIGTERM handler that each DataLoader worker installs from C++."""
        original = module._set_worker_signal_handlers

        def set_worker_signal_handlers() -> None:
            original()
            self.signal(signal.SIGTERM, lambda *_: os._exit(0))  # as PyTorch's, for the parent

        module._set_worker_signal_handlers = set_worker_signal_handlers


def _replace(module: ModuleType, method: Callable[..., Any]) -> None:
    """Replace a module's function. A pool pickles that by its name, which a method lacks."""

    def replacement(*arguments: Any, **options: Any) -> Any:
        return method(*arguments, **options)

    replacement.__module__ = module.__name__
    replacement.__name__ = replacement.__qualname__ = method.__name__
    setattr(module, method.__name__, replacement)


def _ignore(number: int, frame: FrameType | None) -> None:
    """Do nothing. Unlike `SIG_IGN`, a handler does not pass to the programs that Python starts."""


def _is_fork_server() -> bool:
    try:
        with open("/proc/self/cmdline", "rb") as file:
            return helper_kind(os.getpid(), file.read()) == FORK_SERVER
    except OSError:
        return False


def _discard_output_without_reader() -> None:
    """Keep `print` from failing if the signal has ended the reader of a pipe, such as `tee`."""
    import select

    time.sleep(_PIPE_READER_EXIT_SECONDS)
    poller = select.poll()
    for descriptor in (1, 2):
        poller.register(descriptor, select.POLLERR)
    for descriptor, events in poller.poll(0):
        if events & select.POLLERR:
            null = os.open(os.devnull, os.O_WRONLY)
            os.dup2(null, descriptor)
            os.close(null)


def install(launcher_folder: str) -> None:
    """Put the shield in front of this process's handlers for SIGTERM and SIGUSR1."""
    _Shield(launcher_folder).install()
