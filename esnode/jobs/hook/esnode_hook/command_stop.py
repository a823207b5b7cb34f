"""Stops the processes of `esnode instrument`'s command, and kills those that take too long.

The *scheduler* is Slurm, Kubernetes or whatever else has signalled `esnode instrument`. It kills
the whole job after its own grace period. A save and a script's EXIT trap may use all of that time.
"""

from __future__ import annotations

import os
import signal
import time
from typing import TYPE_CHECKING

from . import bash_startup, bash_traps, messages, process_tree, shell_suspension
from .process_environments import EnvironmentReader
from .process_roles import ProcessRoles, is_log_filter
from .stop_order import order_in_job, order_under_scheduler
from .stop_sequence import StopSequence

if TYPE_CHECKING:
    from pathlib import Path

    from .process_tree import ProcessSet
    from .stop_order import StopOrder

LEFTOVERS_SECONDS = 10.0
LAUNCHER_WAIT_SECONDS = 300.0
"""Half of a job's default `checkpoint.timeout`, because the scheduler's grace period is unknown."""
_SIGNAL_DELAY_SECONDS = 0.1
"""A scheduler that signals every process may set off a trap this long before the launcher wakes."""


class CommandStop:
    """The stop for one signal, which arrived at `signalled_at` on the monotonic clock.

    `folder` is the launcher's, and `command` is the command's pid.
    """

    def __init__(
        self, folder: Path, command: int, number: int, signalled_at: float, *, is_after_save: bool
    ) -> None:
        self._folder = folder
        self._command = command
        self._signalled_at = signalled_at
        self._environments = EnvironmentReader()
        self._kill_at: float | None = None
        self._continue_launchers_at: float | None = time.monotonic() + LAUNCHER_WAIT_SECONDS
        self.is_after_save = is_after_save
        """The hook has saved, so no process has anything left to save."""
        self.is_command_saver = False
        self.hides_stop = False
        """The command's exit code says nothing, because only its descendants had the signal."""
        self.sequence = StopSequence(
            number, self._order_of, process_tree.send_signal, self._environments
        )

    def begin(self, processes: ProcessSet, earlier: CommandStop | None) -> None:
        """Send the signal to these processes, or take over from the stop for an earlier signal."""
        roles = ProcessRoles(processes, self._environments)
        number = self.sequence.number
        # A trap that is running keeps its commands. A script that is exiting needs no more signals.
        in_trap = set() if earlier is None else earlier._processes_of_traps(roles)
        bash_startup.set_stop_signal(self._folder, number)
        self.sequence.begin({pid: ticks for pid, ticks in processes.items() if pid not in in_trap})
        shell_suspension.make_room_for_output(roles, self.sequence.suspended)
        if note := self.sequence.launcher_note:
            messages.log(note)
        self.is_command_saver = self._command in self.sequence.savers
        is_deferred = self._command in self.sequence.deferred
        self.hides_stop = is_deferred and not roles.passes_exit_code_on(self._command, number)
        if self.is_after_save:
            self.limit_leftovers()

    def withdraw(self) -> None:
        """Let the programs run on after a warning. A script's own trap still gets that warning."""
        roles = ProcessRoles(self.sequence.processes, self._environments)
        number = self.sequence.number
        scripts = (pid for pid in self.sequence.deferred if _decides_for_itself(roles, pid, number))
        process_tree.send_signal({pid: self.sequence.processes[pid] for pid in scripts}, number)
        self.sequence.withdraw()

    def limit_leftovers(self) -> None:
        """Start the time after which `poll` kills the remaining processes."""
        if self._kill_at is None:
            self._kill_at = time.monotonic() + LEFTOVERS_SECONDS

    def poll(self) -> bool:
        """Send the signals that are due. Return whether the stop has nothing more to wait for."""
        deferred = self.sequence.deferred
        self.sequence.poll()
        if self._continue_launchers_at and time.monotonic() >= self._continue_launchers_at:
            self._continue_launchers_at = None
            self.sequence.continue_launchers()
        if self._kill_at is None:
            return False
        if any(map(bash_traps.has_trap, deferred - self.sequence.deferred)):
            self._kill_at = time.monotonic() + LEFTOVERS_SECONDS  # this trap starts only now
        return time.monotonic() >= self._kill_at and self._kill_leftovers()

    def _kill_leftovers(self) -> bool:
        """Kill every process that no trap needs. Return whether no trap runs or is due."""
        processes = process_tree.descendants()
        roles = ProcessRoles(processes, self._environments)
        needed = set(filter(bash_traps.has_trap, self.sequence.deferred & processes.keys()))
        for shell in self._exiting_shells(roles):
            needed.add(shell)
            needed |= set(roles.below(shell)) - self.sequence.processes.keys()
        for pid in list(needed):
            needed.update(roles.above(pid))
        # A log filter exits after its writers, once it has passed on their last lines.
        spared = needed | {pid for pid in processes if is_log_filter(pid)}
        if needed:
            spared.update(filter(roles.serves_files, processes))
        process_tree.send_signal([pid for pid in processes if pid not in spared], signal.SIGKILL)
        return not needed

    def _exiting_shells(self, roles: ProcessRoles) -> list[int]:
        return [pid for pid in roles.pids if bash_startup.is_exiting(self._folder, pid)]

    def _processes_of_traps(self, roles: ProcessRoles) -> set[int]:
        """Return the scripts that this stop has made exit, and the commands of their traps."""
        exiting = self._exiting_shells(roles)
        signalled = self.sequence.processes.keys() - self.sequence.deferred
        shells = filter(roles.is_shell, signalled)
        commands = {pid for shell in shells for pid in roles.below(shell)}
        return {
            pid
            for pid in commands.difference(self.sequence.processes).union(exiting)
            if not roles.leads_to_saved_training(pid)
        }

    def _order_of(self, processes: ProcessSet) -> StopOrder:
        number = self.sequence.number
        if self.is_after_save:
            return order_in_job(ProcessRoles(processes, self._environments), number)
        roles = ProcessRoles(processes, self._environments, adopter=self._command)
        signal_age_seconds = time.monotonic() - self._signalled_at + _SIGNAL_DELAY_SECONDS
        left_to_trap = {
            child: shell
            for shell in roles.pids
            if _decides_for_itself(roles, shell, number)
            for child in roles.children(shell)
            if process_tree.parent_of(child) != shell  # a daemon
            or process_tree.age_seconds(processes[child]) < signal_age_seconds  # the trap's own
            or self._is_in_background(roles, child)
            or _is_spared_warning(roles, shell, child, number)
        }
        return order_under_scheduler(roles, number, left_to_trap)

    def _is_in_background(self, roles: ProcessRoles, pid: int) -> bool:
        """A script starts a background command with SIGQUIT ignored, and without an input."""
        if roles.is_shell(pid):  # bash always ignores SIGQUIT
            children = roles.children(pid)
            return bool(children) and all(self._is_in_background(roles, one) for one in children)
        # `torchrun` sets a handler instead. In case of doubt, its ranks get SIGTERM but no warning.
        if roles.catches(pid, signal.SIGQUIT) and self.sequence.number != signal.SIGTERM:
            return os.path.realpath(f"/proc/{pid}/fd/0") == os.devnull
        return roles.ignores(pid, signal.SIGQUIT)


def has_script_for_warning() -> bool:
    """Return whether the command is a script that traps or ignores SIGUSR1."""
    roles = ProcessRoles(process_tree.descendants(), EnvironmentReader())
    return any(_decides_for_itself(roles, pid, signal.SIGUSR1) for pid in roles.pids)


def _decides_for_itself(roles: ProcessRoles, pid: int, number: int) -> bool:
    """Return whether this is the outermost script, and has its own trap for the signal.

    The trap may send its background commands another signal, which they handle. A foreground
    command needs the signal from here, because the trap runs only after that command.
    """
    if not roles.is_shell(pid) or any(map(roles.is_shell, roles.above(pid))):
        return False
    if number != signal.SIGTERM and roles.ignores(pid, number):
        return True
    if not roles.is_trapping_shell(pid, number):
        return False
    trapped = bash_traps.trapped_signals(pid)
    return trapped is None or number in trapped


def _is_spared_warning(roles: ProcessRoles, shell: int, command: int, number: int) -> bool:
    """A script that survives a warning would take a command that the warning ends for finished."""
    if number == signal.SIGTERM:
        return False
    programs = [command, *roles.below(command)]
    return roles.ignores(shell, number) or set(roles.savers(number)).isdisjoint(programs)
