"""The agent's single entry point to cluster scheduling and migration.

To *drain* a node is to stop giving it jobs and to migrate its jobs away.
`peers.operator_commands()` returns the state that operators' signed commands have set, including
the drained nodes. An *evacuation* is an automatic migration, caused by a drain, heat, a GPU fault,
a power shortage or a policy.
"""

from collections.abc import Callable, Iterator, Mapping

import trio

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.migration.destination import InboundReservation
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.inputs.names import fold_name
from esnode.federation.peers import PeerAccess, PeerNode
from esnode.jobs.cluster.evacuation.blocked import BlockedJobs
from esnode.jobs.cluster.evacuation.drain_plan import SchedulerPlan
from esnode.jobs.cluster.evacuation.evacuation import Evacuator
from esnode.jobs.cluster.evacuation.handover import QueueHandover
from esnode.jobs.cluster.queries.finding import JobFinder
from esnode.jobs.cluster.queries.free_gpus import FreeGpus
from esnode.jobs.cluster.queries.gpu_listing import GpuLister
from esnode.jobs.cluster.queries.listing import JobLister
from esnode.jobs.cluster.queue.cluster_scheduler import ClusterScheduler
from esnode.jobs.cluster.queue.node_selection import NodeOption
from esnode.jobs.cluster.queue.predecessor_watch import PredecessorWatch
from esnode.jobs.cluster.queue.queue_exchange import QueueExchange
from esnode.jobs.cluster.recovery.backup_sender import BackupSender
from esnode.jobs.cluster.recovery.reclaim import OwnershipMonitor
from esnode.jobs.cluster.recovery.recovery import RecoveryPlanner
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.migration.checkpoint_receiver import CheckpointReceiver
from esnode.jobs.migration.inbound import InboundMigrations
from esnode.jobs.migration.job_wire import explain_refusal
from esnode.jobs.migration.outbound import OutboundMigration
from esnode.jobs.migration.outbound_manager import OutboundManager
from esnode.jobs.migration.replacement import Replacer
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.process.hung_folders import waiting_for_folders
from esnode.model.coded_reasons import Wait, WhyCode, coded_waits
from esnode.model.documents.migrations import SchedulerMigration
from esnode.model.job_states import OWNED_PHASES, Phase


class MigrationRefused(JobRefused):
    """A requested migration did not start."""


DRAINING = ConditionKind.DRAINING.value
"""A drain is active and the node still has running, queued or migrating jobs."""
DRAINED = ConditionKind.DRAINED.value
MOVING = ConditionKind.MOVING.value
DRAINING_PREFIX = "the node is being drained: "


def drain_reason_of(peers: PeerAccess) -> str:
    """Return the reason that an operator gave for draining this node; empty if not drained."""
    local_node = peers.own()
    return (
        "" if local_node is None else peers.operator_commands().drained.get(local_node.node_id, "")
    )


def why_closed(peers: PeerAccess) -> str:
    """Return why this node accepts no new jobs; empty if it does."""
    reason = drain_reason_of(peers)
    return reason and DRAINING_PREFIX + reason


@dataclass(slots=True, kw_only=True, eq=False)
class ClusterJobService:
    """Runs the job components that involve other nodes, and is the API's way to them.

    - `scheduler` places queued jobs on other nodes, and `evacuator` moves jobs off this one.
    - `handover` passes the queued jobs of a drained node to other nodes' queues.
    - `exchange` shares the node's queue with its peers, so that all compute one order.
    - `predecessors` releases the jobs that wait for other jobs.
    - `outbound` sends jobs, and `replacer` replaces model servers.
    - `inbound` and `receiver` accept jobs and their checkpoints.
    - `ownership`, `backups` and `recovery` keep a job from running twice or being lost when a node
      dies.
    - `listing`, `finder`, `gpus` and `staying` (the blocked evacuations) answer queries.
    """

    outbound: OutboundManager
    scheduler: ClusterScheduler
    inbound: InboundMigrations
    evacuator: Evacuator
    receiver: CheckpointReceiver
    ownership: OwnershipMonitor
    replacer: Replacer
    staying: BlockedJobs
    listing: JobLister
    finder: JobFinder
    backups: BackupSender
    recovery: RecoveryPlanner
    gpus: GpuLister
    free_gpus: FreeGpus
    exchange: QueueExchange
    predecessors: PredecessorWatch
    handover: QueueHandover
    peers: PeerAccess
    is_sending: bool
    """Whether queued jobs are automatically scheduled on other nodes."""
    is_used_by_scheduler: Callable[[], bool] = lambda: False
    """Whether Slurm or Kubernetes has jobs on this node, or may start some."""
    plan_scheduler_drain: SchedulerPlan | None = None
    """Previews what a drain would do with Slurm's or Kubernetes' jobs."""
    scheduler_migrations: Callable[[], list[SchedulerMigration]] | None = None
    """Describes the migrations of Slurm's or Kubernetes' jobs."""

    def attach_scheduler(
        self,
        *,
        is_in_use: Callable[[], bool],
        migrations: Callable[[], list[SchedulerMigration]],
        plan_drain: SchedulerPlan,
    ) -> None:
        """Include Slurm's or Kubernetes' jobs in drains. Call once, before `run`."""
        self.is_used_by_scheduler = is_in_use
        self.scheduler_migrations = migrations
        self.plan_scheduler_drain = plan_drain

    async def run(self) -> None:
        """Run all components until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.outbound.run, self.ownership.cleared)
            nursery.start_soon(self.replacer.run, self.ownership.cleared)
            nursery.start_soon(self.receiver.run)
            nursery.start_soon(self.ownership.run)
            nursery.start_soon(self.evacuator.run)
            nursery.start_soon(self.inbound.run)
            nursery.start_soon(self.backups.run)
            nursery.start_soon(self.recovery.store.run)
            nursery.start_soon(self.exchange.run)
            nursery.start_soon(self.predecessors.run)
            nursery.start_soon(self.handover.run)
            if self.is_sending:
                nursery.start_soon(self.scheduler.run)

    def handle_job_event(self, kind: str) -> None:
        """Handle a local job event."""
        self.outbound.wake()
        self.backups.wake()
        self.exchange.wake()
        self.predecessors.wake()
        if kind == "submitted" and self.is_sending:
            self.scheduler.wake()

    def why_held_back(self) -> Mapping[JobId, Wait]:
        """Return jobs that must not start locally now, with reasons."""
        searching = self.scheduler.why_held_back() if self.is_sending else {}
        without_backup = self.backups.why_waiting()
        migrating = self.outbound.why_held_back()
        reasons = {  # a later reason overrides an earlier one
            **coded_waits(WhyCode.AWAITS_PEERS, self.exchange.why_held_back()),
            **coded_waits(WhyCode.AWAITS_OWNERSHIP, self.ownership.why_waiting()),
            **coded_waits(WhyCode.AWAITS_REPLACEMENT, self.outbound.copies.why_waiting()),
            **coded_waits(WhyCode.AWAITS_BACKUP, without_backup),
            **coded_waits(WhyCode.AWAITS_PEERS, searching),
            **coded_waits(WhyCode.AWAITS_FOLDER, waiting_for_folders(self.outbound.work.job_table)),
            **coded_waits(WhyCode.AWAITS_JOBS, self.predecessors.why_waiting()),
            **coded_waits(WhyCode.AWAITS_MIGRATION, migrating),
        }
        closed = why_closed(self.peers)
        if closed:
            queued = [
                job.id
                for job in self.outbound.work.job_table.held(Phase.QUEUED)
                if not self.outbound.why_paused(job.id)  # after a failed migration, restart locally
            ]
            return coded_waits(WhyCode.NODE_CLOSED, dict.fromkeys(queued, closed)) | reasons
        return reasons

    def conditions(self) -> Iterator[Condition]:
        """Yield the progress of a drain and of migrations, and whether users are refused."""
        yield from self.free_gpus.conditions()
        if reason := drain_reason_of(self.peers):
            if (
                self.outbound.work.job_table.held(*OWNED_PHASES, Phase.HANDED)
                or self.is_used_by_scheduler()
                or any(job.gpu_uuids for job in self.listing.running_jobs())
            ):
                yield Condition.of(DRAINING, f"The node is being drained: {reason}")
            else:
                yield Condition.of(DRAINED, f"The node is drained: {reason}")
        if self.evacuator.evictions.active_count:
            yield Condition.of(MOVING)

    def flags(self) -> tuple[str, ...]:
        """Return the flags of `conditions`."""
        return tuple(condition.flag for condition in self.conditions())

    def migrations(self) -> tuple[OutboundMigration, ...]:
        """Return active migrations, then finished ones, newest first."""
        return (*self.outbound.migrations.values(), *reversed(self.outbound.past))

    def places(self) -> tuple[InboundReservation, ...]:
        """Return the reservations for inbound jobs."""
        return tuple(self.inbound.arrivals.reservations.values())

    async def rank_nodes(self, job: Job, include: str = "") -> list[NodeOption]:
        """Query candidate nodes for a job and rank them, best first."""
        options = await self.scheduler.rank_nodes(job, with_full=True, include=include)
        if self.outbound.refusal_reason(job):
            return options
        return await self.scheduler.preflight(job, options)

    def find_node(self, text: str) -> PeerNode:
        """Resolve a destination by name or id prefix.

        Raises:
            JobRefused: the node is unknown, ambiguous, down or the local node.
        """
        others = self.peers.others()
        # Names take precedence: `c1` is also a valid id prefix.
        matches = [peer for peer in others if peer.name == fold_name(text)] or [
            peer for peer in others if peer.node_id.hex().startswith(text.lower())
        ]
        local_node = self.peers.own()
        if local_node is not None and text in (local_node.name, local_node.node_id.hex()):
            raise JobRefused(f"the job is already on {text}")
        if not matches:
            names = ", ".join(peer.name for peer in others) or "none"
            raise JobRefused(f"node {text!r} is unknown or accepts no jobs; candidates: {names}")
        if len(matches) > 1:
            raise JobRefused(f"{text!r} matches more than one node; use the node id")
        if not matches[0].is_live:
            raise JobRefused(f"{matches[0].name} is down or has left the cluster")
        return matches[0]

    async def send(
        self, job: Job, to: str | None, *, by: str, cause: str = "operator"
    ) -> OutboundMigration:
        """Start a migration to `to` or the best node; return once capacity is reserved.

        Raises:
            MigrationRefused: the migration could not start.
        """
        refusal = self.outbound.refusal_reason(job)
        if refusal:
            raise MigrationRefused(f"job {job.id} cannot migrate: {refusal}")
        reason = f"moved by {by}"
        targets = [self.find_node(to).node_id] if to else await self._best(job)
        migration: OutboundMigration | None = None
        for target in targets[:3]:
            migration = await self.outbound.begin(job, target, cause=cause, reason=reason, by=by)
            await migration.reserved.wait()
            if not migration.departure.is_over:
                return migration
        assert migration is not None
        name = self.peers.name_of(migration.departure.plan.to)
        assert job.spec is not None
        why = explain_refusal(migration.last_error or migration.departure.reason, job.spec)
        raise MigrationRefused(f"job {job.id} cannot migrate: {name}: {why}")

    async def _best(self, job: Job) -> list[NodeId]:
        options = await self.rank_nodes(job)
        others = [option for option in options if not option.is_own]
        eligible = [
            NodeId(bytes.fromhex(option.node)) for option in others if option.score is not None
        ]
        if not eligible:
            reasons = "; ".join(f"{option.name}: {option.reason}" for option in others[:3])
            raise MigrationRefused(
                f"job {job.id} cannot migrate: no other node can run the job"
                + (f" ({reasons})" if reasons else "")
            )
        return eligible
