"""Builds the migration service and registers its peer RPCs."""

import random
import secrets
from collections.abc import Callable
from functools import partial
from pathlib import Path

from cluster.base import system
from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.migration.destination import MigrationDestination
from cluster.status.conditions import ConditionKind
from esnode.base.clock import boottime_seconds, unix_seconds
from esnode.base.state_file import StateFile
from esnode.config import Config
from esnode.control.conditions import ConditionMonitor
from esnode.control.cooling.monitor import ThermalMonitor
from esnode.control.eviction import EvictionAuthorizer
from esnode.control.executor import ActionExecutor
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.service import ClusterService
from esnode.jobs.cluster.evacuation import drain_plan, power_gain
from esnode.jobs.cluster.evacuation.blocked import BLOCKED_JOBS, BlockedJobs
from esnode.jobs.cluster.evacuation.claims import GpuClaims
from esnode.jobs.cluster.evacuation.evacuation import Evacuator
from esnode.jobs.cluster.evacuation.gpu_drains import gpu_drain_reasons
from esnode.jobs.cluster.evacuation.handover import QueueHandover
from esnode.jobs.cluster.evacuation.local_restarts import LocalRestarts
from esnode.jobs.cluster.evacuation.room import ROOM, RoomRequests
from esnode.jobs.cluster.queries.finding import FIND, JobFinder, answer_find
from esnode.jobs.cluster.queries.free_gpus import FreeGpus
from esnode.jobs.cluster.queries.gpu_listing import GPU_LIST, GpuLister
from esnode.jobs.cluster.queries.listing import JobLister
from esnode.jobs.cluster.queries.listing_wire import LISTING
from esnode.jobs.cluster.queries.locating import find_name
from esnode.jobs.cluster.queue.checkpoint_users import CHECKPOINT_USER, CheckpointUsers
from esnode.jobs.cluster.queue.cluster_scheduler import ClusterScheduler
from esnode.jobs.cluster.queue.feasibility import FEASIBILITY, FeasibilityChecker
from esnode.jobs.cluster.queue.predecessor_watch import PredecessorWatch
from esnode.jobs.cluster.queue.queue_exchange import QUEUE, QueueExchange
from esnode.jobs.cluster.queue.silent_jobs import SilentJobs
from esnode.jobs.cluster.recovery.backup_sender import BackupSender
from esnode.jobs.cluster.recovery.backup_store import BackupStore
from esnode.jobs.cluster.recovery.backups import BACKUP, CLOSINGS
from esnode.jobs.cluster.recovery.ownership_wire import OWNERSHIP
from esnode.jobs.cluster.recovery.reclaim import OwnershipMonitor
from esnode.jobs.cluster.recovery.recovery import BACKUPS, RecoveryPlanner
from esnode.jobs.cluster.recovery.stranded import STRANDED, answer_stranded
from esnode.jobs.cluster.service import ClusterJobService, why_closed
from esnode.jobs.cluster.side import InCluster
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.admission import JobAdmission, LocalAccounts
from esnode.jobs.migration.checkpoint_receiver import CHECKPOINT, CheckpointReceiver
from esnode.jobs.migration.checkpoint_sender import CheckpointSender
from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool
from esnode.jobs.migration.checkpoints.fetch_state import RATE_BYTES_PER_SECOND_MIN, FetchSettings
from esnode.jobs.migration.checkpoints.requests import SECRET_BYTES
from esnode.jobs.migration.checkpoints.server import CheckpointServer
from esnode.jobs.migration.checkpoints.staging import StagingArea, StagingLimits
from esnode.jobs.migration.inbound import InboundMigrations
from esnode.jobs.migration.machine_wire import CAPACITY
from esnode.jobs.migration.outbound import MIGRATION
from esnode.jobs.migration.outbound_manager import EXPIRED, OutboundManager
from esnode.jobs.migration.ownership import JournalOwnership
from esnode.jobs.migration.preflight import PREFLIGHT, PreflightServer
from esnode.jobs.migration.replacement import READINESS, Replacer
from esnode.jobs.model.ids import JobId
from esnode.jobs.placement.local_scheduler import LocalScheduler
from esnode.power.node.controller import PowerController
from esnode.power.node.job_moves import JobMoves

GIB = 1024**3


def make_migration_service(
    config: Config,
    work: WorkloadManager,
    cluster: ClusterService,
    executor: ActionExecutor,
    heat: ThermalMonitor,
    power: PowerController,
    state_folder: Path,
    emit: Callable[[str, JobId, str], None],
    monitor: ConditionMonitor | None = None,
) -> ClusterJobService:
    """Build the migration service, without I/O.

    The parts are built in this order: checkpoint transfer, the receiving side, ownership and
    backups, the sending side, the controllers that decide to move jobs, and the listings. Then the
    local scheduler gets its view of the cluster, and the peer RPCs are registered.
    """
    local_scheduler = work.deps.scheduler
    assert isinstance(local_scheduler, LocalScheduler)
    peers = ClusterPeers(cluster, state_folder)
    monitor = monitor or ConditionMonitor(
        peers=peers, heat=heat, power=power, work=work, clock=boottime_seconds
    )
    checkpoint_receiver, checkpoint_sender, checkpoint_server = _checkpoint_transfer(
        config, work, local_scheduler, peers, state_folder
    )
    inbound = build_inbound(config, work, local_scheduler, peers, checkpoint_receiver, emit)
    # The ownership monitor and the recovery planner need each other, hence the late binding.
    recovery: RecoveryPlanner
    ownership = OwnershipMonitor(
        backup_of=lambda job: recovery.store.latest(job),
        work=work,
        peers=peers,
        unix_clock=unix_seconds,
        notify=emit,
        roster=peers.roster,
        is_state_outdated=lambda: bool(power.governor and power.governor.power.outdated),
    )
    backups, recovery = _backups(ownership, inbound.admission, peers, cluster)

    def emit_outbound(kind: str, job: JobId, message: str) -> None:
        if kind in ("moved", "placed"):
            recovery.store.keep_migrated(job)
        emit(kind, job, message)

    outbound = OutboundManager(
        work=work,
        peers=peers,
        clock=boottime_seconds,
        unix_clock=unix_seconds,
        checkpoint_of=checkpoint_sender,
        notify=emit_outbound,
    )
    checker = FeasibilityChecker(inbound.admission, peers, is_sending=config.jobs_to_peers)
    cluster.serve(FEASIBILITY, checker.answer)
    cluster.serve(PREFLIGHT, PreflightServer(inbound.admission).answer)
    exchange = QueueExchange(
        work=work,
        scheduler=local_scheduler,
        peers=peers,
        clock=boottime_seconds,
        roster=peers.roster,
        silent_jobs=SilentJobs(held_jobs=recovery.held_jobs, clock=boottime_seconds),
    )
    cluster.serve(QUEUE, exchange.answer)
    scheduler = ClusterScheduler(
        queue=local_scheduler.queue,
        wait_for_queue=exchange.wait_before_placing,
        checker=checker,
        work=work,
        curves=local_scheduler.curves,
        local_scheduler=local_scheduler,
        peers=peers,
        outbound=outbound,
        clock=boottime_seconds,
        unix_clock=unix_seconds,
        rng=random.Random(secrets.randbits(64)),
        why_closed=partial(why_closed, peers),
    )
    replacer = Replacer(
        work=outbound.work,
        peers=outbound.peers,
        copies=outbound.copies,
        is_leaving=lambda job: job in outbound.migrations,
        unix_clock=unix_seconds,
        notify=emit,
    )
    authorizer = EvictionAuthorizer(
        executor, interval_seconds=config.scrape_interval, on_heat_evacuation=heat.exclude
    )
    forecasts = JobMoves(power)
    cluster.serve(power_gain.ARRIVAL, partial(power_gain.answer_peer, scheduler, forecasts))
    rooms = RoomRequests(admission=inbound.admission, peers=peers)
    cluster.serve(ROOM, rooms.answer)
    restarts = LocalRestarts(work, local_scheduler, authorizer)
    evacuator = Evacuator(
        forecasts=forecasts,
        uncooled_gpus=lambda: [gpu.gpu for gpu in heat.decisions if gpu.is_limiting_exhausted],
        work=outbound.work,
        outbound=outbound,
        scheduler=scheduler,
        condition=monitor.poll,
        rules=authorizer,
        restarts=restarts,
        claims=GpuClaims(scheduler=scheduler, restarts=restarts, rooms=rooms),
        is_enforcing=lambda: not executor.why_cannot_act("migration"),
        clock=boottime_seconds,
        unix_clock=unix_seconds,
        history_file=StateFile(state_folder / "evacuations.json", list[float]),
    )
    blocked_jobs = BlockedJobs(
        work=work,
        held=lambda: [
            migration
            for migration in evacuator.held
            if JobId(migration.job) not in outbound.migrations
        ],
        peers=peers,
    )
    listing = JobLister(
        is_discovering=peers.is_discovering,
        work=work,
        peers=peers,
        clock=boottime_seconds,
        held_jobs=recovery.held_jobs,
        curves=local_scheduler.curves,
        uncapped_ratio=power.uncapped_draws.mean_ratio,
        own_limit=power.limits.job_limit_watts,
        limit_source=power.limit_source,
    )
    free_gpus = FreeGpus(
        inbound.admission,
        peers,
        has_scheduler=config.scheduler != "none",
        why_drained=partial(_scheduler_drain, monitor),
        clock=boottime_seconds,
    )
    listing.gpu_counts = free_gpus.counts
    gpus = GpuLister(
        listing, peers, availability=free_gpus.by_gpu, conditions=lambda: monitor.conditions
    )
    predecessors = PredecessorWatch(
        work=work,
        ownership=ownership,
        find_name=partial(find_name, peers),
        roster=peers.roster,
        held_jobs=recovery.held_jobs,
        clock=boottime_seconds,
    )
    migration = ClusterJobService(
        predecessors=predecessors,
        outbound=outbound,
        scheduler=scheduler,
        evacuator=evacuator,
        inbound=inbound,
        receiver=checkpoint_receiver,
        ownership=ownership,
        replacer=replacer,
        staying=blocked_jobs,
        listing=listing,
        finder=JobFinder(
            work=work, peers=peers, listing=listing, has_removed_nodes=lambda: bool(peers.removed())
        ),
        peers=peers,
        is_sending=config.jobs_to_peers,
        backups=backups,
        recovery=recovery,
        gpus=gpus,
        exchange=exchange,
        handover=QueueHandover(
            scheduler=scheduler, rooms=rooms, condition=monitor.poll, audit=authorizer.ask
        ),
        free_gpus=free_gpus,
    )
    if config.jobs_to_peers:
        exchange.on_new_plan = scheduler.follow_plan
    checkpoint_users = CheckpointUsers(work, peers)
    cluster.serve(CHECKPOINT_USER, checkpoint_users.answer)
    work.deps.cluster = local_scheduler.queue.cluster = InCluster(
        service=migration,
        checkpoint_users=checkpoint_users,
        find_excluded_gpus=partial(excluded_gpus, monitor),
    )
    cluster.serve(MIGRATION, inbound.answer_job)
    cluster.serve(CAPACITY, inbound.answer_machine)
    cluster.serve(OWNERSHIP, ownership.answer)
    cluster.serve(READINESS, replacer.answer)
    cluster.serve(BLOCKED_JOBS, blocked_jobs.answer)
    cluster.serve(LISTING, listing.answer)
    cluster.serve(FIND, partial(answer_find, work))
    cluster.serve(CHECKPOINT, checkpoint_server.answer)
    cluster.serve(GPU_LIST, gpus.answer)
    cluster.serve(
        drain_plan.DRAIN_PLAN,
        lambda peer, request: drain_plan.answer_peer(scheduler, migration.plan_scheduler_drain),
    )
    cluster.serve(
        drain_plan.GPU_DRAIN_PLAN, lambda peer, uuid: drain_plan.answer_for_gpu(evacuator, uuid)
    )
    return migration


def _scheduler_drain(monitor: ConditionMonitor) -> str | None:
    drains = (one for one in monitor.conditions if one.kind == ConditionKind.SCHEDULER_DRAINED)
    return next((drain.text for drain in drains), None)


def _backups(
    ownership: OwnershipMonitor,
    admission: JobAdmission,
    peers: ClusterPeers,
    cluster: ClusterService,
) -> tuple[BackupSender, RecoveryPlanner]:
    # A drained node starts no job, but can keep one until another node takes it.
    admission = replace(admission, why_closed=lambda: "")
    store = BackupStore(ownership=ownership, admission=admission, roster=peers.roster)
    planner = RecoveryPlanner(store=store, admission=admission)
    sender = BackupSender(work=ownership.work, peers=peers)

    cluster.serve(BACKUP, store.answer)
    cluster.serve(CLOSINGS, store.answer_closings)
    cluster.serve(BACKUPS, planner.answer)
    cluster.serve(STRANDED, partial(answer_stranded, ownership))
    return sender, planner


def excluded_gpus(monitor: ConditionMonitor) -> dict[str, str]:
    """Return the GPUs that get no new jobs, with the reason."""
    reasons = gpu_drain_reasons(monitor.peers)
    drained = {uuid: f"drained ({reason})" for uuid, reason in reasons.items()}
    return {**monitor.heat.excluded_gpus(), **monitor.unusable_gpus(), **drained}


def build_inbound(
    config: Config,
    workloads: WorkloadManager,
    local_scheduler: LocalScheduler,
    peers: ClusterPeers,
    receiver: CheckpointReceiver,
    emit_event: Callable[[str, JobId, str], None],
) -> InboundMigrations:
    """Build the component that accepts migrating jobs."""

    def why_not_accepting() -> str:
        local_node = peers.own()
        if local_node and local_node.has_expired:
            return EXPIRED
        return workloads.why_closed or why_closed(peers)

    admission = JobAdmission(
        work=workloads,
        scheduler=local_scheduler,
        account=LocalAccounts(own_uid=system.user_id(), name_of=_name_of),
        takes=config.jobs_from_peers,
        unix_clock=unix_seconds,
        why_closed=why_not_accepting,
        check_room=receiver.staging.check_room,
    )
    return InboundMigrations(
        work=workloads,
        scheduler=local_scheduler,
        peers=peers,
        arrivals=_destination(workloads, admission, peers, receiver),
        clock=boottime_seconds,
        unix_clock=unix_seconds,
        why_closed=why_not_accepting,
        admission=admission,
        notify=emit_event,
        fetch=receiver.fetch,
    )


def _checkpoint_transfer(
    config: Config,
    workloads: WorkloadManager,
    local_scheduler: LocalScheduler,
    peers: ClusterPeers,
    state_folder: Path,
) -> tuple[CheckpointReceiver, CheckpointSender, CheckpointServer]:
    threads = DiskThreadPool()
    limits = StagingLimits(
        budget_bytes=config.checkpoint_budget_gib * GIB,
        free_bytes_min=config.checkpoint_free_gib * GIB,
    )
    rate_mib = config.checkpoint_rate_mib_per_second
    rate = max(RATE_BYTES_PER_SECOND_MIN, rate_mib * 1024**2) if rate_mib else None

    receiver = CheckpointReceiver(
        work=workloads,
        peers=peers,
        staging=StagingArea(state_folder, limits),
        threads=threads,
        clock=boottime_seconds,
        unix_clock=unix_seconds,
        rng=random.Random(secrets.randbits(64)),
        kept_job=local_scheduler.inbound_job,
        settings=FetchSettings(rate_bytes_per_second_max=rate),
    )
    server = CheckpointServer(secret=secrets.token_bytes(SECRET_BYTES), threads=threads)
    return receiver, CheckpointSender(workloads, server, threads, receiver), server


def _destination(
    workloads: WorkloadManager,
    admission: JobAdmission,
    peers: ClusterPeers,
    receiver: CheckpointReceiver,
) -> MigrationDestination:
    def own_id() -> NodeId | None:
        peer = peers.own()
        return None if peer is None else peer.node_id

    return MigrationDestination(
        own_id=own_id,
        ownership=JournalOwnership(lambda: workloads.job_table, peers),
        admission=admission,
        progress_of=receiver.progress_of,
    )


def _name_of(uid: int) -> str | None:
    try:
        return system.find_user(uid).pw_name
    except KeyError:
        return None
