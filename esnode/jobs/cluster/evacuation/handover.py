"""Passes the queued jobs of a drained node to other nodes' queues, even if all nodes are busy.

A queued job stops nothing and needs no free GPU, so the limits on evacuations do not apply.
"""

from collections.abc import Awaitable, Callable
from dataclasses import field

import structlog

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.migration.causes import Cause
from cluster.migration.effects import MigrationStep
from cluster.migration.policy import MigrationCause, MigrationProposal, NodeConditions
from esnode.base.beat import next_snapshot
from esnode.jobs.cluster.evacuation.room import RoomRequests
from esnode.jobs.cluster.queue.cluster_scheduler import OFFERS_MAX, ClusterScheduler
from esnode.jobs.cluster.queue.node_selection import could_run_on, rank
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.migration.replicas import original_of
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.placement.own_report import queue_age_key
from esnode.model.job_states import Phase

log = structlog.get_logger("esnode.jobs")

_POLL_SECONDS = 1.0
_RETRY_SECONDS = 15.0
"""Delay after no node has taken a job. It grows by a second for each such job."""


@dataclass(slots=True, kw_only=True, eq=False)
class QueueHandover:
    """While this node is drained, `run` sends its queued jobs away, oldest first."""

    scheduler: ClusterScheduler
    rooms: RoomRequests
    condition: Callable[[], NodeConditions]
    audit: Callable[[MigrationProposal, Job, str], Awaitable[object]]
    """Records that a job migrates to the named node."""
    _retry_at: dict[JobId, float] = field(default_factory=dict)

    async def run(self) -> None:
        """Hand jobs over until cancelled."""
        work = self.scheduler.work
        await work.started.wait()
        while True:
            now = self.scheduler.clock()
            self._retry_at = {job: at for job, at in self._retry_at.items() if at > now}
            if self.scheduler.why_closed():
                for job in sorted(work.job_table.held(Phase.QUEUED), key=queue_age_key):
                    await self._try(job.id)
            await next_snapshot(_POLL_SECONDS)

    async def _try(self, job_id: JobId) -> None:
        if job_id in self._retry_at or (job := self._movable(job_id)) is None:
            return
        try:
            if await self._hand_over(job):
                return
        except (JobRefused, ValueError) as refused:
            log.debug("job_not_sent", job=job_id, detail=str(refused))
        self._retry_at[job_id] = self.scheduler.clock() + _RETRY_SECONDS + len(self._retry_at)

    def _movable(self, job_id: JobId) -> Job | None:
        """Return a job's present record if the job is still queued and may leave."""
        outbound = self.scheduler.outbound
        job_table = self.scheduler.work.job_table
        job = job_table.get(job_id)
        if job is None or job.phase is not Phase.QUEUED or original_of(job, job_table):
            return None
        return None if outbound.refusal_reason(job) or outbound.why_paused(job_id) else job

    async def _hand_over(self, job: Job) -> bool:
        """Offer a job to the best nodes that could run it; return False to try again later."""
        scheduler = self.scheduler
        request = scheduler.curves.request_of(job)
        machines = await scheduler.all_capacities(job)
        able = [machine for machine in machines if could_run_on(request, machine)]
        offer_count = 0
        for option in rank(request, None, able, scheduler.unix_clock()):
            node = NodeId(bytes.fromhex(option.node))
            if await scheduler.why_refused(job, node):
                continue
            if not await self.rooms.ask_to_queue(job, option.node):
                continue
            conditions = self.condition()
            if not conditions.drain_reason or conditions.why_unable or not self._movable(job.id):
                return True
            evidence = conditions.drain_reason
            proposal = MigrationProposal(job=job.id, cause=MigrationCause.DRAIN, evidence=evidence)
            move = await scheduler.outbound.begin(
                job, node, cause=Cause.DRAIN.word, reason=f"{Cause.DRAIN.word}: {evidence}"
            )
            await self.audit(proposal, job, option.name)
            await move.decided.wait()
            if move.departure.outcome is MigrationStep.RELEASED:
                return True
            offer_count += 1
            if offer_count == OFFERS_MAX:
                break
        return False
