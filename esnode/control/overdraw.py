"""Removes the work of a node that ignores its cap while its rack is over budget.

A node whose hardware does not obey its power limits can overload its rack, and stopping work is
then the only way to lower its draw. Such a node's *gate* is closed, which means that no new work
starts on it. Each stop must first be authorized by the guardrails, which issue a *ticket* for it.

A job is stopped at once, not migrated: the closed gate keeps it from restarting here, so the
cluster scheduler moves it when another node has room.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

import trio

from cluster.migration.causes import Cause
from cluster.migration.policy import EvictionRequest
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.beat import next_snapshot
from esnode.control.conditions import ConditionMonitor
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.types import (
    OVERDRAW,
    ActionResult,
    Evidence,
    Execute,
    Proposal,
    Ticket,
)
from esnode.jobs.cluster.evacuation.evictions import EvictionRefused, Evictions, MigrationBackend
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import StopPurpose
from esnode.jobs.process.process_checks import why_job_protected
from esnode.model.job_states import Phase

_POLL_SECONDS = 2.0
_SETTLE_SECONDS = 10.0
"""Time after a job has left for the rack's draw to show the effect."""
_STOP_MARGIN_SECONDS = 30.0
"""Extra wait beyond a job's drain, checkpoint and stop timeouts."""


@dataclass(slots=True, kw_only=True, eq=False)
class OverdrawController:
    """Removes one job at a time, lowest priority first, until the rack is within its budget."""

    monitor: ConditionMonitor
    """Has the node's present conditions, and its jobs."""
    executor: ActionExecutor
    """Authorizes and audits each action."""
    evictions: Evictions
    scheduler: MigrationBackend | None
    """Moves the jobs of Slurm or Kubernetes; None without such a scheduler."""
    scheduler_jobs: Callable[[], Sequence[str]]
    """Returns the IDs of the Slurm jobs or pods that run here."""

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await next_snapshot(_POLL_SECONDS)
            for cause in self.monitor.conditions:
                if cause.kind != ConditionKind.POWER_CAP_IGNORED:
                    continue
                if await self._stop_own_job(cause) or await self._migrate_scheduler_job(cause):
                    await trio.sleep(_SETTLE_SECONDS)

    async def _stop_own_job(self, cause: Condition) -> bool:
        """Stop the first of this agent's GPU jobs that may be stopped; return whether one was."""
        work = self.monitor.work
        running = [job for job in work.job_table.held(Phase.RUNNING) if job.gpus]
        for job in sorted(running, key=_stop_order):
            assert job.spec is not None
            if await trio.to_thread.run_sync(why_job_protected, job, work.pids_of(job.id)):
                continue
            purpose = StopPurpose.REQUEUE if job.spec.may_run_again else StopPurpose.END
            action = f"{'requeue' if job.spec.may_run_again else 'stop'} job {job.name}"
            owners = (job.owner.user or str(job.owner.uid),)
            if ticket := await self._authorize(cause, job.id, action, owners):
                await self._stop(job, purpose, cause, ticket)
                return True
        return False

    async def _stop(self, job: Job, purpose: StopPurpose, cause: Condition, ticket: Ticket) -> None:
        """Stop a job, wait for its attempt to end, and record the result."""
        work = self.monitor.work
        spec = job.spec
        assert spec is not None
        try:
            await work.stop(job.id, purpose, by=OVERDRAW.name, reason=f"{cause.text} ({ticket.id})")
        except JobRefused as refusal:
            await self.executor.record_result(ticket, ActionResult.FAILED, read_back=str(refusal))
            return
        seconds = spec.drain_timeout_seconds + spec.checkpoint_timeout_seconds
        with trio.move_on_after(seconds + spec.stop_grace_seconds + _STOP_MARGIN_SECONDS) as wait:
            while True:
                current = work.job_table.get(job.id)
                if current is None or not current.is_live or current.attempt != job.attempt:
                    break
                await trio.sleep(0.5)
        if wait.cancelled_caught:
            await self.executor.record_result(
                ticket, ActionResult.UNKNOWN, read_back="still running"
            )
        else:
            await self.executor.record_result(
                ticket, ActionResult.DONE, read_back="the job has stopped"
            )

    async def _migrate_scheduler_job(self, cause: Condition) -> bool:
        """Slurm and Kubernetes keep authority over their jobs, so their migration rules apply."""
        if self.scheduler is not None:
            for job_id in self.scheduler_jobs():
                if await self._migrate(self.scheduler, job_id, cause):
                    return True
        return False

    async def _migrate(self, backend: MigrationBackend, job_id: str, cause: Condition) -> bool:
        ticket = None
        is_done = False
        outcome = "the migration did not start"

        async def authorize() -> None:
            nonlocal ticket
            ticket = await self._authorize(cause, job_id, f"migrate job {job_id}")
            if ticket is None:
                raise EvictionRefused("the guardrails hold the action back")

        request = EvictionRequest(job=job_id, cause=Cause.GATE, evidence=cause.text)
        with suppress(EvictionRefused):
            wait_for_outcome = await self.evictions.request(backend, request, authorize)
            is_done, outcome = await wait_for_outcome()
        if ticket is not None:
            result = ActionResult.DONE if is_done else ActionResult.FAILED
            await self.executor.record_result(ticket, result, read_back=outcome)
        return is_done

    async def _authorize(
        self, cause: Condition, job_id: str, action: str, owners: Sequence[str] = ()
    ) -> Ticket | None:
        evidence = Evidence(
            what="node:",
            value=cause.text,
            age_seconds=0.0,  # the condition is derived from fresh readings only
            interval_seconds=_POLL_SECONDS,
            source="agent",
        )
        verdict = await self.executor.authorize(
            Proposal(
                feature=OVERDRAW.name,
                rule="cap-ignored",
                target=f"job {job_id}",
                action=action,
                evidence=(evidence,),
                about=(job_id,),
                gpu_owners=tuple(owners),
            )
        )
        return verdict.ticket if isinstance(verdict, Execute) else None


def _stop_order(job: Job) -> tuple[int, bool, int]:
    """Sort by lowest priority, then restartable jobs first, then most GPUs."""
    assert job.spec is not None
    return job.spec.priority, not job.spec.may_run_again, -len(job.gpus)
