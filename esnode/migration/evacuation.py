"""Migrates jobs off a node that is draining, failing, overheating or short of power.

Applies `cluster.rack.migration.policy`. Every cause except an operator's drain needs a permit from
the guardrails.
"""

from collections.abc import Callable
from dataclasses import field
from typing import Protocol

import structlog
import trio

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack.migration.policy import (
    BlockedMigration,
    MigrationCause,
    MigrationProposal,
    NodeConditions,
    decide,
    why_not_worth,
)
from cluster.rack.migration.policy import MigrationCandidate as Candidate
from esnode.migration.cluster_scheduler import ClusterScheduler
from esnode.migration.node_selection import NodeOption
from esnode.migration.outbound import OutboundMigration
from esnode.migration.outbound_manager import OutboundManager
from esnode.migration.replicas import original_of
from esnode.migration.speeds import speed_of, speed_there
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
AUTOMATIC_CAUSES = tuple(
    cause.word for cause in MigrationCause if cause is not MigrationCause.DRAIN
)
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
    _next_at: dict[JobId, float] = field(default_factory=dict)
    _waits: dict[JobId, str] = field(default_factory=dict)

    async def run(self) -> None:
        """Evacuate jobs as needed until cancelled."""
        await self.work.begun.wait()
        async with trio.open_nursery() as nursery:
            while True:
                await self._look(nursery)
                await sleep_aligned(POLL_SECONDS)

    async def _look(self, nursery: trio.Nursery) -> None:
        now, jobs = self.clock(), self._jobs()
        candidates = [self._candidate(job) for job in jobs]
        past = [trip for trip in self.mover.past if trip.cause in AUTOMATIC_CAUSES]
        moves_at = [
            now - (self.unix_clock() - trip.began_unix_seconds)
            for trip in past
            if trip.departure.outcome == "released"
        ]
        outgoing = self.mover.leaving_count
        condition = self.condition()
        proposals, held = decide(condition, candidates, moves_at, outgoing, now)
        by_id = {one.job: one for one in candidates}
        waits: list[BlockedMigration] = []
        for proposal in proposals:
            job = self.work.book.get(JobId(proposal.job))
            if job is None or self._next_at.get(job.id, 0.0) > now:
                line = self._waits.get(JobId(proposal.job), "searching for a destination")
                waits.append(BlockedMigration(job=proposal.job, cause=proposal.cause, reason=line))
                continue
            line = await self._send(nursery, proposal, job, by_id[proposal.job], condition)
            if line:
                self._next_at[job.id] = now + RETRY_SECONDS
                self._waits[job.id] = line
                waits.append(BlockedMigration(job=proposal.job, cause=proposal.cause, reason=line))
        self.held = (*waits, *held)
        self._forget(jobs)

    async def _send(
        self,
        nursery: trio.Nursery,
        proposal: MigrationProposal,
        job: Job,
        candidate: Candidate,
        condition: NodeConditions,
    ) -> str:
        """Start a migration to the best peer; return the failure reason, or an empty string."""
        options = [one for one in await self.seeker.look(job) if not one.is_own]
        fine = [one for one in options if one.score is not None]
        if not fine:
            told = "; ".join(f"{one.name}: {one.reason}" for one in options[:3])
            return f"no other node can run the job{': ' + told if told else ''}"
        if proposal.cause is MigrationCause.SHORT:
            why_not = self._why_not_worth(job, fine[0], candidate, condition)
            if why_not:
                return why_not
        leave = await self.rules.ask(proposal, job, fine[0].name)
        if leave.why_not:
            return leave.why_not
        try:
            trip = await self.mover.begin(
                job,
                NodeId(bytes.fromhex(fine[0].node)),
                cause=proposal.cause.word,
                reason=f"{proposal.cause.word}: {proposal.evidence}",
            )
        except (JobRefused, ValueError) as refused:
            await self.rules.follow(leave, None, str(refused))
            return str(refused)
        nursery.start_soon(self.rules.follow, leave, trip, "")
        await trip.reserved.wait()
        return trip.departure.reason if trip.departure.is_over else ""

    def _why_not_worth(
        self, job: Job, there: NodeOption, candidate: Candidate, condition: NodeConditions
    ) -> str:
        since = condition.short_since_seconds
        return why_not_worth(
            speed_here=speed_of(job, self.work.snapshot, self.seeker.curves.curve_of(job)),
            speed_there=speed_there(there),
            job=candidate,
            short_seconds=0.0 if since is None else self.clock() - since,
        )

    def _jobs(self) -> list[Job]:
        return [
            job
            for job in self.work.book.held(Phase.QUEUED, Phase.RUNNING, Phase.STOPPING)
            if job.spec is not None and original_of(job, self.work.book) is None
        ]

    def _candidate(self, job: Job) -> Candidate:
        assert job.spec is not None
        now, unix_now = self.clock(), self.unix_clock()
        lost = 0.0
        if job.is_live and job.spec.checkpoint != "app" and job.started_unix_seconds:
            lost = max(0.0, unix_now - job.started_unix_seconds)
        return Candidate(
            job=job.id,
            gpus=job.gpus,
            priority=job.spec.priority,
            is_running=job.is_live,
            why_fixed=self.mover.why_not(job) or self.mover.why_paused(job.id),
            moved_at_seconds=tuple(now - (unix_now - at) for at in job.moved_unix_seconds),
            move_seconds=self._move_seconds(),
            work_seconds_lost=lost,
        )

    def _move_seconds(self) -> float:
        """Estimate migration duration, including the stop, from recent migrations."""
        took = [
            sum(trip.step_seconds.values())
            for trip in self.mover.past
            if trip.departure.outcome == "released" and trip.down_since_unix_seconds is not None
        ]
        return max(MOVE_SECONDS / 3, sum(took[-5:]) / len(took[-5:])) if took else MOVE_SECONDS

    def _forget(self, jobs: list[Job]) -> None:
        known = {job.id for job in jobs}
        self._next_at = {job: at for job, at in self._next_at.items() if job in known}
        self._waits = {job: line for job, line in self._waits.items() if job in known}
