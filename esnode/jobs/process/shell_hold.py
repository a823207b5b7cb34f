"""Finds the processes that are held while a job saves a checkpoint for a stop.

After its save, a training with the hook waits for its stop signal. Any other program exits, so the
shells and launchers above it are suspended; see `shell_suspension`. A *saver* is a process that is
asked to save.
"""

import os
import signal
import time
from collections.abc import Collection, Iterator, Sequence

import msgspec

from esnode.base.clock import monotonic_seconds
from esnode.jobs.hook.esnode_hook import shell_suspension
from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.hook.esnode_hook.process_roles import ProcessRoles
from esnode.jobs.hook.esnode_hook.process_tree import stat_fields
from esnode.jobs.process.processes import PROC
from esnode.jobs.process.signal_handlers import JobProcess, flatten

# Indexes into /proc/PID/stat after the name. Source: proc_pid_stat(5), fields 3, 22 and 52.
_STATE = 0
_START_TICKS = 19
_WAIT_STATUS = 49
_SUSPEND_SECONDS = 2.0
_POLL_SECONDS = 0.005


class ShellHold(msgspec.Struct, frozen=True, kw_only=True):
    """The suspended part of a job. A process is given by its pid and start time."""

    shells: tuple[tuple[int, int], ...]
    """Parents come first, so that no shell sees its child as suspended."""
    ancestors: tuple[tuple[int, int], ...]
    """All processes above the savers, children first. `su` suspends itself with its shell."""
    awaits_stop: bool = False
    """The hook's trainings wait for their stop signal after the save."""
    launchers: tuple[tuple[int, int], ...] = ()
    """Those of `shells` that are other programs, and wait only for a limited time."""

    def joined(self, other: ShellHold) -> ShellHold:
        """Return a hold that covers the processes of both."""
        return ShellHold(
            shells=tuple(dict.fromkeys((*self.shells, *other.shells))),
            ancestors=tuple(dict.fromkeys((*other.ancestors, *self.ancestors))),
            awaits_stop=other.awaits_stop,
            launchers=tuple(dict.fromkeys((*self.launchers, *other.launchers))),
        )


def plan_hold(
    tree: Sequence[JobProcess],
    saver_pids: Collection[int],
    stop_signal: signal.Signals,
    *,
    can_await_stop: bool = False,
) -> ShellHold | None:
    """Return the hold for these savers; None if nothing is held.

    Only processes above the savers are suspended. Others may feed a saver, filter its log, or do
    its save.
    """
    ancestors = {process.pid: process.start_ticks for process in _ancestors(tree, saver_pids)}
    roles = ProcessRoles([*ancestors, *saver_pids], EnvironmentReader())
    shells = shell_suspension.shells_for_request(
        roles, saver_pids, stop_signal, can_wait=can_await_stop
    )
    if shells is None:
        return ShellHold(shells=(), ancestors=(), awaits_stop=True)
    if not shells:
        return None
    return ShellHold(
        shells=tuple((pid, ancestors[pid]) for pid in shells),
        ancestors=tuple(reversed(ancestors.items())),
        launchers=tuple(
            (pid, ancestors[pid]) for pid in shells if not roles.runs_next_command(pid)
        ),
    )


def running_launcher_note(
    tree: Sequence[JobProcess], saver_pids: Collection[int], hold: ShellHold | None, number: int
) -> str:
    """Return a line for the job's log if the hold leaves a launcher running above these savers."""
    roles = ProcessRoles([process.pid for process in flatten(tree)], EnvironmentReader())
    suspended = {pid for pid, _ in hold.shells} if hold else set()
    return shell_suspension.running_launcher_note(roles, saver_pids, suspended, number)


def _ancestors(tree: Sequence[JobProcess], saver_pids: Collection[int]) -> Iterator[JobProcess]:
    for process in tree:
        has_saver_below = any(below.pid in saver_pids for below in flatten(process.children))
        if has_saver_below and process.pid not in saver_pids:
            yield process
            yield from _ancestors(process.children, saver_pids)


def make_room_for_output(
    tree: Sequence[JobProcess], hold: ShellHold | None, stop_signal: signal.Signals
) -> None:
    """Enlarge the pipes that the job's shells and launchers read.

    That includes those without a hold: the supervisor suspends them if the job saves on its stop
    signal.
    """
    roles = ProcessRoles([process.pid for process in flatten(tree)], EnvironmentReader())
    launchers = {above for saver in roles.savers(stop_signal) for above in roles.above(saver)}
    launchers.update(pid for pid, _ in (hold.launchers if hold else ()))
    shell_suspension.make_room_for_output(roles, launchers)


def wait_until_suspended(hold: ShellHold) -> None:
    """Wait briefly until SIGSTOP has reached the shells.

    The signal takes effect only when a shell next runs. If its saver has exited by then, the shell
    first collects the exit code, which `have_crashed` needs.
    """
    deadline = monotonic_seconds() + _SUSPEND_SECONDS
    for pid, ticks in hold.shells:
        while monotonic_seconds() < deadline:
            fields = _stat_fields(pid, ticks)
            if fields is None or fields[_STATE] in (b"T", b"t", b"Z"):
                break
            time.sleep(_POLL_SECONDS)


def have_crashed(savers: Sequence[tuple[int, int]]) -> bool | None:
    """Return whether one of these exited savers has crashed; None if that is unknown.

    A suspended shell cannot pass its child's exit code on. But the child stays a zombie, whose exit
    code the kernel shows.
    """
    codes = [_zombie_exit_code(pid, ticks) for pid, ticks in savers]
    if any(code is not None and is_crash(code) for code in codes):
        return True
    return None if None in codes else False


def is_crash(exit_code: int) -> bool:
    """Return whether a saver has failed. A negative code is the signal that has ended it."""
    return exit_code in (1, -signal.SIGKILL, -signal.SIGSEGV, -signal.SIGABRT, -signal.SIGBUS)


def _zombie_exit_code(pid: int, ticks: int) -> int | None:
    fields = _stat_fields(pid, ticks)
    if fields is None or fields[_STATE] != b"Z":
        return None
    try:
        return os.waitstatus_to_exitcode(int(fields[_WAIT_STATUS]))
    except IndexError, ValueError:
        return None


def _stat_fields(pid: int, ticks: int) -> list[bytes] | None:
    """Return the fields of /proc/PID/stat after the name; None if the process is gone."""
    fields = stat_fields(pid, str(PROC))
    return fields if len(fields) > _START_TICKS and int(fields[_START_TICKS]) == ticks else None
