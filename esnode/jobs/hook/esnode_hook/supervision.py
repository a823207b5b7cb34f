"""Waits for the command of `esnode instrument`, and turns a stop signal into a checkpoint.

A scheduler stops a job with SIGTERM or SIGUSR1. The training hook inside the command's Python
processes can save first, if it gets a *request*: a file in the supervisor's folder. Each training
process writes its state to a *report* in the same folder. Two marker files tell those processes
what to do with a signal that they got directly: ignore it (`SAVING_FILE`), or let it have its usual
effect (`PASSING_FILE`). If no process can save, the signal is passed on to the command.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import time
from typing import TYPE_CHECKING, NamedTuple

from . import bash_shield, bash_traps, process_reports, process_tree, shell_pipes
from .messages import describe, log
from .process_roles import is_log_filter
from .request_file import write_request
from .shell_choice import shells_to_suspend
from .signal_shield import PASSING_FILE, RUNNING_ON_FILE, SAVING_FILE

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

REQUEST_FILE = "request.json"
_POLL_SECONDS = 0.05
_LATE_SIGNAL_SECONDS = 1.0
"""A scheduler's signal may end the command just before it reaches this process."""
_LEFTOVERS_SECONDS = 10.0


class Ending(NamedTuple):
    """How the command has ended."""

    exit_code: int
    """As a shell reports it: 128 plus the number of a signal that has ended the command."""
    is_killed: bool
    """A signal has ended the command itself, and not only one of its children."""
    stop_signal: int | None
    has_saved: bool
    """The hook has saved and exited on request."""


class Supervisor:
    """Create this before the command starts, so that no signal is lost.

    `why_to_run_on` returns why SIGUSR1 should spare a program that cannot save, or an empty text.
    """

    def __init__(self, folder: Path, why_to_run_on: Callable[[], str]) -> None:
        self._why_to_run_on = why_to_run_on
        self._folder = folder
        self._stop_signals = (signal.SIGTERM, signal.SIGUSR1)
        self._child = 0
        self._request_id = ""
        self._exit_code: int | None = None
        self._is_killed = False
        self._stop_signal: int | None = None
        self._has_children = True
        # Python writes the number of each signal to this pipe, so the handlers need do nothing.
        self._signals, wakeup = os.pipe()
        os.set_blocking(wakeup, False)
        signal.set_wakeup_fd(wakeup)
        passed = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR2)
        for number in (*self._stop_signals, signal.SIGCHLD):
            signal.signal(number, lambda *_: None)
        for number in passed:
            if signal.getsignal(number) != signal.SIG_IGN:  # as under `nohup`
                signal.signal(number, lambda *_: None)
        process_tree.adopt_orphans()

    def wait(self, child: int) -> Ending:
        """Wait until the command has ended."""
        self._child = child
        while self._exit_code is None:
            self._handle(self._next_signals(None))
        self._handle_until(lambda: not self._is_training(), _LATE_SIGNAL_SECONDS)
        if self._stop_signal and bash_shield.has_ended_command(self._folder):
            # Neither the shield's code nor an `exit 0` in the EXIT trap is the program's choice.
            self._exit_code, self._is_killed = 128 + self._stop_signal, True
        return Ending(self._exit_code, self._is_killed, self._stop_signal, self._has_saved())

    def _handle(self, numbers: list[int]) -> None:
        for number in numbers:
            if number in self._stop_signals:
                self._stop(number)
            elif number != signal.SIGCHLD and not _came_from_terminal(number):
                self._signal_command(number)

    def _handle_until(self, condition: Callable[[], bool], seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while not condition() and time.monotonic() < deadline:
            self._handle(self._next_signals(_POLL_SECONDS))

    def _stop(self, number: int) -> None:
        """Have the job save and exit. If it cannot, pass the signal on to the command."""
        self._stop_signal = number
        # A running shell would start its next command as soon as its training has saved and exited.
        shells = _suspend_shells(self._training_pids())
        if not self._request_save():
            process_tree.send_signal(shells[::-1], signal.SIGCONT)
            is_warning = number == signal.SIGUSR1 and self._exit_code is None
            reason = self._why_to_run_on() if is_warning else ""
            if reason:
                log(f"SIGUSR1 received, but {reason}; it may run until its time limit")
            self._pass_on(number, may_run_on=bool(reason))
            return
        log(f"{signal.Signals(number).name} received; saving at the next step")
        while self._is_training():
            others = set(self._next_signals(_POLL_SECONDS)) - set(self._stop_signals)
            self._handle(sorted(others))
        if not self._has_saved():
            self._pass_on(number)
            process_tree.send_signal(shells[::-1], signal.SIGCONT)
            return
        self._pass_signals()
        self._end_leftovers()

    def _pass_on(self, number: int, *, may_run_on: bool = False) -> None:
        """Let a stop signal have its usual effect on the command."""
        # Listed first, so that the commands of a script's EXIT trap are not among them.
        others = bash_shield.processes_to_signal_too(self._child, number, self._folder)
        self._pass_signals(may_run_on=may_run_on)
        self._signal_command(number)
        process_tree.send_signal(others, number)

    def _training_pids(self) -> list[int]:
        reports = process_reports.read_reports(self._folder)
        training = [report for report in reports if report.is_alive and report.state == "training"]
        return [int(report.path.stem) for report in training if report.path.stem.isdecimal()]

    def _request_save(self) -> bool:
        """Write the request, and return whether a process is training and will answer it.

        A process that starts training later finds the request, and exits too.
        """
        request = self._folder / REQUEST_FILE
        self._request_id = os.urandom(8).hex()
        try:
            write_request(request, request_id=self._request_id, then_exit=True)
            if not self._is_training():
                return False
            (self._folder / SAVING_FILE).touch()
        except OSError as error:
            log(f"cannot request a checkpoint: {describe(error)}")
            return False
        return True

    def _pass_signals(self, *, may_run_on: bool = False) -> None:
        with contextlib.suppress(OSError):
            (self._folder / RUNNING_ON_FILE).unlink(missing_ok=True)
            if may_run_on:
                (self._folder / RUNNING_ON_FILE).touch()
            (self._folder / SAVING_FILE).unlink(missing_ok=True)
            (self._folder / PASSING_FILE).touch()

    def _end_leftovers(self) -> None:
        """End launchers and shells, which have nothing left to save."""
        leftovers = list(process_tree.descendants())
        if not leftovers:  # this system may lack /proc
            self._signal_command(signal.SIGTERM)
        for pid in leftovers:
            # Without its `tee`, a trap would die of SIGPIPE at its first output.
            if not is_log_filter(pid):
                process_tree.send_signal([pid], bash_traps.signal_to_stop(pid))
        process_tree.send_signal(leftovers[::-1], signal.SIGCONT)
        self._wait_for_leftovers()

        self._signal_command(signal.SIGKILL)
        process_tree.send_signal(list(process_tree.descendants()), signal.SIGKILL)
        self._wait_for_leftovers()

    def _wait_for_leftovers(self) -> None:
        deadline = time.monotonic() + _LEFTOVERS_SECONDS
        while self._has_children and time.monotonic() < deadline:
            self._next_signals(_POLL_SECONDS)

    def _signal_command(self, number: int) -> None:
        if self._exit_code is None:
            process_tree.send_signal([self._child], number)

    def _next_signals(self, timeout_seconds: float | None) -> list[int]:
        """Wait for signals, and collect the children that have exited."""
        is_ready = select.select([self._signals], [], [], timeout_seconds)[0]
        numbers = list(os.read(self._signals, 256)) if is_ready else []
        try:
            while (exited := os.waitpid(-1, os.WNOHANG))[0]:
                if exited[0] == self._child:
                    code = os.waitstatus_to_exitcode(exited[1])
                    self._exit_code = code if code >= 0 else 128 - code
                    self._is_killed = code < 0
        except ChildProcessError:
            self._has_children = False
        return numbers

    def _is_training(self) -> bool:
        """Return whether a process has yet to answer, or is about to exit after its save."""
        reports = process_reports.read_reports(self._folder)
        if process_reports.has_failure(reports, self._request_id):
            return process_reports.is_awaited(reports, self._request_id)
        return any(report.is_alive and report.state in ("training", "exited") for report in reports)

    def _has_saved(self) -> bool:
        return any(
            report.state == "exited" for report in process_reports.read_reports(self._folder)
        )


def _suspend_shells(trainings: list[int]) -> list[int]:
    """Suspend the shells above these trainings; return them, parents first."""
    shells = shells_to_suspend(process_tree.shells_above(trainings), trainings, signal.SIGTERM)
    process_tree.send_signal(shells, signal.SIGSTOP)
    for shell in shells:
        shell_pipes.enlarge_input_pipes(shell)
    return shells


def _came_from_terminal(number: int) -> bool:
    """Return whether the terminal has sent the signal to the command as well."""
    if number not in (signal.SIGINT, signal.SIGQUIT):
        return False
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return False
