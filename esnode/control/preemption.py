"""Passes preemption plans through the guardrails and the audit log.

A plan is one action: all of its victims are authorized, or none.
"""

from collections.abc import Callable, Sequence

import trio

from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.types import (
    PREEMPTION,
    ActionResult,
    Evidence,
    Execute,
    Proposal,
    Ticket,
)
from esnode.workloads._model.ids import JobId
from esnode.workloads._model.job import Job, Phase
from esnode.workloads._model.state import JobTable
from esnode.workloads._placement.decisions import JobActionPermit, PreemptionRequest
from esnode.workloads._placement.preemption import shown
from esnode.workloads._process.process_checks import why_job_protected

RULE = "make-room"
POLL_SECONDS = 1.0
STOP_SECONDS = 120.0
"""Extra wait beyond a job's drain, checkpoint and stop timeouts."""
START_SECONDS = 30.0
"""Time allowed for the waiting job to start after the victims stop."""


class PreemptionAuthorizer:
    """Authorizes preemptions and records their results."""

    def __init__(
        self, acting: ActionExecutor, *, interval_seconds: float, unix_clock: Callable[[], float]
    ) -> None:
        self._executor = acting
        self._interval_seconds = interval_seconds
        self._unix_clock = unix_clock
        self._tickets: dict[str, Ticket] = {}

    async def ask(
        self, room: PreemptionRequest, book: JobTable, pids_of: Callable[[JobId], Sequence[int]]
    ) -> JobActionPermit:
        """Request a permit for a preemption plan."""
        for target in room.victims:
            job = book.get(target.job)
            if job is None:
                return JobActionPermit(why_not=f"job {target.job} no longer exists")
            pids = pids_of(target.job)
            reason = await trio.to_thread.run_sync(why_job_protected, job, pids)
            if reason:
                return JobActionPermit(why_not=f"{shown(job)} cannot be preempted: {reason}")
        verdict = await self._executor.authorize(self.proposal(room, book))
        if isinstance(verdict, Execute):
            self._tickets[verdict.ticket.id] = verdict.ticket
            return JobActionPermit(ticket=verdict.ticket.id)
        refusal = self._executor.rules_line(PREEMPTION.name)
        return JobActionPermit(why_not=refusal or verdict.line)

    def proposal(self, room: PreemptionRequest, book: JobTable) -> Proposal:
        """Convert a preemption plan to a guardrail proposal."""
        waiter = book.get(room.for_job)
        owners = sorted({target.owner: None for target in room.victims if target.gpus})
        gpus = [gpu for target in room.victims for gpu in target.gpus]
        promises = [target for target in room.victims if target.promised_by_unix_seconds]
        promise = ""
        if promises:
            left = max(target.promised_by_unix_seconds for target in promises) - self._unix_clock()
            promise = f"; requeued, to restart within {left / 3600:.1f} h"
        lines = "; ".join(target.line for target in room.victims)
        named = (book.get(job) for job in (room.for_job, *(target.job for target in room.victims)))
        names = [job.name for job in named if job is not None]
        return Proposal(
            feature=PREEMPTION.name,
            rule=RULE,
            target=f"job {room.for_job}",
            action=f"preempt {room.victims_shown} ({room.level})",
            evidence=self._evidence(room, waiter),
            expects=f"frees {len(gpus)} GPUs for {shown(waiter, room.for_job)}{promise}; {lines}",
            about=(*(target.job for target in room.victims), *gpus, *names),
            gpu_owners=tuple(owners),
        )

    def _evidence(self, request: PreemptionRequest, waiter: Job | None) -> tuple[Evidence, ...]:
        assert waiter is not None
        assert waiter.spec is not None

        def evidence(what: str, value: float, unit: str = "") -> Evidence:
            return Evidence(
                what=what,
                value=value,
                unit=unit,
                age_seconds=0.0,
                interval_seconds=POLL_SECONDS,
                source="job journal",
            )

        since = waiter.requeued_unix_seconds or waiter.waits_since_unix_seconds
        facts = [
            evidence(f"priority of {waiter.name}", waiter.spec.priority),
            evidence(f"queue time of {waiter.name}", round(self._unix_clock() - since), "s"),
        ]
        for target in request.victims:
            facts.append(evidence(f"priority of {target.job[-8:]}", target.priority))
            facts.append(
                evidence(f"lost work of {target.job[-8:]}", round(target.lost_gpu_seconds), "GPU s")
            )
        age = request.reading_age_seconds
        read = Evidence(
            what="GPUs freed",
            value=None
            if age is None
            else float(sum(len(target.gpus) for target in request.victims)),
            age_seconds=age or 0.0,
            interval_seconds=self._interval_seconds,
            source="GPU telemetry",
        )
        return (*facts, read)

    async def follow(self, ticket: str, room: PreemptionRequest, book: JobTable) -> None:
        """Wait, with timeouts, for the victims to stop and the job to start; record the result."""
        before = {target.job: book.get(target.job) for target in room.victims}
        with trio.move_on_after(max(map(_stop_timeout_seconds, before.values()))):
            await _until(lambda: all(_is_gone(book, job) for job in before.values()))
        are_gone = all(_is_gone(book, job) for job in before.values())
        started_at = trio.current_time()
        with trio.move_on_after(START_SECONDS if are_gone else 0.0):
            await _until(lambda: not _is_waiting(book.get(room.for_job)))
        waiter = book.get(room.for_job)
        is_on = not _is_waiting(waiter)
        phases = [
            f"{shown(book.get(job_id), job_id)} is {_phase(book.get(job_id))}" for job_id in before
        ]
        name = shown(waiter, room.for_job)
        after = trio.current_time() - started_at
        await self._executor.done(
            self._tickets.pop(ticket),
            ActionResult.DONE if are_gone else ActionResult.UNKNOWN,
            read_back=", ".join(phases),
            effect=f"{name} was scheduled {after:.0f} s later"
            if is_on
            else f"{name} is still queued",
            has_effect=is_on if are_gone else None,
        )


async def _until(is_so: Callable[[], bool]) -> None:
    while True:
        if is_so():
            return
        await trio.sleep(POLL_SECONDS)


def _stop_timeout_seconds(job: Job | None) -> float:
    spec = None if job is None else job.spec
    if spec is None:
        return STOP_SECONDS
    own = spec.drain_timeout_seconds + spec.checkpoint_timeout_seconds + spec.stop_grace_seconds
    return own + STOP_SECONDS


def _is_gone(job_table: JobTable, before: Job | None) -> bool:
    """Whether this attempt has ended, even if a later attempt is running."""
    if before is None:
        return True
    now = job_table.get(before.id)
    return now is None or not now.is_live or now.attempt != before.attempt


def _is_waiting(job: Job | None) -> bool:
    return job is not None and job.phase is Phase.QUEUED


def _phase(job: Job | None) -> str:
    return "forgotten" if job is None else str(job.phase)
