"""Answers the node's own job services from the cluster's."""

from collections.abc import Callable, Mapping, Sequence

from cluster.migration.queue_rules import QueueRules
from esnode.jobs.cluster.queue.checkpoint_users import CheckpointUsers
from esnode.jobs.cluster.service import ClusterJobService, why_closed
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.placement.rules.patience import NodeSpeed
from esnode.jobs.placement.rules.queue_report import Group
from esnode.model.coded_reasons import Wait

# ruff: noqa: D102  # the protocol describes each method


class InCluster:
    """The agent's `ClusterSide`."""

    def __init__(
        self,
        service: ClusterJobService,
        checkpoint_users: CheckpointUsers,
        find_excluded_gpus: Callable[[], Mapping[str, str]],
    ) -> None:
        self._service = service
        self._checkpoint_users = checkpoint_users
        self._find_excluded_gpus = find_excluded_gpus

    def queue_rules(self) -> QueueRules:
        return self._service.peers.operator_commands().queue

    def starts_jobs(self) -> bool:
        work = self._service.outbound.work
        return work.gate.is_open and not (work.error or why_closed(self._service.peers))

    def excluded_gpus(self) -> Mapping[str, str]:
        return self._find_excluded_gpus()

    def is_informed(self) -> bool:
        return self._service.exchange.is_informed()

    async def wait_until_informed(self) -> None:
        await self._service.exchange.wait_until_informed()

    async def fetch_peer_groups(self) -> Sequence[Group]:
        return await self._service.exchange.fetch_groups()

    def note_queue_change(self) -> None:
        self._service.exchange.wake()

    def note_freed_capacity(self) -> None:
        self._service.handle_job_event("released")

    def why_held_back(self) -> Mapping[JobId, Wait]:
        return self._service.why_held_back()

    def wait_reason(self, job: Job, local_reason: str) -> str:
        return self._service.scheduler.wait_reason(job, local_reason)

    def may_leave(self, job: Job) -> bool:
        return self._service.is_sending and self._service.scheduler.may_claim_elsewhere(job)

    def has_able_node(self, job_id: JobId) -> bool | None:
        return self._service.scheduler.has_able_node(job_id) if self._service.is_sending else None

    def speed_elsewhere(self, job_id: JobId) -> NodeSpeed:
        return self._service.scheduler.pace_elsewhere(job_id)

    def is_migrating(self, job_id: JobId) -> bool:
        return job_id in self._service.outbound.migrations

    async def restore_checkpoint(self, job: Job) -> None:
        await self._service.receiver.lay_out(job)

    def backup_of(self, job: Job) -> tuple[str, str]:
        return self._service.backups.status(job)

    async def wait_for_backup(self, job: Job) -> bool:
        return await self._service.backups.wait(job)

    async def confirm_stop(self, job: Job) -> bool:
        return await self._service.backups.confirm_stop(job)

    async def peers_job_with_checkpoint(self, spec: JobSpec, owner: Owner) -> str:
        return await self._checkpoint_users.find_on_peers(spec, owner)

    async def first_unknown_job(self, job_ids: Sequence[str]) -> str:
        return await self._service.predecessors.first_unknown(job_ids)

    async def results_elsewhere(self, jobs: Sequence[Job]) -> list[str] | None:
        return await self._service.predecessors.results_elsewhere(jobs)
