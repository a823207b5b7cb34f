"""What a node's own job services ask of the cluster's services, which are built after them."""

from collections.abc import Mapping, Sequence
from typing import Protocol

from cluster.migration.queue_rules import QueueRules
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.placement.rules.patience import NodeSpeed
from esnode.jobs.placement.rules.queue_report import Group
from esnode.model.coded_reasons import Wait


class ClusterSide(Protocol):
    """The agent's implementation is `esnode.jobs.cluster.side.InCluster`."""

    # The queue's order

    def queue_rules(self) -> QueueRules:
        """Return the order and the users' limits that operators have set."""

    def starts_jobs(self) -> bool:
        """Whether this node starts jobs."""

    def excluded_gpus(self) -> Mapping[str, str]:
        """Return the GPUs that accept no new jobs, with the reason."""

    def is_informed(self) -> bool:
        """False while the peers' first queue reports are on their way."""

    async def wait_until_informed(self) -> None:
        """Return once the peers' queues are known, or after a short timeout."""

    async def fetch_peer_groups(self) -> Sequence[Group]:
        """Ask the peers for their waiting jobs."""

    def note_queue_change(self) -> None:
        """Handle a change of this node's queue report or plan."""

    def note_freed_capacity(self) -> None:
        """Handle a job that has freed its resources without a job event."""

    # A waiting job

    def why_held_back(self) -> Mapping[JobId, Wait]:
        """Return the jobs that must not start here now, such as migrating jobs, with the reason."""

    def wait_reason(self, job: Job, local_reason: str) -> str:
        """Say why no node starts a queued job, given this node's reason; empty if unknown."""

    def may_leave(self, job: Job) -> bool:
        """Whether a queued job can be sent to another node."""

    def has_able_node(self, job_id: JobId) -> bool | None:
        """Whether any node could run a queued job if it were idle; None if no search has asked."""

    def speed_elsewhere(self, job_id: JobId) -> NodeSpeed:
        """Return the best known speed on another node, for a job with patience."""

    # Migration and backups

    def is_migrating(self, job_id: JobId) -> bool:
        """Whether the job's spec is on its way to another node."""

    async def restore_checkpoint(self, job: Job) -> None:
        """Restore a migrated checkpoint before the job starts. Raises `AdapterFailed`."""

    def backup_of(self, job: Job) -> tuple[str, str]:
        """Return the peer that holds the job's spec, or else why no peer does."""

    async def wait_for_backup(self, job: Job) -> bool:
        """Wait briefly for a peer to store the spec. False if a recovery could use an older one."""

    async def confirm_stop(self, job: Job) -> bool:
        """Wait briefly for a peer to store that the job is stopped, and return whether one has."""

    async def results_elsewhere(self, jobs: Sequence[Job]) -> list[str] | None:
        """Return the known results of jobs that have left this node; None while one may go on."""

    # The checks of a submission

    async def peers_job_with_checkpoint(self, spec: JobSpec, owner: Owner) -> str:
        """Ask the peers for a job of this user that needs the same checkpoint directory."""

    async def first_unknown_job(self, job_ids: Sequence[str]) -> str:
        """Ask all nodes for these jobs, and return one that none has; empty if all exist."""


# ruff: noqa: D102  # the protocol describes each method
class Standalone:
    """The answers for job services that run without the cluster's."""

    def queue_rules(self) -> QueueRules:
        return QueueRules()

    def starts_jobs(self) -> bool:
        return True

    def excluded_gpus(self) -> Mapping[str, str]:
        return {}

    def is_informed(self) -> bool:
        return True

    async def wait_until_informed(self) -> None:
        pass

    async def fetch_peer_groups(self) -> Sequence[Group]:
        return ()

    def note_queue_change(self) -> None:
        pass

    def note_freed_capacity(self) -> None:
        pass

    def why_held_back(self) -> Mapping[JobId, Wait]:
        return {}

    def wait_reason(self, job: Job, local_reason: str) -> str:
        return ""

    def may_leave(self, job: Job) -> bool:
        return False

    def has_able_node(self, job_id: JobId) -> bool | None:
        return None

    def speed_elsewhere(self, job_id: JobId) -> NodeSpeed:
        return NodeSpeed()

    def is_migrating(self, job_id: JobId) -> bool:
        return False

    async def restore_checkpoint(self, job: Job) -> None:
        pass

    def backup_of(self, job: Job) -> tuple[str, str]:
        return "", ""

    async def wait_for_backup(self, job: Job) -> bool:
        return True

    async def confirm_stop(self, job: Job) -> bool:
        return True  # without peers, no backup could start the job again

    async def peers_job_with_checkpoint(self, spec: JobSpec, owner: Owner) -> str:
        return ""

    async def results_elsewhere(self, jobs: Sequence[Job]) -> list[str] | None:
        return []

    async def first_unknown_job(self, job_ids: Sequence[str]) -> str:
        return job_ids[0]  # nothing would follow a predecessor for a job that waits
