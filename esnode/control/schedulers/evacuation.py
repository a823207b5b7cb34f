"""The migration back end for Slurm jobs and pods. Requests their evacuation on each poll.

To *evacuate* a node is to move its jobs elsewhere. A *shortage* means that the node gets less power
than its jobs need. It is the only cause for which the destination must have spare power.
"""

from collections.abc import Iterable
from contextlib import nullcontext
from functools import partial

from cluster.migration.causes import Cause
from cluster.migration.policy import EvictionRequest, MigrationCandidate
from esnode.base.clock import unix_seconds
from esnode.control.guardrails.types import MIGRATION
from esnode.control.schedulers.decisions import Conditions, migration_reason
from esnode.control.schedulers.dependencies import SchedulerDependencies
from esnode.control.schedulers.migrator import CONTROLLERS, Migrator
from esnode.control.schedulers.model import Reason, SchedulerError, SchedulerNode, Step
from esnode.control.schedulers.rack import RackCoordinator
from esnode.jobs.cluster.evacuation.evictions import (
    Authorize,
    BackendLoad,
    EvictionRefused,
    Evictions,
    Outcome,
)
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob, TrackedJob

RETRY_POLLS = 2
"""Polls between attempts for one job: the search for a destination lists all nodes."""


class Evacuator:
    """Moves jobs off a drained, failing, hot or power-starved node.

    Each poll calls `evacuate`, which requests the jobs' eviction from `Evictions`. That class
    applies the node's migration limits and calls back `load`, `candidate` and `start`. `Migrator`
    then carries out each migration.
    """

    def __init__(
        self, deps: SchedulerDependencies, migrator: Migrator, rack: RackCoordinator
    ) -> None:
        self._deps = deps
        self._migrator = migrator
        self._rack = rack
        self.blocked: dict[str, str] = {}
        """Why each job that should leave is still here."""
        self._jobs: dict[str, SchedulerJob] = {}
        self._is_drained = False
        self._evictions = deps.evictions or Evictions(
            deps.monitor.poll, deps.peers.has_others, lambda: deps.executor.now
        )
        self._evictions.backends.append(self)

    @property
    def is_shedding_load(self) -> bool:
        """Whether a job left for lack of power too recently for the effect to be known."""
        since = unix_seconds() - self._deps.config.scheduler_shortage_duration
        return any(
            migration.reason.cause is Cause.SHORTAGE
            and (migration.is_active or migration.began_unix_seconds > since)
            for migration in self._migrator.migrations.values()
        )

    async def evacuate(
        self, jobs: Iterable[TrackedJob], conditions: Conditions, node: SchedulerNode
    ) -> None:
        """Request the migration of each job that should leave, in order, and update `blocked`."""
        entries = list(jobs)
        self._jobs = {entry.job.id: entry.job for entry in entries}
        self._is_drained = node.is_drained
        leaving = {
            (migration.job, migration.attempt)
            for migration in self._migrator.migrations.values()
            if migration.step is not Step.FAILED
        }
        proposals = [
            EvictionRequest(job=entry.job.id, cause=reason.cause, evidence=reason.detail)
            for entry in entries
            if (entry.job.id, entry.job.attempt) not in leaving
            and (reason := migration_reason(entry.job, entry.gpus, conditions))
        ]
        blocked = await self._evictions.request_all(self, proposals)
        self.blocked = {
            request.job: f"not migrated ({request.cause}): {reason}" for request, reason in blocked
        }

    def load(self) -> BackendLoad:
        """Count the jobs and migrations."""
        moved = [
            migration.began_unix_seconds
            for migration in self._migrator.migrations.values()
            if migration.reason.cause in CONTROLLERS and migration.step is Step.DONE
        ]
        return BackendLoad(len(self._jobs), len(self._migrator.active), moved)

    def candidate(self, proposal: EvictionRequest) -> MigrationCandidate:
        """Describe the job. Its earlier migrations are unknown, so `Migrator` has a cooldown."""
        try:
            self._check(proposal)
        except SchedulerError as error:
            return MigrationCandidate(job=proposal.job, why_fixed=str(error))
        return MigrationCandidate(job=proposal.job)

    def _check(self, proposal: EvictionRequest) -> None:
        """Raise `SchedulerError` if the job may not migrate now."""
        if proposal.job not in self._jobs:
            raise SchedulerError(self._deps.blocked() or "the scheduler has not listed the job")
        self._migrator.check(self._jobs[proposal.job], proposal.cause)
        if proposal.cause not in (Cause.SHORTAGE, Cause.POLICY) and not self._is_drained:
            raise SchedulerError("the node is not drained, so another job would take its place")
        if proposal.cause is Cause.SHORTAGE and self.is_shedding_load:
            raise SchedulerError("waiting for the effect of the previous migration")

    def retry_seconds(self) -> float:
        """Return the delay after a failed `start`."""
        return RETRY_POLLS * self._deps.config.scheduler_interval

    async def start(self, proposal: EvictionRequest, authorize: Authorize | None) -> Outcome:
        """Start a migration if another node has room, or raise `EvictionRefused`."""
        deps = self._deps
        job = self._jobs[proposal.job]
        ticket = None
        reason = Reason(proposal.cause, proposal.evidence)
        needs_power = reason.cause is Cause.SHORTAGE
        try:
            async with self._rack.claim() if needs_power else nullcontext():
                among = await self._rack.nodes_with_spare_power() if needs_power else None
                destination = await deps.backend.check_migration(job, among)
                if authorize:
                    await authorize()
                elif reason.cause is not Cause.DRAIN:
                    ticket = await deps.authorize(
                        MIGRATION.name,
                        rule=reason.cause,
                        target=f"job {job.id}",
                        action=f"migrate through {deps.config.scheduler.title()}",
                        evidence=reason.detail,
                    )
                is_steered = needs_power and deps.backend.can_choose_destination
                await self._migrator.start(job, reason, destination if is_steered else "", ticket)
        except SchedulerError as error:
            raise EvictionRefused(str(error)) from None
        return partial(self._outcome, job.id)

    async def _outcome(self, job_id: str) -> tuple[bool, str]:
        migration = await self._migrator.outcome(job_id)
        return migration.step is Step.DONE, f"job {job_id}: {migration.detail}"
