"""Stops a job's processes so that a save can finish, and no script takes the stop for a success.

The supervisor of an esnode job and `esnode instrument` both use this sequence. It decides from the
process tree and the signal masks; see `stop_order`. The caller kills what remains in the end.
"""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING

from . import shell_suspension
from .process_roles import ProcessRoles, is_log_filter, is_saved_training
from .process_tree import start_ticks

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from .process_environments import EnvironmentReader
    from .process_tree import ProcessSet
    from .stop_order import StopOrder

POLL_SECONDS = 0.05


class StopSequence:
    """One stop. Call `begin`, and then `poll` every `POLL_SECONDS` while `is_pending`."""

    def __init__(
        self,
        number: int,
        order_of: Callable[[ProcessSet], StopOrder],
        send: Callable[[ProcessSet, int], None],
        environments: EnvironmentReader,
        *,
        has_terminal: bool = False,
    ) -> None:
        self.number = number
        self._order_of = order_of
        self._send = send
        self._environments = environments
        self._has_terminal = has_terminal
        self._awaited: dict[int, set[int]] = {}
        self._helpers: set[int] = set()
        self._active: set[int] = set()
        """The processes that have neither exited nor become a saved training."""
        self.processes: ProcessSet = {}
        """The processes at the start, parents first. Later ones are part of a clean-up."""
        self.savers: set[int] = set()
        self.suspended: set[int] = set()
        self._launchers: set[int] = set()
        """The suspended processes that are no shells."""
        self._needs_kill: set[int] = set()
        """The processes that must get SIGKILL. One that is exiting may no longer show why."""
        self.has_killed_launcher = False
        """A launcher got SIGKILL in place of the signal, so a wrapper may pass on that code."""
        self.launcher_note = ""
        """A line for the job's log, if a launcher keeps running while its program saves."""

    @property
    def is_pending(self) -> bool:
        """Whether a process may still need a signal."""
        return bool(self._awaited or self._active)

    @property
    def is_saving(self) -> bool:
        """Whether a saver still ran at the last poll."""
        return not self.savers.isdisjoint(self._active)

    @property
    def deferred(self) -> set[int]:
        """The processes that have not had the signal yet."""
        return set(self._awaited)

    def begin(self, processes: ProcessSet) -> None:
        """Signal those of the processes, given parents first, that need not wait for others."""
        self.processes |= processes
        self._active |= {pid for pid in processes if not is_saved_training(pid)}
        self._signal_in_order(processes)

    def poll(self) -> None:
        """Signal the processes whose turn has come."""
        exited = {pid for pid in self._active if start_ticks(pid) != self.processes[pid]}
        # The hook may finish a save after its program has handled or ignored the signal.
        saved = set(filter(is_saved_training, self._active - exited))
        self._active -= exited | saved
        due = {pid for pid, awaited in self._awaited.items() if awaited.isdisjoint(self._active)}
        self._release(due | saved)

    def release_helpers(self) -> None:
        """Signal the processes below the savers now, in case a saver only waits for them."""
        self._release(self._helpers & self.deferred)

    def continue_launchers(self) -> None:
        """Let the suspended launchers run again, in case a saver only waits for them."""
        self._send(self._among(self._launchers & self.deferred, is_reversed=True), signal.SIGCONT)

    def withdraw(self) -> None:
        """Let the job run on without further signals."""
        self._send(self._among(self.suspended, is_reversed=True), signal.SIGCONT)

    def _release(self, pids: set[int]) -> None:
        for pid in pids:
            self._awaited.pop(pid, None)
        self._signal_in_order(self._among(pids))  # there may be further savers among them

    def _signal_in_order(self, processes: ProcessSet) -> None:
        if not processes:
            return
        # Once its program has exited, a launcher with the shield would look like a saver itself.
        order = self._order_of(self._among(processes.keys() - self._launchers))
        self._awaited |= order.awaited
        self._helpers = (self._helpers - processes.keys()) | order.helpers
        self.savers |= order.savers
        roles = ProcessRoles(processes, self._environments)
        self._needs_kill |= {
            pid for pid in processes if roles.signal_to_stop(pid, self.number) == signal.SIGKILL
        }
        wrappers = shell_suspension.suspendable(roles, order.wrappers, order.savers, self.number)
        suspended = self._among(wrappers)
        self.suspended |= suspended.keys()
        self._launchers |= {pid for pid in suspended if not roles.runs_next_command(pid)}
        shell_suspension.suspend(suspended, self._send)
        self.launcher_note = self.launcher_note or shell_suspension.running_launcher_note(
            roles, roles.savers(self.number), self.suspended, self.number
        )
        self._signal(self._among(processes.keys() - order.awaited.keys()), roles)

    def _signal(self, processes: ProcessSet, roles: ProcessRoles) -> None:
        for pid, ticks in processes.items():
            number = roles.signal_to_stop(pid, self.number)
            if pid in self._needs_kill:
                number = signal.SIGKILL
            # The shield acts only in the main thread, so other threads would start their next run.
            if roles.has_only_shield(pid, self.number) and (
                pid in self._launchers or roles.leads_to_saved_training(pid)
            ):
                number = signal.SIGKILL
                self.has_killed_launcher = True
            # In `train | tee log`, stopping tee would kill the trainer with SIGPIPE while it saves.
            if number and not is_log_filter(pid):
                self._send({pid: ticks}, number)
        if self._has_terminal:  # an interactive shell ignores SIGTERM, but not a logout
            self._send(self._among(filter(roles.is_interactive_shell, processes)), signal.SIGHUP)
        # Children come first, so that no shell sees its child as suspended.
        self._send(self._among(processes, is_reversed=True), signal.SIGCONT)

    def _among(self, pids: Iterable[int], *, is_reversed: bool = False) -> ProcessSet:
        wanted = set(pids)
        found = [(pid, ticks) for pid, ticks in self.processes.items() if pid in wanted]
        return dict(reversed(found) if is_reversed else found)
