"""Decides which of a job's processes get a stop signal at once, and what each of the others awaits.

A *saver* is a program that handles the signal, and so may write a checkpoint. Savers get the signal
first. The scripts and launchers above a saver, and the processes below it, get the signal once the
saver has exited. A training that the hook has saved gets the signal right after its parents.
"""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping

    from .process_roles import ProcessRoles


class StopOrder(NamedTuple):
    """The order of one stop."""

    savers: set[int]
    """The savers that get the signal at once."""
    awaited: dict[int, set[int]]
    """Each process that gets the signal later, with the processes that must exit before."""
    wrappers: set[int]
    """The deferred processes that await their own descendants."""
    helpers: set[int]
    """The deferred processes that await an ancestor, apart from its workers."""


def order_in_job(roles: ProcessRoles, number: int) -> StopOrder:
    """Order the stop of an esnode job, whose wrappers need not pass the signal on.

    So a program that handles the signal gets it at once even below another such program. A copy
    of that program does not, because it would usually save an earlier state over the new one.
    """
    handlers = set(roles.savers(number))
    savers = {
        pid for pid in handlers if handlers.isdisjoint(roles.above(pid)) or not roles.is_copy(pid)
    }
    owners = {}
    for pid in roles.pids:
        owner = next((above for above in roles.above(pid) if above in savers), None)
        if owner is not None and savers.isdisjoint([pid, *roles.below(pid)]):
            owners[pid] = owner
    return _order(roles, number, handlers, owners)


def order_under_scheduler(
    roles: ProcessRoles, number: int, left_to_trap: Mapping[int, int]
) -> StopOrder:
    """Order a stop under Slurm or Kubernetes, where a wrapper with a handler passes the signal on.

    So only the topmost handlers get the signal, and no process gets it twice. Every other process
    awaits them, because a save may need it, and because a warning may spare the program.
    `left_to_trap` has the commands that a script's own trap deals with, each with that script.
    """
    handlers = set(roles.savers(number))
    if number != signal.SIGTERM:  # a Go program, such as a monitor, would survive the warning
        handlers = {pid for pid in handlers if not roles.catches_everything(pid)} or handlers
    owners = {}
    for pid in roles.pids:
        for above in reversed([pid, *roles.above(pid)]):
            if above in left_to_trap or (above in handlers and above != pid):
                owners[pid] = left_to_trap.get(above, above)
                break
    order = _order(roles, number, handlers, owners)
    for pid in roles.pids:
        is_needed_now = pid in order.savers or pid in left_to_trap.values()
        if order.savers and not (is_needed_now or roles.leads_to_saved_training(pid)):
            order.awaited.setdefault(pid, order.savers)
    return order


def _order(
    roles: ProcessRoles, number: int, handlers: set[int], owners: dict[int, int]
) -> StopOrder:
    """`owners` has the processes that await an ancestor, each with that ancestor."""
    owners = {pid: owner for pid, owner in owners.items() if not roles.leads_to_saved_training(pid)}
    order = StopOrder(savers=handlers - owners.keys(), awaited={}, wrappers=set(), helpers=set())
    traps = {pid for pid in roles.pids if roles.is_trapping_shell(pid, number)}
    for pid in set(roles.pids) - order.savers:
        if roles.serves_files(pid):
            awaited = handlers | traps
        elif pid in owners:
            awaited = {owners[pid]}
            if not roles.is_worker(pid):
                order.helpers.add(pid)
        else:
            below = {other for other in roles.below(pid) if owners.get(other) != pid}
            awaited = _awaited_by_wrapper(roles, pid, below & handlers, below & traps, traps)
            if awaited:
                order.wrappers.add(pid)
        if awaited:
            order.awaited[pid] = awaited
    return order


def _awaited_by_wrapper(
    roles: ProcessRoles, pid: int, handlers_below: set[int], traps_below: set[int], traps: set[int]
) -> set[int]:
    # A wrapper that is not suspended would see the saved training end while it awaits a helper.
    must_not_wait = roles.leads_to_saved_training(pid) and not roles.runs_next_command(pid)
    awaited = set() if must_not_wait else handlers_below
    # A launcher would relay the signal to a trap's commands, and so would a logout.
    if pid not in traps and (roles.is_launcher(pid) or roles.is_shell(pid)):
        return awaited | traps_below
    return awaited
