"""Cluster-wide job listing, with bounded concurrency, timeouts and a short cache."""

from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import field

import trio

from cluster.base.ids import NodeId
from cluster.base.rows import printable
from cluster.base.structs import dataclass, replace
from cluster.identity.chains import NodeIdentity
from cluster.status.work import GpuCounts, WorkDigest
from esnode.base.text import counted
from esnode.federation.fanout import TIMED_OUT
from esnode.federation.peers import PeerAccess, PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queries.job_speed import estimate_speed
from esnode.jobs.cluster.queries.listing_wire import (
    LISTING,
    JobList,
    JobListRequest,
    ListedJob,
    listed,
    merge_job_lists,
    select,
)
from esnode.jobs.cluster.queries.work_digest import (
    unlisted_work,
    without_start_up_speed,
    work_digest,
)
from esnode.jobs.cluster.recovery.backups import JobBackup
from esnode.jobs.cluster.recovery.recovery import HeldBackup
from esnode.jobs.inventory.faulty_gpus import faulty_gpus_of
from esnode.jobs.inventory.holders import allocation_source
from esnode.jobs.inventory.workloads import OWN, Workload
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.ids import JobId
from esnode.jobs.placement.learned_curves import LearnedCurves
from esnode.jobs.placement.running_curve import running_curve
from esnode.model.documents.jobs import REMOVED_NODE
from esnode.model.job_states import LIVE_PHASES, JobState, Phase
from esnode.model.readings.clock_causes import (
    GPU_FAULT,
    HARDWARE_CAUSES,
    clock_cause,
    hardware_clock_percent,
    slowest_gpu,
)
from esnode.model.totals import sum_if_complete

NODE_SECONDS = 2.0
"""Timeout per node."""
ALL_SECONDS = 5.0
"""Timeout for the whole listing."""
CACHE_SECONDS = 1.0
"""Minimum cache lifetime."""
_FAILED_SECONDS = 0.5
"""Timeout for the nodes that were declared failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeJobs:
    """One node's job listing."""

    node: PeerNode
    jobs: tuple[ListedJob, ...] = ()
    more_count: int = 0
    """Jobs omitted because of the size limit."""
    more_waiting_count: int = 0
    error: str = ""
    """Why the listing failed; empty on success. `jobs` then come from other nodes' backups."""
    is_slow: bool = False
    """The node has not answered in time, but is not declared failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterJobs:
    """The cluster's deduplicated jobs and each node's listing."""

    jobs: tuple[tuple[NodeId, ListedJob], ...]
    nodes: tuple[NodeJobs, ...]
    """The local node first, then by name."""
    is_discovering: bool = False
    """The agent has just started, and `nodes` still lacks some members."""


@dataclass(slots=True, kw_only=True, eq=False)
class JobLister:
    """Lists the jobs of this node and of the cluster.

    `own_jobs` combines esnode's jobs, those of the scheduler integration, and those that only
    telemetry shows, and adds their power and speed. `answer` serves that list to a peer.
    `list_jobs` merges the lists of all nodes. The jobs of a node that is down come from the backups
    that other nodes hold.
    """

    work: WorkloadManager
    peers: PeerAccess
    clock: Callable[[], float]
    scheduler_jobs: Callable[[bool], list[ListedJob]] = lambda is_all: []
    """Returns this node's Slurm jobs or pods."""
    answering_scheduler: Callable[[], str] = lambda: ""
    """Returns the scheduler for which `scheduler_jobs` is complete; empty if there is none."""
    held_jobs: Callable[[Collection[NodeId]], Awaitable[list[HeldBackup]]] | None = None
    """Returns the backups of the jobs on these nodes and on removed nodes."""
    curves: LearnedCurves = field(default_factory=LearnedCurves)
    """How each workload's speed depends on its power limit."""
    uncapped_ratio: Callable[[Iterable[str]], float | None] = lambda uuids: None
    """Returns the mean draw of some GPUs without a cap, as a fraction of their maximum limit."""
    own_limit: Callable[[str], int | None] = lambda uuid: None
    """Returns the limit that a GPU's job asked for."""
    limit_source: Callable[[str], str] = lambda uuid: ""
    """Returns what sets a GPU's limit."""
    gpu_counts: Callable[[], GpuCounts | None] = lambda: None
    is_discovering: Callable[[], bool] = lambda: False
    _querying: trio.Lock = field(default_factory=trio.Lock)
    _cache: dict[tuple[JobListRequest, str], tuple[float, ClusterJobs]] = field(
        default_factory=dict
    )
    """Expiry time and cached result, by request and rack."""
    _seen_running: dict[NodeId, frozenset[str]] = field(default_factory=dict)
    """The jobs that ran when each peer last answered. A backup can be older than a job's start."""

    def attach_scheduler(
        self, jobs: Callable[[bool], list[ListedJob]], answering: Callable[[], str] = lambda: ""
    ) -> None:
        """Also list Slurm's or Kubernetes' jobs."""
        self.scheduler_jobs = jobs
        self.answering_scheduler = answering

    def answer(self, peer: NodeIdentity, request: JobListRequest) -> JobList:
        """Serve this node's job list to a peer."""
        return self.own_jobs(request)

    def own_jobs(self, request: JobListRequest) -> JobList:
        """Return those of this node's jobs that fit into a response."""
        views = [
            view
            for view in self.work.views(request.job_id)
            if view.job.id.endswith(request.job_id)
            and request.user in ("", view.job.owner.user or str(view.job.owner.uid))
        ]
        scheduled = [*self.scheduler_jobs(request.is_all), *self._observed_jobs()]
        return select(
            views, is_all=request.is_all, scheduled=scheduled, with_usage=self._with_usage
        )

    def running_jobs(self) -> list[ListedJob]:
        """Return the jobs that may use this node's GPUs, including Slurm jobs and pods."""
        own = [listed(self.work.view(job.id)) for job in self.work.job_table.held(*LIVE_PHASES)]
        return [*own, *self.scheduler_jobs(False), *self._observed_jobs()]

    def digest(self) -> WorkDigest | None:
        """Return how well this node's jobs run; None while they are unknown."""
        if self.work.snapshot is None or self.work.error:
            return None
        jobs = self.running_jobs() if self.work.inventory.workloads(self.work.snapshot) else []
        rows = map(self._with_usage, (*jobs, *unlisted_work(self.work.snapshot, jobs)))
        now = self.work.unix_now()
        settled_rows = (without_start_up_speed(row, now) for row in rows)
        return replace(work_digest(settled_rows), gpus=self.gpu_counts())

    def _observed_jobs(self) -> list[ListedJob]:
        """Return the Slurm jobs and pods that only telemetry knows."""
        snapshot = self.work.snapshot
        if snapshot is None:
            return []
        return [
            _observed_job(workload)
            for workload in self.work.inventory.workloads(snapshot)
            if workload.is_scheduled
            and not workload.tracked
            and workload.manager != self.answering_scheduler()
        ]

    def why_only_local(self) -> str | None:
        """Return why a member of a cluster cannot query its peers; None if it can, or has none."""
        is_cut_off = self.peers.own() is None and self.peers.has_others()
        return self.peers.why_not_now() if is_cut_off else None

    def _with_usage(self, row: ListedJob) -> ListedJob:
        """Add the draw of a running job's GPUs, and the speed of the slowest."""
        if not row.gpu_uuids or self.work.snapshot is None:
            return row
        if fault := faulty_gpus_of(self.work.snapshot, row.gpu_uuids):
            return replace(row, limited_by=GPU_FAULT, why=fault.running_text)
        gpus = self.work.snapshot.gpus
        readings = [gpu.reading for gpu in gpus if gpu.uuid in row.gpu_uuids and gpu.reading]
        if len(readings) < len(row.gpu_uuids):
            return row
        job = self.work.job_table.get(JobId(row.job))
        workloads = self.work.inventory.workloads(self.work.snapshot)
        workload = next((workload for workload in workloads if _is_row_of(row, workload)), None)

        # A curve that was learned for this workload overrides the estimate from the readings.
        own_curve = workload and self.curves.own_curve_of(workload, readings)
        draw_ratio = self.uncapped_ratio(row.gpu_uuids)
        curve = (
            own_curve.curve
            if own_curve
            else running_curve(job, readings, draw_ratio, self.curves.site)
        )
        is_measured = bool(own_curve and own_curve.is_measured)
        is_demand_known = (
            is_measured or draw_ratio or (job and job.spec and job.spec.expected_watts)
        )
        watts = sum_if_complete([reading.power_watts for reading in readings])
        if job is not None and job.shares_gpu:
            sharer_count = max(1, sum(other.gpus == job.gpus for other in self.work.live_jobs()))
            watts = None if watts is None else watts / sharer_count
            row = replace(row, why=row.why or _sharing_text(sharer_count - 1))
        speed = estimate_speed(
            readings, curve, None, lambda uuid: "rack", self.own_limit, is_measured=is_measured
        )
        if any(clock_cause(reading) in HARDWARE_CAUSES for reading in readings):
            speed = None  # the estimate covers only power limits
        training = workload.pace.training if workload and workload.pace else None
        # A stalled training makes no progress, whatever its limits are.
        if training and training.stalled_seconds is not None:
            speed = None

        unused = self.work.inventory.unused.of(workload) if workload else None
        lowest_limit_reading = min(
            readings, key=lambda reading: reading.power_limit_enforced_watts or 0.0
        )
        return replace(
            row,
            limited_by=self.limit_source(lowest_limit_reading.identity.uuid)
            if speed and speed.is_capped
            else "",
            unused_gpu_count=None if unused is None else unused.gpu_count,
            unused_seconds=None if unused is None else int(unused.seconds),
            power_watts=None if watts is None else round(watts),
            speed_percent=None if speed is None else round(100 * speed.ratio),
            is_demand_assumed=bool(speed and speed.is_capped and not is_demand_known),
            is_speed_measured=is_measured and speed is not None,
            training=training,
            slowest_gpu=slowest_gpu(readings),
            throttled_clock_percent=hardware_clock_percent(readings),
        )

    async def list_jobs(
        self, *, is_all: bool, rack: str = "", job_id: str = "", user: str = ""
    ) -> ClusterJobs:
        """List the jobs of all nodes, or of one rack's; `is_all` includes ended jobs.

        With `job_id`, which may be the end of an ID, or with `user`, the nodes may leave out their
        other jobs. The wanted ones then fit, however many jobs a node has.

        Raises:
            PeerRequestFailed: this node is not in a cluster.
        """
        async with self._querying:
            local_node = self.peers.own()
            if local_node is None:
                raise PeerRequestFailed(self.peers.why_not_now())
            request = JobListRequest(is_all, job_id, user)
            started_at = self.clock()
            until, listing = self._cache.get((request, rack), (0.0, None))
            if listing is None or started_at >= until:
                listing = await self._query_nodes(local_node, rack, request)
                now = self.clock()
                self._cache = {key: entry for key, entry in self._cache.items() if entry[0] > now}
                # Cache slow listings longer, so that querying takes at most half the time.
                until = now + max(CACHE_SECONDS, now - started_at)
                self._cache[request, rack] = until, listing
            return listing

    async def _query_nodes(
        self, local_node: PeerNode, rack: str, request: JobListRequest
    ) -> ClusterJobs:
        """List the jobs of all nodes, or of one rack. Backups stand in for nodes that do not
        answer.
        """
        is_all = request.is_all
        jobs_by_node = {}
        if rack in ("", local_node.rack):
            jobs_by_node[local_node.node_id] = _node_jobs(local_node, self.own_jobs(request))
        is_discovering = self.is_discovering()
        others = [peer for peer in self.peers.others() if rack in ("", peer.rack)]
        others.sort(key=lambda peer: (peer.name, peer.node_id))
        results = await LISTING.ask_each(
            self.peers,
            others,
            request,
            node_seconds=NODE_SECONDS,
            all_seconds=ALL_SECONDS,
        )
        for peer in others:
            if isinstance(result := results[peer.node_id], PeerRequestFailed):
                jobs_by_node[peer.node_id] = NodeJobs(
                    node=peer, error=str(result), is_slow=result.code == TIMED_OUT
                )
            else:
                if not (request.job_id or request.user):
                    running = (job.job for job in result.jobs if job.phase in LIVE_PHASES)
                    self._seen_running[peer.node_id] = frozenset(running)
                jobs_by_node[peer.node_id] = _node_jobs(peer, result)

        # A node that counts as failed may still answer. If it does, its own list replaces the
        # backups.
        silent_node_ids = [node_id for node_id, node in jobs_by_node.items() if node.error]
        backups = [
            held
            for held in (await self.held_jobs(silent_node_ids) if self.held_jobs else ())
            if is_all or not _has_ended(held)
        ]
        owners = {held.backup.node for held in backups}
        answering_after_all = await self._query_failed_nodes(
            [peer for peer in others if peer.node_id.hex() in owners], is_all
        )
        jobs_by_node |= answering_after_all
        for held in backups:
            if (node_id := NodeId.parse(held.backup.node)) in answering_after_all:
                continue
            if rack and node_id not in jobs_by_node:  # a removed node belongs to no rack
                continue
            removed = PeerNode(node_id=node_id, name=held.backup.node_name, rack="", is_live=False)
            node = jobs_by_node.get(node_id) or NodeJobs(node=removed, error=REMOVED_NODE)
            if held.has_spec or is_all or node.error != REMOVED_NODE:
                row = (
                    _cancelled_job(held)
                    if held.is_cancelled
                    else held_job(
                        held,
                        is_removed=node.error == REMOVED_NODE,
                        is_slow=node.is_slow,
                        was_running=held.backup.job in self._seen_running.get(node_id, ()),
                    )
                )
                jobs_by_node[node_id] = replace(node, jobs=(*node.jobs, row))

        # A replaced or removed node is listed only while it has jobs.
        merged = merge_job_lists({node_id: node.jobs for node_id, node in jobs_by_node.items()})
        with_jobs = {node_id for node_id, _ in merged}
        return ClusterJobs(
            jobs=tuple(merged),
            nodes=tuple(
                node
                for node_id, node in jobs_by_node.items()
                if node_id in with_jobs or not (node.node.is_replaced or node.error == REMOVED_NODE)
            ),
            is_discovering=is_discovering,
        )

    async def _query_failed_nodes(
        self, peers: list[PeerNode], is_all: bool
    ) -> dict[NodeId, NodeJobs]:
        """List the jobs of the failed peers that answer on TCP. Those jobs need no recovery."""
        failed = [
            replace(peer, is_live=True) for peer in peers if not (peer.is_live or peer.has_left)
        ]
        results = await LISTING.ask_each(
            self.peers, failed, JobListRequest(is_all), all_seconds=_FAILED_SECONDS
        )
        listings = {}
        for peer in failed:
            result = results[peer.node_id]
            if not isinstance(result, PeerRequestFailed):
                listings[peer.node_id] = _node_jobs(peer, result)
        return listings


def _node_jobs(node: PeerNode, listing: JobList) -> NodeJobs:
    return NodeJobs(
        node=node,
        jobs=listing.jobs,
        more_count=listing.more_count,
        more_waiting_count=listing.more_waiting_count,
    )


def _is_row_of(row: ListedJob, workload: Workload) -> bool:
    return (row.scheduler or OWN, row.job) == (workload.manager, printable(workload.id))


def _observed_job(workload: Workload) -> ListedJob:
    labels = workload.labels
    return ListedJob(
        job=printable(workload.id),
        epoch=1,
        phase="running",
        state="running",
        name=printable(labels.get("pod", workload.name)),
        user=printable(labels.get("namespace") or labels.get("user", "")),
        priority=None,
        gpu_count=len(workload.gpus),
        submitted_unix_seconds=None,
        started_unix_seconds=None,
        ended_unix_seconds=None,
        why=allocation_source(workload),
        scheduler=workload.manager,
        gpu_uuids=workload.gpus,
    )


def _has_ended(held: HeldBackup) -> bool:
    return held.is_cancelled or held.backup.stopped_state in (JobState.STOPPED, JobState.FAILED)


def _cancelled_job(held: HeldBackup) -> ListedJob:
    """Return the row of a job that an operator cancelled after its node's removal."""
    return replace(
        held_job(held),
        phase=Phase.ENDED.value,
        state=JobState.STOPPED.value,
        is_cancelled=True,
        why="the node was removed, and the job was then cancelled",
        stopped_state="",
        last_state="",
        backup=None,
    )


def held_job(
    held: HeldBackup, *, is_removed: bool = False, is_slow: bool = False, was_running: bool = False
) -> ListedJob:
    """Return the row of a job whose node does not answer, and of which only a backup is known.

    `is_slow` means that the node is not declared failed, and `was_running` that its last listing
    showed the job as running.
    """
    backup = held.backup
    is_unprotected = not held.has_spec or bool(held.refusal)
    advice = _held_advice(held, is_unprotected=is_unprotected, is_removed=is_removed)
    if is_slow:
        advice = "its node has not answered in time, but is not declared failed; try again"
    last_state = _last_state(backup)
    if was_running and last_state == JobState.QUEUED:
        last_state = JobState.RUNNING.value
    reason = backup.stopped_reason
    story = f"{last_state} ({reason})" if reason not in ("", last_state) else last_state
    return ListedJob(
        job=backup.job,
        epoch=backup.epoch,
        phase=JobState.HELD.value,
        state=JobState.HELD.value,
        name=backup.name,
        user=backup.user or str(backup.uid),
        priority=backup.priority,
        gpu_count=backup.gpu_count,
        submitted_unix_seconds=backup.submitted_unix_seconds,
        started_unix_seconds=None,
        ended_unix_seconds=backup.ended_unix_seconds,
        why=f"last known state: {story}; {advice}" if last_state else advice,
        last_state=last_state,
        stopped_state=backup.stopped_state,
        backup={"is_unprotected": is_unprotected, "advice": advice},
    )


def _last_state(backup: JobBackup) -> str:
    """Return the job's state when its backup was sent; empty if the backup does not show it."""
    if backup.stopped_state:
        return backup.stopped_state
    if backup.running_unix_seconds is not None:
        return JobState.RUNNING.value
    return "" if backup.attempts else JobState.QUEUED.value


def _held_advice(held: HeldBackup, *, is_unprotected: bool, is_removed: bool) -> str:
    """Say what to do about a job whose node is down. Only a removed node's can be cancelled."""
    backup = held.backup
    cancel = f"esnode job cancel {backup.job}"
    if is_unprotected:
        reason = held.refusal_text if held.refusal else backup.unprotected_reason
        # Cancel first, or a holder that comes back could let a recovery start a second copy.
        steps = f"{cancel}, then" if is_removed else "recover the node, cancel this job, and"
        return (
            f"unprotected: {reason}; if the node is off for good: {steps} submit it to another node"
        )
    node = backup.node_name or backup.node[:8]
    advice = f"if the node is off for good: esnode cluster recover {node} --powered-off"
    if is_removed:
        advice += f"; if that has failed: {cancel}"
    return advice


def _sharing_text(sharer_count: int) -> str:
    """Mark a shared job, because its speed covers only power limits, and not its neighbours."""
    if not sharer_count:
        return ""
    return f"shares its GPU with {counted(sharer_count, 'other job')}"
