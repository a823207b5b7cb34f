"""Waits for the command of `esnode instrument`, and turns a stop signal into a checkpoint.

A scheduler stops a job with SIGTERM or SIGUSR1. The training hook inside the command's Python
processes can save first, if it gets a *request*: a file in the supervisor's folder. Each training
process writes its state to a *report* in the same folder. Two marker files tell those processes
what to do with a signal that they got directly: ignore it (`SAVING_FILE`), or let it have its usual
effect (`PASSING_FILE`). After the hook's save, or if the hook cannot save, `command_stop` stops the
command's processes.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import time
from typing import TYPE_CHECKING, NamedTuple

from . import bash_startup, process_reports, process_tree, shell_suspension
from .command_stop import CommandStop, has_script_for_warning
from .formats import EXIT_CODE
from .messages import describe, log
from .process_environments import EnvironmentReader
from .process_roles import ProcessRoles
from .request_file import write_request
from .signal_shield import PASSING_FILE, RUNNING_ON_FILE, SAVING_FILE, SPARED_FILE
from .stop_sequence import POLL_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

REQUEST_FILE = "request.json"
_LATE_SIGNAL_SECONDS = 1.0
"""A scheduler's signal may end the command just before it reaches this process."""
_REPEAT_SECONDS = 1.0
"""A warning this soon after another is its copy, as from `timeout` or `uv`."""
_LAST_EXITS_SECONDS = 5.0
"""For killed processes to disappear, and for log filters to pass on their last lines."""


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
        self._signalled_at = 0.0
        self._stop: CommandStop | None = None
        self._is_stop_over = False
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
        """Wait until the command has ended, and after a stop also its other processes."""
        self._child = child
        while self._exit_code is None:
            self._step(None if self._stop_signal is None else POLL_SECONDS)
        self._step_until(lambda: not self._expects_signal(), _LATE_SIGNAL_SECONDS)
        if self._stop is not None and not self._stop.is_after_save:
            self._correct_exit_code(self._stop)
        self._end_leftovers()
        return Ending(self._exit_code, self._is_killed, self._stop_signal, self._has_saved())

    def _expects_signal(self) -> bool:
        """Return whether the scheduler's signal may have ended the command, and be on its way."""
        has_stop_code = self._is_killed and (self._exit_code or 0) - 128 in self._stop_signals
        return self._is_training() or (has_stop_code and self._stop_signal is None)

    def _correct_exit_code(self, stop: CommandStop) -> None:
        """Count the command as ended by the signal, unless it has chosen its exit code itself."""
        # Neither the relay's code nor an `exit 0` in the EXIT trap is the program's choice.
        has_no_trap = bash_startup.read_note(self._folder, self._child) == bash_startup.EXITS
        is_own_kill = stop.sequence.has_killed_launcher and self._exit_code == 128 + signal.SIGKILL
        if has_no_trap or is_own_kill or (stop.hides_stop and self._exit_code != EXIT_CODE):
            self._exit_code, self._is_killed = 128 + stop.sequence.number, True

    def _end_leftovers(self) -> None:
        """After a stop, wait for the processes that outlive the command, and kill the last ones."""
        while self._has_children and self._stop is not None and not self._is_stop_over:
            # A program that has handled the signal and exited has also finished its save.
            has_finished = self._stop.is_command_saver and not self._is_killed
            if has_finished or not self._stop.sequence.is_saving:
                self._stop.limit_leftovers()
            self._step(POLL_SECONDS)
        if self._stop is not None:
            self._step_until(lambda: not self._has_children, _LAST_EXITS_SECONDS)
            process_tree.send_signal(process_tree.descendants(), signal.SIGKILL)

    def _step(self, timeout_seconds: float | None) -> None:
        """Handle the next signals, and continue the stop."""
        for number in self._next_signals(timeout_seconds):
            if number not in self._stop_signals:
                self._pass_on(number)
            elif not self._is_repeated(number):
                self._on_stop_signal(number)
        if self._stop_signal is None:
            return
        is_after_save = self._stop is not None and self._stop.is_after_save
        # A training that starts after the signal also finds the request, and saves.
        if not is_after_save and self._has_saved() and not self._is_training():
            self._stop_after_save()
        elif self._stop is not None and not is_after_save and self._is_spared(self._stop):
            self._stop.withdraw()
            self._stop = None
        if self._stop is not None:
            self._is_stop_over = self._stop.poll()
            if self._is_stop_over:
                self._signal_command(signal.SIGKILL)  # this system may lack /proc

    def _step_until(self, condition: Callable[[], bool], seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while not condition() and time.monotonic() < deadline:
            self._step(POLL_SECONDS)

    def _is_repeated(self, number: int) -> bool:
        """Return whether a stop signal adds nothing. Many programs give up a save at a second one.

        A program may save at each warning and run on, so a later warning counts again.
        """
        if self._stop is not None and self._stop.sequence.number == signal.SIGTERM:
            return True
        is_recent = time.monotonic() - self._signalled_at < _REPEAT_SECONDS
        return number == self._stop_signal and is_recent

    def _on_stop_signal(self, number: int) -> None:
        """Have the hook save if it can, and then stop the command's processes."""
        self._stop_signal = number
        self._signalled_at = time.monotonic()
        shells, awaits_stop = self._prepare_save(number)
        reason = ""
        if self._request_save(awaits_stop=awaits_stop):
            log(f"{signal.Signals(number).name} received; saving at the next step")
            while self._is_training():
                for other in set(self._next_signals(POLL_SECONDS)) - set(self._stop_signals):
                    self._pass_on(other)
        elif number == signal.SIGUSR1 and self._exit_code is None:
            reason = self._why_to_run_on()
        if self._has_saved():
            self._stop_after_save()
            return
        if reason:
            log(f"SIGUSR1 received, but {reason}; it may run until its time limit")
        is_left_to_script = number == signal.SIGUSR1 and has_script_for_warning()
        self._mark(RUNNING_ON_FILE, is_set=bool(reason) or is_left_to_script)
        self._mark(SAVING_FILE, is_set=False)
        # A Python that has the scheduler's signal too still awaits the decision, and takes the two
        # signals for one.
        stop = self._begin_stop(process_tree.descendants(), number, is_after_save=False)
        self._mark(PASSING_FILE, is_set=True)
        released = [pid for pid in reversed(shells) if pid not in stop.sequence.suspended]
        process_tree.send_signal(released, signal.SIGCONT)

    def _stop_after_save(self) -> None:
        if self._stop is not None and self._stop.is_after_save:
            return
        # Listed first, so that the commands of a shielded script's EXIT trap are not among them.
        processes = process_tree.descendants()
        self._mark(RUNNING_ON_FILE, is_set=False)
        self._mark(SAVING_FILE, is_set=False)
        self._mark(PASSING_FILE, is_set=True)
        self._begin_stop(processes, signal.SIGTERM, is_after_save=True)

    def _begin_stop(
        self, processes: process_tree.ProcessSet, number: int, *, is_after_save: bool
    ) -> CommandStop:
        stop = CommandStop(
            self._folder, self._child, number, self._signalled_at, is_after_save=is_after_save
        )
        stop.begin(processes, earlier=self._stop)
        self._stop = stop
        if not processes:  # this system may lack /proc
            self._signal_command(number)
        return stop

    def _is_spared(self, stop: CommandStop) -> bool:
        """Return whether a warning has reached only programs that run on without a handler."""
        marks = [self._folder / SPARED_FILE.format(pid=pid) for pid in stop.sequence.savers]
        is_warning = stop.sequence.number == signal.SIGUSR1
        return is_warning and bool(marks) and all(mark.exists() for mark in marks)

    def _prepare_save(self, number: int) -> tuple[list[int], bool]:
        """Return the processes that this has suspended, and whether the trainings are to wait.

        The trainings wait for their stop signal, unless an EXIT trap needs their exit code.
        """
        reports = process_reports.read_reports(self._folder)
        names = [one.path.stem for one in reports if one.is_alive and one.state == "training"]
        if not (trainings := {int(name) for name in names if name.isdecimal()}):
            return [], True
        processes = process_tree.descendants()
        roles = ProcessRoles(processes, EnvironmentReader())
        shells = shell_suspension.shells_for_request(
            roles, trainings, signal.SIGTERM, can_wait=True
        )
        exposed = shell_suspension.exposed_launchers(roles, self._child, trainings, number)
        suspended = {
            pid: ticks
            for pid, ticks in processes.items()
            if pid in (shells or ()) or pid in exposed
        }
        if suspended or shells is not None:
            shell_suspension.make_room_for_output(roles, suspended)
        shell_suspension.suspend(suspended, process_tree.send_signal)
        return list(suspended), shells is None

    def _request_save(self, *, awaits_stop: bool) -> bool:
        """Write the request, and return whether a process is training and will answer it.

        A process that starts training later finds the request, and exits too.
        """
        request = self._folder / REQUEST_FILE
        self._request_id = os.urandom(8).hex()
        try:
            write_request(
                request, request_id=self._request_id, then_exit=True, awaits_stop=awaits_stop
            )
            if not self._is_training():
                return False
            (self._folder / SAVING_FILE).touch()
        except OSError as error:
            log(f"cannot request a checkpoint: {describe(error)}")
            return False
        return True

    def _mark(self, name: str, *, is_set: bool) -> None:
        with contextlib.suppress(OSError):
            if is_set:
                (self._folder / name).touch()
            else:
                (self._folder / name).unlink(missing_ok=True)

    def _pass_on(self, number: int) -> None:
        if number != signal.SIGCHLD and not _came_from_terminal(number):
            self._signal_command(number)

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


def _came_from_terminal(number: int) -> bool:
    """Return whether the terminal has sent the signal to the command as well."""
    if number not in (signal.SIGINT, signal.SIGQUIT):
        return False
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return False
