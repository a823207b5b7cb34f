"""Finds the processes of a job that handle a signal, from the masks in /proc/PID/status.

An unhandled checkpoint signal kills the process, so it is only sent to processes found here.
"""

import contextlib
import os
import signal
from collections.abc import Iterator, Sequence

from cluster.base.structs import dataclass
from esnode.jobs.hook.esnode_hook.bash_traps import trapped_signals
from esnode.jobs.hook.esnode_hook.process_environments import EnvironmentReader
from esnode.jobs.hook.esnode_hook.process_roles import ProcessRoles
from esnode.jobs.process.processes import PROC, start_ticks
from esnode.jobs.supervisor.processes import all_pids

_NEVER_HANDLED_ON_PURPOSE = getattr(signal, "SIGVTALRM", 0)  # absent on Windows
"""A process that catches this signal presumably catches every signal, whatever its purpose."""
_ABOVE_ROOT = -1
"""A stand-in for the root's parent pid."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobProcess:
    """One process of a job, with its descendants."""

    pid: int
    inner_pid: int
    """The pid in the process's own PID namespace."""
    start_ticks: int
    handled: frozenset[int]
    children: tuple[JobProcess, ...]


def process_tree(supervisor_pid: int) -> tuple[JobProcess, ...]:
    """Return the supervisor's children: the main process and any orphans it has adopted."""
    return tuple(child for root in subtree(supervisor_pid) for child in root.children)


def subtree(root_pid: int) -> tuple[JobProcess, ...]:
    """Return a process with its descendants; nothing if it has exited."""
    by_parent: dict[int, list[tuple[int, dict[str, str]]]] = {}
    for pid in _candidates(root_pid):
        with contextlib.suppress(OSError, KeyError):  # the process has exited
            lines = (PROC / str(pid) / "status").read_text(errors="replace").split("\n")
            status = dict(line.split(":", 1) for line in lines if ":" in line)
            parent = _ABOVE_ROOT if pid == root_pid else int(status["PPid"])
            by_parent.setdefault(parent, []).append((pid, status))

    def children(parent: int) -> tuple[JobProcess, ...]:
        return tuple(
            JobProcess(
                pid=pid,
                inner_pid=int(status.get("NSpid", str(pid)).split()[-1]),
                start_ticks=ticks,
                handled=_handled(pid, status),
                children=children(pid),
            )
            for pid, status in by_parent.pop(parent, ())
            if (ticks := start_ticks(pid)) is not None
        )

    return children(_ABOVE_ROOT)


def _candidates(root_pid: int) -> list[int]:
    """Return the pids of a process and its descendants, without reading any other process.

    The kernel's list of children can omit one while a sibling exits, so each list is read twice.
    Killing a job does not rely on these lists. Source: proc_tid_children(5).
    """
    if not (PROC / "thread-self" / "children").exists():  # a kernel without CONFIG_PROC_CHILDREN
        return sorted(all_pids())
    found = {root_pid}
    unread = [root_pid]
    while unread:
        pid = unread.pop()
        children = _child_pids(pid)
        if children:
            children |= _child_pids(pid)
        children -= found
        found |= children
        unread += children
    return sorted(found)


def _child_pids(pid: int) -> set[int]:
    """Each thread has its own list of the children that it has started."""
    children: set[int] = set()
    with contextlib.suppress(OSError):  # the process has exited
        for thread in os.listdir(f"{PROC}/{pid}/task"):
            with contextlib.suppress(OSError), open(f"{PROC}/{pid}/task/{thread}/children") as file:
                children.update(map(int, file.read().split()))
    return children


def flatten(tree: Sequence[JobProcess]) -> Iterator[JobProcess]:
    """Yield every process of a tree."""
    for process in tree:
        yield process
        yield from flatten(process.children)


def recipients(tree: Sequence[JobProcess], number: int) -> list[JobProcess]:
    """Return the topmost process of each branch that handles the signal.

    This skips launchers, which would relay the signal to a process without a handler, and forked
    helpers that merely inherited one. A process that catches every signal (bash with an EXIT trap,
    a Go program) may not mean to handle this one, so a descendant with a handler takes precedence.
    """
    roles = ProcessRoles((process.pid for process in flatten(tree)), EnvironmentReader())
    return _topmost_handlers(tree, number, roles)


def _topmost_handlers(
    tree: Sequence[JobProcess], number: int, roles: ProcessRoles
) -> list[JobProcess]:
    processes: list[JobProcess] = []
    for process in tree:
        children = [child for child in process.children if not _is_unstarted(child, process, roles)]
        below = _topmost_handlers(children, number, roles)
        defers = bool(below) and _NEVER_HANDLED_ON_PURPOSE in process.handled
        is_recipient = (
            number in process.handled
            and not defers
            and not roles.is_launcher(process.pid)
            and not roles.is_worker(process.pid)
            and not roles.serves_files(process.pid)
        )
        processes += [process] if is_recipient else below
    return processes


def _is_unstarted(child: JobProcess, parent: JobProcess, roles: ProcessRoles) -> bool:
    """Until its exec, a shell's next command still shows the shell's handlers."""
    is_copy = roles.is_shell(child.pid) and roles.is_copy(child.pid)
    return is_copy and child.handled == parent.handled and not child.children


def _handled(pid: int, status: dict[str, str]) -> frozenset[int]:
    with contextlib.suppress(OSError):
        # sigwait(3) unblocks the awaited signals, so the masks do not show them.
        if "sigtimedwait" in (PROC / str(pid) / "wchan").read_text():
            return frozenset(signal.Signals)
    caught = _signals(status["SigCgt"])
    blocked = _signals(status["SigBlk"])
    if _NEVER_HANDLED_ON_PURPOSE in caught and (traps := trapped_signals(pid)) is not None:
        # With no trap for SIGTERM, the EXIT trap may save, and a descendant's handler comes first.
        implied = () if signal.SIGTERM in traps else (signal.SIGTERM, _NEVER_HANDLED_ON_PURPOSE)
        return traps.union(implied)
    # Blocked signals are read with signalfd(2). But libc briefly blocks all of them to fork.
    return caught if _NEVER_HANDLED_ON_PURPOSE in blocked else caught | blocked


def _signals(mask: str) -> frozenset[int]:
    bits = int(mask, 16)
    return frozenset(number for number in range(1, signal.NSIG) if bits >> (number - 1) & 1)
