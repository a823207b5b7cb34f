"""Preemption by the rules: leave is asked before anybody has to go, and how it went is kept.

Its own file because it is where one job takes another's place, and nothing but the rules may allow
it. A plan is one order: all of its jobs go, or none. It must not know how a plan is made, nor how a
job is stopped.
"""

from collections.abc import Callable, Sequence

import trio

from esnode.control.executor import Acting
from esnode.control.guardrails.types import PREEMPTION, Do, Evidence, Proposal, Result, Ticket
from esnode.workloads.decisions import Leave, RoomMaking
from esnode.workloads.ids import JobId
from esnode.workloads.job import Job, Phase
from esnode.workloads.preemption import shown
from esnode.workloads.process_checks import why_untouchable
from esnode.workloads.state import Book

RULE = "make-room"
LOOK_SECONDS = 1.0
STOP_SECONDS = 120.0
"""Beyond a job's own times to drain, save and stop."""
START_SECONDS = 30.0
"""For the one that waited to be started, once there is room."""


class Yielding:
    """Who makes room on this node, by the rules of its actuators."""

    def __init__(
        self, acting: Acting, *, interval_seconds: float, unix_clock: Callable[[], float]
    ) -> None:
        self._acting = acting
        self._interval_seconds = interval_seconds
        self._unix_clock = unix_clock
        self._tickets: dict[str, Ticket] = {}

    async def ask(
        self, room: RoomMaking, book: Book, pids_of: Callable[[JobId], Sequence[int]]
    ) -> Leave:
        """Whether this may be done now."""
        for one in room.makings:
            job = book.get(one.job)
            if job is None:
                return Leave(why_not=f"job {one.job} is gone")
            found = pids_of(one.job)
            why = await trio.to_thread.run_sync(why_untouchable, found, job.owner.uid)
            if why:
                return Leave(why_not=f"{shown(job)} is left alone: {why}")
        verdict = await self._acting.judge(self.proposal(room, book))
        if isinstance(verdict, Do):
            self._tickets[verdict.ticket.id] = verdict.ticket
            return Leave(ticket=verdict.ticket.id)
        why_not = self._acting.rules_line(PREEMPTION.name)
        return Leave(why_not=why_not or verdict.line)

    def proposal(self, room: RoomMaking, book: Book) -> Proposal:
        """The order as the rules and the audit have it."""
        waiter = book.get(room.for_job)
        owners = sorted({one.owner: None for one in room.makings if one.gpus})
        gpus = [gpu for one in room.makings for gpu in one.gpus]
        promises = [one for one in room.makings if one.promised_by_unix_seconds]
        promise = ""
        if promises:
            left = max(one.promised_by_unix_seconds for one in promises) - self._unix_clock()
            promise = f"; queued again, to be on within {left / 3600:.1f} h"
        lines = "; ".join(one.line for one in room.makings)
        named = (book.get(job) for job in (room.for_job, *(one.job for one in room.makings)))
        names = [job.name for job in named if job is not None]
        return Proposal(
            feature=PREEMPTION.name,
            rule=RULE,
            target=f"job {room.for_job}",
            action=f"have {room.victims_shown} make room ({room.level})",
            evidence=self._evidence(room, waiter),
            expects=f"frees {len(gpus)} GPUs for {shown(waiter, room.for_job)}{promise}; {lines}",
            about=(*(one.job for one in room.makings), *gpus, *names),
            gpu_owners=tuple(owners),
        )

    def _evidence(self, room: RoomMaking, waiter: Job | None) -> tuple[Evidence, ...]:
        assert waiter is not None
        assert waiter.spec is not None

        def said(what: str, value: float, unit: str = "") -> Evidence:
            return Evidence(
                what=what,
                value=value,
                unit=unit,
                age_seconds=0.0,
                interval_seconds=LOOK_SECONDS,
                source="journal of jobs",
            )

        since = waiter.requeued_unix_seconds or waiter.waits_since_unix_seconds
        facts = [
            said(f"priority of {waiter.name}", waiter.spec.priority),
            said(f"{waiter.name} waits for", round(self._unix_clock() - since), "s"),
        ]
        for one in room.makings:
            facts.append(said(f"priority of {one.job[-8:]}", one.priority))
            facts.append(said(f"work of {one.job[-8:]} lost", round(one.lost_gpu_seconds), "GPU s"))
        age = room.reading_age_seconds
        read = Evidence(
            what="GPUs that are freed",
            value=None if age is None else float(sum(len(one.gpus) for one in room.makings)),
            age_seconds=age or 0.0,
            interval_seconds=self._interval_seconds,
            source="readings of the GPUs",
        )
        return (*facts, read)

    async def follow(self, ticket: str, room: RoomMaking, book: Book) -> None:
        """Wait until they have gone and the one that waited is on, or for long enough."""
        before = {one.job: book.get(one.job) for one in room.makings}
        with trio.move_on_after(max(map(_patience_seconds, before.values()))):
            await _until(lambda: all(_is_gone(book, job) for job in before.values()))
        are_gone = all(_is_gone(book, job) for job in before.values())
        began = trio.current_time()
        with trio.move_on_after(START_SECONDS if are_gone else 0.0):
            await _until(lambda: not _is_waiting(book.get(room.for_job)))
        waiter = book.get(room.for_job)
        is_on = not _is_waiting(waiter)
        phases = [f"{shown(book.get(one), one)} is {_phase(book.get(one))}" for one in before]
        name = shown(waiter, room.for_job)
        after = trio.current_time() - began
        await self._acting.done(
            self._tickets.pop(ticket),
            Result.DONE if are_gone else Result.UNKNOWN,
            read_back=", ".join(phases),
            effect=f"{name} has its place, {after:.0f} s later" if is_on else f"{name} still waits",
            has_effect=is_on if are_gone else None,
        )


async def _until(is_so: Callable[[], bool]) -> None:
    while True:
        if is_so():
            return
        await trio.sleep(LOOK_SECONDS)


def _patience_seconds(job: Job | None) -> float:
    spec = None if job is None else job.spec
    if spec is None:
        return STOP_SECONDS
    own = spec.drain_timeout_seconds + spec.checkpoint_timeout_seconds + spec.stop_grace_seconds
    return own + STOP_SECONDS


def _is_gone(book: Book, before: Job | None) -> bool:
    """Whether the run that was to go has gone; a later run of the same job is another."""
    if before is None:
        return True
    now = book.get(before.id)
    return now is None or not now.is_live or now.attempt != before.attempt


def _is_waiting(job: Job | None) -> bool:
    return job is not None and job.phase is Phase.QUEUED


def _phase(job: Job | None) -> str:
    return "forgotten" if job is None else str(job.phase)
