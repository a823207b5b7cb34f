"""Passes preemption plans through the guardrails and the audit log.

The job scheduler plans to stop lower-priority jobs, the *victims*, to make room for a waiting job.
The *guardrails* rate-limit such automatic actions. If they approve, they issue a *ticket*, which
stays open until `follow` records the result.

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
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.state import JobTable
from esnode.jobs.placement.decisions import JobActionPermit, PreemptionRequest
from esnode.jobs.placement.preemption import shown
from esnode.jobs.process.process_checks import why_job_protected
from esnode.model.job_states import Phase

RULE = "make-room"
POLL_SECONDS = 1.0
STOP_SECONDS = 120.0
"""Extra wait beyond a job's drain, checkpoint and stop timeouts."""
START_SECONDS = 30.0
"""Time allowed for the waiting job to start after the victims stop."""


class PreemptionAuthorizer:
    """Authorizes preemptions and records their results."""

    def __init__(
        self, executor: ActionExecutor, *, interval_seconds: float, unix_clock: Callable[[], float]
    ) -> None:
        self._executor = executor
        self._interval_seconds = interval_seconds
        self._unix_clock = unix_clock
        self._tickets: dict[str, Ticket] = {}

    async def ask(
        self,
        request: PreemptionRequest,
        job_table: JobTable,
        pids_of: Callable[[JobId], Sequence[int]],
    ) -> JobActionPermit:
        """Request a permit for a preemption plan."""
        for victim in request.victims:
            job = job_table.get(victim.job)
            if job is None:
                return JobActionPermit(refusal=f"job {victim.job} no longer exists")
            pids = pids_of(victim.job)
            reason = await trio.to_thread.run_sync(why_job_protected, job, pids)
            if reason:
                return JobActionPermit(refusal=f"{shown(job)} cannot be preempted: {reason}")
        verdict = await self._executor.authorize(self.proposal(request, job_table))
        if isinstance(verdict, Execute):
            self._tickets[verdict.ticket.id] = verdict.ticket
            return JobActionPermit(ticket=verdict.ticket.id)
        refusal = self._executor.why_cannot_act(PREEMPTION.name)
        return JobActionPermit(refusal=refusal or verdict.line)

    def proposal(self, request: PreemptionRequest, job_table: JobTable) -> Proposal:
        """Convert a preemption plan to a guardrail proposal."""
        waiting_job = request.leaving_job or job_table.get(request.for_job)
        owners = sorted({victim.owner for victim in request.victims if victim.gpus})
        gpus = [gpu for victim in request.victims for gpu in victim.gpus]
        # `promised_by_unix_seconds` is the time by which a victim is due to restart.
        requeued_victims = [victim for victim in request.victims if victim.promised_by_unix_seconds]
        restart_text = ""
        if requeued_victims:
            remaining_seconds = (
                max(victim.promised_by_unix_seconds for victim in requeued_victims)
                - self._unix_clock()
            )
            restart_text = f"; requeued, to restart within {remaining_seconds / 3600:.1f} h"
        details = "; ".join(victim.line for victim in request.victims)
        job_ids = (request.for_job, *(victim.job for victim in request.victims))
        names = [job.name for job in map(job_table.get, job_ids) if job is not None]
        return Proposal(
            feature=PREEMPTION.name,
            rule=RULE,
            target=f"job {request.for_job}",
            action=f"preempt {request.victims_shown} ({request.level})",
            evidence=self._evidence(request, waiting_job),
            expects=(
                f"frees {len(gpus)} GPUs for {shown(waiting_job, request.for_job)}"
                f"{restart_text}; {details}"
            ),
            about=(*(victim.job for victim in request.victims), *gpus, *names),
            gpu_owners=tuple(owners),
        )

    def _evidence(
        self, request: PreemptionRequest, waiting_job: Job | None
    ) -> tuple[Evidence, ...]:
        assert waiting_job is not None
        assert waiting_job.spec is not None

        def evidence(what: str, value: float, unit: str = "") -> Evidence:
            return Evidence(
                what=what,
                value=value,
                unit=unit,
                age_seconds=0.0,
                interval_seconds=POLL_SECONDS,
                source="job journal",
            )

        since = waiting_job.requeued_unix_seconds or waiting_job.waits_since_unix_seconds
        items = [
            evidence(f"priority of {waiting_job.name}", waiting_job.spec.priority),
            evidence(f"queue time of {waiting_job.name}", round(self._unix_clock() - since), "s"),
        ]
        for victim in request.victims:
            items.append(evidence(f"priority of {victim.job[-8:]}", victim.priority))
            items.append(
                evidence(f"lost work of {victim.job[-8:]}", round(victim.lost_gpu_seconds), "GPU s")
            )
        age = request.reading_age_seconds
        freed_count = sum(len(victim.gpus) for victim in request.victims)
        gpus_freed = Evidence(
            what="GPUs freed",
            value=None if age is None else float(freed_count),  # unknown blocks the action
            age_seconds=age or 0.0,
            interval_seconds=self._interval_seconds,
            source="GPU telemetry",
        )
        return (*items, gpus_freed)

    async def follow(self, ticket: str, request: PreemptionRequest, job_table: JobTable) -> None:
        """Wait, with timeouts, for the victims to stop and the job to start; record the result."""
        victims = {victim.job: job_table.get(victim.job) for victim in request.victims}
        with trio.move_on_after(max(map(_stop_timeout_seconds, victims.values()))):
            await _wait_until(
                lambda: all(_has_attempt_ended(job_table, job) for job in victims.values())
            )
        have_stopped = all(_has_attempt_ended(job_table, job) for job in victims.values())
        started_at = trio.current_time()
        with trio.move_on_after(START_SECONDS if have_stopped else 0.0):
            await _wait_until(lambda: not _is_waiting(job_table.get(request.for_job)))
        waiting_job = job_table.get(request.for_job) or request.leaving_job
        has_started = not _is_waiting(waiting_job)
        phases = [
            f"{shown(job_table.get(job_id), job_id)} is {_phase(job_table.get(job_id))}"
            for job_id in victims
        ]
        name = shown(waiting_job, request.for_job)
        delay_seconds = trio.current_time() - started_at
        effect = (
            f"{name} was scheduled {delay_seconds:.0f} s later"
            if has_started
            else f"{name} is still queued"
        )
        if request.leaving_job is not None:  # its checkpoint may take any time to arrive
            has_started = have_stopped
            effect = f"the GPUs are reserved for {name}, which is moving to them"
        await self._executor.record_result(
            self._tickets.pop(ticket),
            ActionResult.DONE if have_stopped else ActionResult.UNKNOWN,
            read_back=", ".join(phases),
            effect=effect,
            has_effect=has_started if have_stopped else None,
        )


async def _wait_until(condition: Callable[[], bool]) -> None:
    while True:
        if condition():
            return
        await trio.sleep(POLL_SECONDS)


def _stop_timeout_seconds(job: Job | None) -> float:
    spec = None if job is None else job.spec
    if spec is None:
        return STOP_SECONDS
    job_seconds = (
        spec.drain_timeout_seconds + spec.checkpoint_timeout_seconds + spec.stop_grace_seconds
    )
    return job_seconds + STOP_SECONDS


def _has_attempt_ended(job_table: JobTable, before: Job | None) -> bool:
    """Whether this attempt has ended, even if a later attempt is running."""
    if before is None:
        return True
    current = job_table.get(before.id)
    return current is None or not current.is_live or current.attempt != before.attempt


def _is_waiting(job: Job | None) -> bool:
    return job is not None and job.phase is Phase.QUEUED


def _phase(job: Job | None) -> str:
    return "forgotten" if job is None else str(job.phase)
