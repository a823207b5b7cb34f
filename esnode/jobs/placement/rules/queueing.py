"""Queue order, reservations and backfill.

Effective priority rises by one per `AGEING_SECONDS` of waiting, up to `AGED_PRIORITY_MAX`, and ties
are FIFO. Only the top two priorities can therefore starve a job. A job that has already preempted
others goes first. An agent also gives each job its `position` in the cluster's order, which
overrides priority and age.

The first blocked job, and others blocked for `RESERVING_SECONDS`, each reserve free resources on
the node where the fewest GPUs are missing. Reservations are rebuilt on every pass, so they absorb
freed resources. A later job may use reserved resources only if it is expected to finish before they
are needed; jobs of unknown duration never do.

Source: EASY backfilling (D. Lifka, The ANL/IBM SP scheduling system, 1995), with extra reservations
as in conservative backfilling.
"""

from collections.abc import Iterable, Sequence

from esnode.jobs.placement.rules.machine import NodeCapacity
from esnode.jobs.placement.rules.request import PRIORITY_MAX, ResourceRequest

AGEING_SECONDS = 600.0
"""Wait per priority level. Full ageing takes 70 minutes, longer than most short jobs run."""
AGED_PRIORITY_MAX = PRIORITY_MAX - 2
"""Ageing never reaches the top two priorities, which are for urgent jobs."""
RESERVING_SECONDS = 900.0
"""Wait after which a blocked job behind the queue head also reserves capacity."""
RESERVATIONS_MAX = 4
"""Limit on concurrent reservations, since each keeps GPUs idle."""


def effective_priority(need: ResourceRequest, now: float) -> int:
    """Return priority with ageing; a victim past its target restart time is fully aged."""
    if need.priority > AGED_PRIORITY_MAX:
        return need.priority
    if need.promised_at_seconds is not None and now >= need.promised_at_seconds:
        return AGED_PRIORITY_MAX
    levels = int(max(0.0, now - need.waiting_since_seconds) // AGEING_SECONDS)
    return min(need.priority + levels, AGED_PRIORITY_MAX)


def order(needs: Iterable[ResourceRequest], now: float) -> list[ResourceRequest]:
    """Sort requests into queue order."""
    return sorted(
        needs,
        key=lambda request: (
            not request.room_node,
            request.position,
            -effective_priority(request, now),
            request.waiting_since_seconds,
            request.job,
        ),
    )


def may_reserve(need: ResourceRequest, already: int, now: float) -> bool:
    """Return whether a blocked job may reserve capacity after `already` other jobs did."""
    if need.may_reserve is not None:
        return need.may_reserve
    if already == 0:
        return True
    waited = now - need.waiting_since_seconds
    return already < RESERVATIONS_MAX and waited >= RESERVING_SECONDS


def ready_at_seconds(machine: NodeCapacity, gpus: Sequence[str], missing_count: int) -> float:
    """Return when `missing_count` more of these GPUs will be free; infinity if unknown."""
    ends = {
        uuid: float("inf") if job.ends_at_seconds is None else job.ends_at_seconds
        for job in machine.running
        for uuid in job.gpus
    }
    held = sorted(ends[uuid] for uuid in gpus if uuid in ends)
    return held[missing_count - 1] if 0 < missing_count <= len(held) else float("inf")


def may_backfill(need: ResourceRequest, ready_at: float, now: float) -> bool:
    """Return whether a job is expected to finish before the reservation is needed."""
    if need.runs_for_seconds is None or ready_at == float("inf"):
        return False
    return now + need.runs_for_seconds <= ready_at
