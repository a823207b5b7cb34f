"""The migration back end for esnode's own jobs, and the loop that requests their evacuation.

Every cause except an operator's drain needs a permit from the guardrails.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

import structlog
import trio

from cluster._compat import FieldAlias
from cluster.base.ids import NodeId
from cluster.rack.migration.causes import Cause
from cluster.rack.migration.effects import MigrationStep
from cluster.rack.migration.policy import (
    HOUR_SECONDS,
    BlockedMigration,
    EvictionRequest,
    MigrationCandidate,
    MigrationProposal,
    NodeConditions,
    propose,
    why_not_worth,
)
from esnode.migration.cluster_scheduler import ClusterScheduler
from esnode.migration.evictions import Authorize, BackendLoad, EvictionRefused, Evictions, Outcome
from esnode.migration.node_selection import NodeOption
from esnode.migration.outbound import BY, OutboundMigration
from esnode.migration.outbound_manager import OutboundManager
from esnode.migration.replicas import original_of
from esnode.migration.speeds import speed_of, speed_there
from esnode.runtime.state_file import StateFile
from esnode.runtime.timer import sleep_aligned
from esnode.workloads.decisions import JobActionPermit
from esnode.workloads.dependencies import JobRefused
from esnode.workloads.ids import JobId
from esnode.workloads.job import Job, Phase
from esnode.workloads.manager import WorkloadManager

log = structlog.get_logger("esnode.jobs")

POLL_SECONDS = 2.0
RETRY_SECONDS = 15.0
"""Retry delay after finding no destination."""
_SEARCHES_PER_RETRY = 4
"""With more waiting jobs than this, the delay grows, which bounds the requests to peers."""
AUTOMATIC_CAUSES = tuple(c.word for c in (Cause.FAULT, Cause.HEAT, Cause.SHORTAGE, Cause.POLICY))
"""Causes of automatic migrations, which are rate limited per hour."""
MOVE_SECONDS = 30.0
"""Assumed migration duration until one has been measured."""


class EvacuationGuardrails(Protocol):
    """Authorizes evacuations and audits their outcome."""

    async def ask(self, wish: MigrationProposal, job: Job, to: str) -> JobActionPermit:
        """Request a permit to migrate the job to the named node."""
        ...

    async def follow(
        self, leave: JobActionPermit, trip: OutboundMigration | None, why_not: str
    ) -> None:
        """Wait for the outcome and record it; `trip` is None if the migration never started."""
        ...


@dataclass(slots=True, kw_only=True, eq=False)
class Evacuator:
    """Evaluates node conditions and starts evacuations."""

    work: WorkloadManager
    mover: OutboundManager
    seeker: ClusterScheduler
    condition: Callable[[], NodeConditions]
    rules: EvacuationGuardrails
    clock: Callable[[], float]
    unix_clock: Callable[[], float]
    held: tuple[BlockedMigration, ...] = ()
    """Blocked evacuations, with reasons."""
    history_file: StateFile[list[float]] | None = None
    """Keeps the start times of the last hour's automatic migrations across restarts."""
    evictions: Evictions = field(init=False)
    """Shared with the scheduler integration and policies."""
    _restored_unix_seconds: list[float] = field(default_factory=list, init=False)
    _nursery: trio.Nursery | None = field(default=None, init=False)
    outbound = FieldAlias[OutboundManager]("mover")

    def __post_init__(self) -> None:
        self.evictions = Evictions(
            self.condition, lambda: self.outbound.peers.has_others(), self.clock, self.unix_clock
        )
        self.evictions.backends.append(self)

    async def run(self) -> None:
        """Evacuate jobs as needed until cancelled."""
        await self.work.started.wait()
        async with trio.open_nursery() as self._nursery:
            if self.history_file:
                stored = await self.history_file.load()
                self._restored_unix_seconds = [min(at, self.unix_clock()) for at in stored]
                self._nursery.start_soon(self._persist_history, self.history_file)
            while True:
                jobs = [self._describe(job) for job in self._jobs()]
                proposals = propose(self.condition(), jobs) if jobs else []
                refused = await self.evictions.request_all(self, proposals)
                self.held = tuple(request.as_blocked(reason) for request, reason in refused)
                await sleep_aligned(POLL_SECONDS)

    async def _persist_history(self, file: StateFile[list[float]]) -> None:
        logged_error = ""
        while True:
            if file.error and file.error != logged_error:
                log.warning("migration_history_unusable", detail=file.error)
            logged_error, since = file.error, self.unix_clock() - HOUR_SECONDS
            await file.save([at for at in self._moved_unix_seconds() if at > since])
            await sleep_aligned(POLL_SECONDS)

    def load(self) -> BackendLoad:
        """Count the jobs and migrations."""
        return BackendLoad(
            len(self._jobs()), self.outbound.leaving_count, self._moved_unix_seconds()
        )

    def _moved_unix_seconds(self) -> list[float]:
        return self._restored_unix_seconds + [
            move.began_unix_seconds
            for move in (*self.outbound.past, *self.outbound.migrations.values())
            if move.cause in AUTOMATIC_CAUSES
            and not move.departure.may_be_given_up
            and move.departure.outcome in (None, MigrationStep.RELEASED)
        ]

    def candidate(self, proposal: EvictionRequest) -> MigrationCandidate:
        """Describe the job, with any reason that it cannot move."""
        job = self.work.job_table.get(JobId(proposal.job))
        if job is None or job.spec is None:
            return MigrationCandidate(job=proposal.job, why_fixed="the job has left this node")
        return self._describe(job)

    def retry_seconds(self) -> float:
        """Return the delay after a failed `start`."""
        return RETRY_SECONDS * max(1.0, len(self.held) / _SEARCHES_PER_RETRY)

    async def start(self, proposal: EvictionRequest, authorize: Authorize | None) -> Outcome:
        """Start a migration to the best peer, or raise `EvictionRefused`."""
        job, cause = self.work.job_table.get(JobId(proposal.job)), proposal.cause
        assert job is not None
        assert self._nursery is not None
        destination, permit = await self._destination(job, cause), JobActionPermit()
        if authorize:
            await authorize()
        elif (
            permit := await self.rules.ask(proposal.as_proposal(), job, destination.name)
        ).refusal:
            raise EvictionRefused(permit.refusal)
        try:
            move = await self.outbound.begin(
                job,
                NodeId(bytes.fromhex(destination.node)),
                cause=cause.word,
                reason=f"{cause.word}: {proposal.evidence}",
                by=f"policy {proposal.evidence}" if cause is Cause.POLICY else BY,
            )
        except (JobRefused, ValueError) as refused:
            await self.rules.follow(permit, None, str(refused))
            raise EvictionRefused(str(refused)) from None
        self._nursery.start_soon(self.rules.follow, permit, move, "")
        await move.reserved.wait()
        if move.departure.is_over and move.departure.outcome is not MigrationStep.RELEASED:
            raise EvictionRefused(move.departure.reason)
        return partial(_outcome, move, f"job {job.name} migrated to {destination.name}")

    async def _destination(self, job: Job, cause: Cause) -> NodeOption:
        options = [option for option in await self.seeker.rank_nodes(job) if not option.is_own]
        best = next((option for option in options if option.score is not None), None)
        if best is None:
            reasons = "; ".join(f"{option.name}: {option.reason}" for option in options[:3])
            raise EvictionRefused(f"no other node can run the job{reasons and ': '}{reasons}")
        if cause is Cause.SHORTAGE:
            if job.gpus and all(map(self.work.deps.is_own_limit_binding, job.gpus)):
                raise EvictionRefused("the job runs at its own power limit, so no node is faster")
            since = self.condition().short_since_seconds
            if reason := why_not_worth(
                speed_here=speed_of(job, self.work.snapshot, self.seeker.curves.curve_of(job)),
                speed_there=speed_there(best),
                job=self._describe(job),
                short_seconds=0.0 if since is None else self.clock() - since,
            ):
                raise EvictionRefused(reason)
        return best

    def _jobs(self) -> list[Job]:
        return [
            job
            for job in self.work.job_table.held(Phase.QUEUED, Phase.RUNNING, Phase.STOPPING)
            if job.spec is not None and original_of(job, self.work.job_table) is None
        ]

    def _describe(self, job: Job) -> MigrationCandidate:
        assert job.spec is not None
        now, unix_now = self.clock(), self.unix_clock()
        lost = 0.0
        if job.is_live and job.spec.checkpoint != "app" and job.started_unix_seconds:
            lost = max(0.0, unix_now - job.started_unix_seconds)
        return MigrationCandidate(
            job=job.id,
            gpus=job.gpus,
            priority=job.spec.priority,
            is_running=job.is_live,
            why_fixed=self.outbound.refusal_reason(job) or self.outbound.why_paused(job.id),
            moved_at_seconds=tuple(now - (unix_now - at) for at in job.moved_unix_seconds),
            move_seconds=self._move_seconds(),
            work_seconds_lost=lost,
        )

    def _move_seconds(self) -> float:
        """Estimate migration duration, including the stop, from recent migrations."""
        took = [
            sum(migration.step_seconds.values())
            for migration in self.outbound.past
            if migration.departure.outcome == "released"
            and migration.down_since_unix_seconds is not None
        ]
        return max(MOVE_SECONDS / 3, sum(took[-5:]) / len(took[-5:])) if took else MOVE_SECONDS


async def _outcome(move: OutboundMigration, success: str) -> tuple[bool, str]:
    await move.decided.wait()
    has_moved = move.departure.outcome is MigrationStep.RELEASED
    return has_moved, success if has_moved else move.departure.reason
