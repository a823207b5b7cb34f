"""Cluster-wide job listing, with bounded concurrency, timeouts and a short cache."""

from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import field
from typing import Any

import trio

from cluster.base.ids import NodeId
from cluster.base.rows import printable
from cluster.base.structs import dataclass, replace
from cluster.identity.chains import NodeIdentity
from cluster.status.work import GpuCounts, WorkDigest
from esnode.base.text import counted
from esnode.base.thread_pools import thread_pool
from esnode.federation.fanout import CONCURRENT_REQUESTS_MAX, TIMED_OUT
from esnode.federation.peers import PeerAccess, PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queries.held_rows import has_ended, held_job
from esnode.jobs.cluster.queries.job_index import JobIndex
from esnode.jobs.cluster.queries.job_speed import estimate_speed
from esnode.jobs.cluster.queries.listing_wire import (
    LISTING,
    JobList,
    JobListRequest,
    ListedJob,
    listed,
)
from esnode.jobs.cluster.queries.merging import (
    NO_NODE_ID,
    ClusterJobs,
    NodeJobs,
    merged,
)
from esnode.jobs.cluster.queries.selection import Entry, entry_of_row, response
from esnode.jobs.cluster.queries.work_digest import (
    unlisted_work,
    without_start_up_speed,
    work_digest,
)
from esnode.jobs.cluster.recovery.recovery import HeldBackup
from esnode.jobs.inventory.faulty_gpus import faulty_gpus_of
from esnode.jobs.inventory.holders import allocation_source
from esnode.jobs.inventory.workloads import OWN, Workload
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.placement.learned_curves import LearnedCurves
from esnode.jobs.placement.running_curve import running_curve
from esnode.model.coded_reasons import Why, WhyCode
from esnode.model.documents.jobs import REMOVED_NODE
from esnode.model.job_states import LIVE_PHASES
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
"""Timeout for the first answers of all nodes, and again for their further ones."""
ROWS_MAX = 20_000
"""Beyond this, no node is asked for further rows."""
ROWS_ON_THE_LOOP_MAX = 2000
"""More rows are handled in a thread, because they would delay the loop that lowers caps."""
CACHE_SECONDS = 1.0
"""Minimum cache lifetime."""
_FAILED_SECONDS = 0.5
"""Timeout for the nodes that were declared failed."""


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
    _cache: dict[tuple[JobListRequest, str, str], tuple[float, ClusterJobs]] = field(
        default_factory=dict
    )
    """Expiry time and cached result, by request, rack and node."""
    _index: JobIndex = field(default_factory=JobIndex)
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
        """Return those of this node's wanted jobs that fit into a response."""
        entries: list[Entry[Any]] = [
            *self._index.entries(self.work, request),
            *(
                entry_of_row(job, job)
                for job in (*self.scheduler_jobs(request.is_all), *self._observed_jobs())
            ),
        ]
        return response(entries, request, self._row_of)

    def _row_of(self, job: Job | ListedJob) -> ListedJob:
        row = job if isinstance(job, ListedJob) else listed(self.work.view(job.id))
        return self._with_usage(row)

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
            return replace(row, limited_by=GPU_FAULT, why=fault.why.text, coded_why=fault.why)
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
            if sharer_count > 1 and not row.why:
                # The job's speed covers only power limits, and not its neighbours.
                others = sharer_count - 1
                row = replace(
                    row,
                    why=f"shares its GPU with {counted(others, 'other job')}",
                    coded_why=Why.of(WhyCode.GPU_SHARED, other_count=others),
                )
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
        self, request: JobListRequest, *, rack: str = "", node: str = ""
    ) -> ClusterJobs:
        """List the wanted jobs of all nodes, of one rack's, or of the nodes with one name.

        Raises:
            PeerRequestFailed: this node is not in a cluster.
        """
        async with self._querying:
            local_node = self.peers.own()
            if local_node is None:
                raise PeerRequestFailed(self.peers.why_not_now())
            started_at = self.clock()
            until, listing = self._cache.get((request, rack, node), (0.0, None))
            if listing is None or started_at >= until:
                listing = await self._query_nodes(local_node, request, rack, node)
                now = self.clock()
                self._cache = {key: entry for key, entry in self._cache.items() if entry[0] > now}
                # Cache slow listings longer, so that querying takes at most half the time.
                until = now + max(CACHE_SECONDS, now - started_at)
                self._cache[request, rack, node] = until, listing
            return listing

    async def list_own_jobs(self, request: JobListRequest, name: str) -> ClusterJobs:
        """List the wanted jobs of a node outside a cluster."""
        node = PeerNode(node_id=NO_NODE_ID, name=name, rack="")
        nodes = {node.node_id: NodeJobs.of(node, self.own_jobs(request), request)}
        await self._read_further(nodes, request, node.node_id)
        return await _merge(list(nodes.values()), request)

    async def _query_nodes(
        self, local_node: PeerNode, request: JobListRequest, rack: str, name: str
    ) -> ClusterJobs:
        """Ask the nodes in a scope. Backups stand in for those that do not answer."""

        def is_in_scope(node: PeerNode) -> bool:
            return rack in ("", node.rack) and name in ("", node.name)

        nodes = {}
        if is_in_scope(local_node):
            nodes[local_node.node_id] = NodeJobs.of(local_node, self.own_jobs(request), request)
        is_discovering = self.is_discovering()
        others = list(filter(is_in_scope, self.peers.others()))
        others.sort(key=lambda peer: (peer.name, peer.node_id))
        results = await LISTING.ask_each(
            self.peers, others, request, node_seconds=NODE_SECONDS, all_seconds=ALL_SECONDS
        )
        for peer in others:
            if isinstance(result := results[peer.node_id], PeerRequestFailed):
                nodes[peer.node_id] = NodeJobs(
                    node=peer, error=str(result), is_slow=result.code == TIMED_OUT
                )
            else:
                if set(request.filters) <= {"is_folded", "limit"}:
                    running = (job.job for job in result.jobs if job.phase in LIVE_PHASES)
                    self._seen_running[peer.node_id] = frozenset(running)
                nodes[peer.node_id] = NodeJobs.of(peer, result, request)

        # A node that counts as failed may still answer. If it does, its own list replaces the
        # backups.
        silent_node_ids = [node_id for node_id, node in nodes.items() if node.error]
        backups = [
            held
            for held in (await self.held_jobs(silent_node_ids) if self.held_jobs else ())
            if request.is_all or not has_ended(held)
        ]
        owners = {held.backup.node for held in backups}
        answering_after_all = await self._query_failed_nodes(
            [peer for peer in others if peer.node_id.hex() in owners], request
        )
        nodes |= answering_after_all
        held_rows: dict[NodeId, list[ListedJob]] = {}
        for held in backups:
            if (node_id := NodeId.parse(held.backup.node)) in answering_after_all:
                continue
            removed = PeerNode(node_id=node_id, name=held.backup.node_name, rack="", is_live=False)
            if node_id not in nodes and not is_in_scope(removed):  # it belongs to no rack
                continue
            node = nodes.setdefault(node_id, NodeJobs(node=removed, error=REMOVED_NODE))
            if held.has_spec or request.is_all or node.error != REMOVED_NODE:
                row = held_job(
                    held,
                    is_removed=node.error == REMOVED_NODE,
                    is_slow=node.is_slow,
                    was_running=held.backup.job in self._seen_running.get(node_id, ()),
                )
                held_rows.setdefault(node_id, []).append(row)
        for node_id, rows in held_rows.items():
            nodes[node_id] = replace(nodes[node_id], jobs=(*nodes[node_id].jobs, *rows))

        await self._read_further(nodes, request, local_node.node_id)
        listing = await _merge(list(nodes.values()), request)
        return replace(listing, is_discovering=is_discovering)

    async def _read_further(
        self, nodes: dict[NodeId, NodeJobs], request: JobListRequest, own_id: NodeId
    ) -> None:
        """Ask again the nodes whose wanted jobs did not fit. The rest stays in `more_count`."""
        rows_count = sum(len(node.jobs) for node in nodes.values())
        limiter = trio.CapacityLimiter(CONCURRENT_REQUESTS_MAX)

        async def read(node_id: NodeId) -> None:
            nonlocal rows_count
            while rows_count < ROWS_MAX and (further := nodes[node_id].next_request(request)):
                async with limiter:
                    if node_id == own_id:
                        listing = self.own_jobs(further)
                    else:
                        try:
                            listing = await LISTING.ask(self.peers, node_id, further)
                        except PeerRequestFailed:
                            return
                rows_count += len(listing.jobs)
                nodes[node_id] = nodes[node_id].continued(listing)

        with trio.move_on_after(ALL_SECONDS):
            async with trio.open_nursery() as nursery:
                for node_id, node in nodes.items():
                    if node.last is not None:
                        nursery.start_soon(read, node_id)

    async def _query_failed_nodes(
        self, peers: list[PeerNode], request: JobListRequest
    ) -> dict[NodeId, NodeJobs]:
        """List the jobs of the failed peers that answer on TCP. Those jobs need no recovery."""
        failed = [
            replace(peer, is_live=True) for peer in peers if not (peer.is_live or peer.has_left)
        ]
        results = await LISTING.ask_each(self.peers, failed, request, all_seconds=_FAILED_SECONDS)
        listings = {}
        for peer in failed:
            result = results[peer.node_id]
            if not isinstance(result, PeerRequestFailed):
                listings[peer.node_id] = NodeJobs.of(peer, result, request)
        return listings


async def _merge(nodes: list[NodeJobs], request: JobListRequest) -> ClusterJobs:
    if sum(len(node.jobs) for node in nodes) <= ROWS_ON_THE_LOOP_MAX:
        return merged(nodes, request)
    return await trio.to_thread.run_sync(merged, nodes, request, limiter=thread_pool(__name__))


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
