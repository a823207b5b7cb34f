"""Finds the best node in the cluster for locally queued jobs.

A job is accepted where it is submitted and may migrate before it first starts. Each destination
reserves its own capacity, so no GPU is assigned twice. A job asks only for GPUs that the cluster's
order (`ClusterQueue`) gives to it or to no job.

Terms:

- A *search* asks peers for their capacity, and ranks them for one job.
- A job with *patience* (`placement.patience`) prefers to wait for faster GPUs for a while, instead
  of starting at once on slower ones.
- *Pace* is the speed that a job would have on a node.
- A *machine* is a `NodeCapacity`: one node's report of its GPUs, CPUs, memory and power.
"""

import os
import random
import re
import textwrap
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from dataclasses import field

import structlog
import trio

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from esnode.base.beat import until_snapshot
from esnode.federation.fanout import ask_peers
from esnode.federation.peers import PeerAccess, PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queue.feasibility import Feasibility, FeasibilityChecker, by_reason
from esnode.jobs.cluster.queue.node_selection import (
    FreeGpus,
    NodeOption,
    better_nodes,
    can_preempt_on,
    candidates,
    fastest_of,
    fits_when_empty,
    preemption_nodes,
    rank,
    why_patient,
)
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.machine_wire import CAPACITY
from esnode.jobs.migration.outbound_manager import OutboundManager
from esnode.jobs.migration.replicas import original_of
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.outcome import retry_in_seconds
from esnode.jobs.model.spec import newest_field
from esnode.jobs.placement.cluster_queue import ClusterQueue
from esnode.jobs.placement.learned_curves import LearnedCurves
from esnode.jobs.placement.local_scheduler import LocalScheduler
from esnode.jobs.placement.machine import resource_request_of
from esnode.jobs.placement.requirements import is_selected
from esnode.jobs.placement.rules.filters import BusyGpus
from esnode.jobs.placement.rules.machine import NodeCapacity
from esnode.jobs.placement.rules.patience import NodeSpeed, is_patient
from esnode.jobs.placement.rules.queue_report import NODES_MAX
from esnode.jobs.placement.rules.queueing import order
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.rules.sharing import SHARED_JOBS_MAX
from esnode.jobs.process.runnable import needed_marker
from esnode.model.job_states import Phase

log = structlog.get_logger("esnode.jobs")

"""The peer RPC kind."""
SEARCHING = "checking other nodes for a better placement"
POLL_SECONDS = 1.0
ASK_SECONDS = 1.5
"""How long a job waits for peer responses before starting locally."""
RETRY_SECONDS = (5.0, 10.0, 20.0, 30.0)
"""Delays between placement attempts; the last one repeats."""
AT_ONCE_MAX = 4
"""Limit on concurrent searches."""
OFFERS_MAX = 3
"""Destinations tried in sequence per placement attempt."""
PATIENT_SECONDS = 5.0
"""Retry interval for a job that waits for faster GPUs."""
FIRST_LOOK_SECONDS = 15.0
"""How long a job with `placement.patience` waits for its first cluster search."""
BEGIN_SECONDS = 30.0
"""Time a newly arrived job gets to start before it may be forwarded again."""
SEARCH_RESULTS_MAX = 500
"""Limit on retained search results."""
_REASON_CHARACTERS_MAX = 120
"""Of one node's reason in a job list; `esnode job explain` has the full text."""
_PREFLIGHT_SECONDS = 10.0
STALE_SECONDS = 1.0
"""Cache lifetime of a peer's capacity report; jobs often arrive in bursts."""
_TURN_RETRY_SECONDS = 1.0
"""Retry interval for a job whose turn has come on another node."""
_NOT_ITS_TURN = "its free GPUs are reserved for other jobs"
"""Those jobs may be about to start, and so have no position ahead of this one."""


@dataclass(slots=True)
class _SearchState:
    tries: int = 0
    next_at: float = 0.0
    is_first_search_done: bool = False
    """Whether the first search has finished."""
    pace: NodeSpeed = field(default_factory=NodeSpeed)
    """Best speed on another node, for a job with patience."""
    refused_preemption: set[str] = field(default_factory=set)
    """Nodes that refused to preempt for the job."""
    feasibility: Feasibility | None = None
    """Known once the job has had to wait."""
    turn: tuple[str, bool] = ("", False)
    """The peer that the order last gave the job, and whether for a start."""
    peer_to_join: str = ""
    """The peer that last reported room for the job on a shared GPU."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _CapacityReports:
    own: NodeCapacity | None = None
    others: tuple[NodeCapacity, ...] = ()
    silent: tuple[str, ...] = ()
    """The names of the nodes that were asked and did not answer."""
    not_asked_count: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacementSearch:
    """The result of a job's last placement search."""

    options: tuple[NodeOption, ...]
    silent: tuple[str, ...]
    """Nodes that did not answer."""
    not_asked_count: int
    """Nodes skipped as too small, full, or beyond the query limit."""
    at_seconds: float


def _why_skipped(peer: PeerNode) -> str:
    """Return why a search may skip a live peer that is not full."""
    if peer.why_unsupported:
        return peer.why_unsupported
    if not peer.is_healthy:
        return "degraded or suspect (recent restarts or missed probes)"
    state = peer.state
    if state and state.gpu_healthy_count not in (None, state.gpu_count):
        return f"{state.gpu_healthy_count} of {state.gpu_count} GPUs are healthy"
    return ""


def describe_full_nodes(reasons: Mapping[str, str], busy: Mapping[str, BusyGpus]) -> str:
    """Sum up several nodes whose GPUs are all allocated; empty if any has another reason.

    `reasons` has each node's reason, and `busy` the GPU counts of those that mean a busy node.
    """
    full = [gpus for gpus in map(busy.get, reasons.values()) if gpus and not gpus.free_count]
    if len(reasons) < 2 or len(full) < len(reasons):
        return ""
    return f"all {sum(gpus.total_count for gpus in full)} GPUs of {len(full)} nodes are allocated"


def _can_use_any_gpu(job: Job) -> bool:
    """Otherwise the cluster's count of free GPUs would include some that the job cannot use."""
    spec = job.spec
    if spec is None or spec.nodes or spec.racks or spec.is_pinned:
        return False
    return not (spec.gpu_models or spec.gpu_memory_bytes)


def summarize_refusals(reasons: Mapping[str, str], busy_reasons: Container[str]) -> str:
    """Join the reasons for which nodes cannot start a job, by node name, into one line.

    Busy nodes name their own jobs, so each would count as a reason of its own. They are summed up
    last, because a listing cuts the line and the other reasons are those that an operator can fix.
    """
    busy = {name: reason for name, reason in reasons.items() if reason in busy_reasons}
    others = {
        name: brief_reason(name, reason) for name, reason in reasons.items() if name not in busy
    }
    if len(busy) == 1:
        busy_text = by_reason({name: brief_reason(name, reason) for name, reason in busy.items()})
    else:
        busy_text = by_reason(dict.fromkeys(busy, "busy with other jobs"))
    return "; ".join(filter(None, (by_reason(others), busy_text)))


def brief_reason(node: str, reason: str) -> str:
    """Shorten a reason that follows its node's name, so that equal reasons are grouped."""
    subject = rf"{re.escape(node)} (is|cannot start the job:)|job starts are blocked on the node:"
    reason = re.sub(rf"^({subject}) ", "", reason)
    reason = re.sub(r"(GPU-[0-9a-f]{8})-[0-9a-f-]{27}", r"\1", reason)
    return textwrap.shorten(
        reason, _REASON_CHARACTERS_MAX, placeholder="...", break_on_hyphens=False
    )


@dataclass(slots=True, kw_only=True, eq=False)
class ClusterScheduler:
    """Offers this node's queued jobs to better nodes.

    `run` starts a search (`_search`) for each queued job that is due. A search asks a few peers for
    their capacity, ranks them together with this node, and offers the job to the best of them
    through `outbound`. If no node has room, a later search offers the job to a node where it can
    preempt. Searches repeat with backoff, and sooner when gossip shows newly free GPUs.

    The local scheduler keeps starting jobs meanwhile. It consults `why_held_back`, so that a new
    job waits for its first search, and `wait_reason` to explain a wait.
    """

    work: WorkloadManager
    local_scheduler: LocalScheduler
    curves: LearnedCurves = field(default_factory=LearnedCurves)
    peers: PeerAccess
    outbound: OutboundManager
    clock: Callable[[], float]
    unix_clock: Callable[[], float]
    rng: random.Random
    why_closed: Callable[[], str]
    """Why this node accepts no new jobs; empty if it does."""
    checker: FeasibilityChecker | None = None
    queue: ClusterQueue = field(default_factory=ClusterQueue)
    wait_for_queue: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
    """Returns once `queue` covers the latest jobs of this node and of its peers."""
    _offering: trio.Lock = field(default_factory=trio.Lock)
    """Lets one job at a time choose between equivalent jobs; see `_send_in_order`."""
    _sought: dict[JobId, _SearchState] = field(default_factory=dict)
    """The retry state of each queued job whose search has begun."""
    _looked: dict[JobId, PlacementSearch] = field(default_factory=dict)
    """The result of each job's last search, oldest first."""
    _free: FreeGpus = field(default_factory=FreeGpus)
    """Detects that gossip shows more free GPUs than before."""
    _awaiting_first_search: dict[JobId, str] = field(default_factory=dict)
    """The jobs that must not start here during their first search, with the reason."""
    _searching: set[JobId] = field(default_factory=set)
    """The jobs whose search is in progress."""
    _capacity_cache: dict[tuple[NodeId, bytes], tuple[float, NodeCapacity]] = field(
        default_factory=dict
    )
    """Capacity reports with their time of arrival, by node and job owner."""
    _woken: trio.Event = field(default_factory=trio.Event)
    _shared_reason: tuple[object, str] = (None, "")
    """The wait reason that was last computed for a group, with its inputs."""
    _live_nodes: Sequence[str] = ()
    """The IDs of the live peers, when searches were last due."""
    _pruned_revision: int = -1
    """Of the job table, when `_sought` was last pruned."""
    _ready_at: float | None = None
    """When outbound migration became available; None until then."""

    def why_held_back(self) -> Mapping[JobId, str]:
        """Return jobs that must wait for the cluster search before starting, with reasons."""
        jobs = self.work.job_table.held(Phase.QUEUED)
        return {
            **{job.id: SEARCHING for job in jobs if self._awaits_first_query(job)},
            **self._awaiting_first_search,
        }

    def pace_elsewhere(self, job: JobId) -> NodeSpeed:
        """Return the job's best speed on another node, from the last search."""
        search_state = self._sought.get(job)
        return NodeSpeed() if search_state is None else search_state.pace

    def has_able_node(self, job: JobId) -> bool | None:
        """Whether any node could run a queued job if it were idle; None if that is not known."""
        search_state = self._sought.get(job)
        feasibility = search_state.feasibility if search_state else None
        return None if feasibility is None else bool(feasibility.able)

    def looked_for(self, job: JobId) -> PlacementSearch | None:
        """Return the job's last search result, if any."""
        return self._looked.get(job)

    def wait_reason(self, job: Job, local_reason: str) -> str:
        """Return why no node starts a queued job; empty if one can, or only this node counts."""
        if self.queue.is_kept_out(job):
            return ""
        reason = self._cluster_wait_reason(job, local_reason)
        leaving = self.queue.describe_leaving_ahead(job, self.unix_clock())
        return "; ".join(filter(None, (reason, leaving)))

    def _cluster_wait_reason(self, job: Job, local_reason: str) -> str:
        if reason := self._searched_wait_reason(job, local_reason):
            return reason
        # A job far back in the queue makes no search, and this node's GPUs are not its only ones.
        is_waiting = self.queue.peers and not self.queue.is_starting(job.id)
        if (
            is_waiting
            and _can_use_any_gpu(job)
            and local_reason in self.local_scheduler.busy_reasons
        ):
            return f"waiting for its turn, with {self.queue.describe_free_gpus()}"
        return ""

    def _searched_wait_reason(self, job: Job, local_reason: str) -> str:
        group, index = self.queue.place_of(job.id) or (None, 0)
        if group is None or not index or group.jobs[0].id not in self._looked:
            return self._own_wait_reason(job, local_reason)
        # Only the first job of a group keeps searching, and a listing asks for thousands of them.
        key = group.jobs[0].id, local_reason, self.clock() // POLL_SECONDS
        if self._shared_reason[0] != key:
            self._shared_reason = key, self._own_wait_reason(group.jobs[0], local_reason)
        return self._shared_reason[1]

    def _own_wait_reason(self, job: Job, local_reason: str) -> str:
        search_state = self._sought.get(job.id)
        search = self._looked.get(job.id)
        if (
            not search_state
            or not search
            or not search_state.feasibility
            or self.outbound.refusal_reason(job)
        ):
            return ""
        if not search_state.feasibility.able:
            return search_state.feasibility.reason
        if any(option.score is not None for option in search.options):
            return ""

        # Collect a reason for each node: from the search, from this node, and from the check of
        # what the nodes can ever run, which overrides the others.
        reasons = {option.name: option.reason for option in search.options}
        own = self.local_scheduler.node()
        reasons[own.name] = local_reason
        if job.spec is not None and not is_selected(job.spec, own.id, own.name, own.rack):
            del reasons[own.name]
        reasons |= dict.fromkeys(search.silent, "no answer")
        # A node may have failed since it was last asked. A successor can have its name.
        peers = self.peers.others()
        down = {peer.name for peer in peers if not peer.is_live}
        down -= {peer.name for peer in peers if peer.is_live} | {own.name}
        down &= {*reasons, *search_state.feasibility.able}
        reasons |= dict.fromkeys(down, "down") | search_state.feasibility.unable

        # Add the live peers that were not queried for a known reason.
        skipped = {
            peer.name: reason
            for peer in peers
            if peer.is_live
            and (reason := _why_skipped(peer))
            and peer.name not in reasons
            and (not job.spec or is_selected(job.spec, peer.node_id.hex(), peer.name, peer.rack))
        }
        reasons |= skipped

        is_restricted = job.spec is not None and (job.spec.nodes or job.spec.racks)
        unasked_count = 0 if is_restricted else max(0, search.not_asked_count - len(skipped))
        unasked = f"other nodes, full or not asked: {unasked_count}" if unasked_count else ""
        busy = self.local_scheduler.busy_reasons | {
            option.reason: option.busy for option in search.options if option.busy
        }
        summary = describe_full_nodes(reasons, busy) or summarize_refusals(reasons, busy)
        return "; ".join(filter(None, (summary, unasked))) or "the nodes are full"

    def wake(self) -> None:
        """Trigger a search after a submission."""
        for job in self._due():
            if job.id not in self._sought:
                self._hold_back(job)
        self._woken.set()

    def follow_plan(self) -> None:
        """Handle a change to the cluster's order."""
        if not self.work.why_closed:  # a shutdown would abandon the peer's reservation
            self._woken.set()

    def may_claim_elsewhere(self, job: Job) -> bool:
        """Whether the order may give a queued job the GPUs of another node."""
        return job.id in self.outbound.migrations or self._may_leave(job)

    async def run(self) -> None:
        """Schedule queued jobs until cancelled."""
        await self.work.started.wait()
        limiter = trio.CapacityLimiter(AT_ONCE_MAX)
        async with trio.open_nursery() as nursery:
            while True:
                self._woken = trio.Event()
                if self.work.job_table.held(Phase.QUEUED):
                    self._retry_on_free_capacity()
                    self._retry_on_turn()
                    self._retry_on_shared_room()
                    for job in self._due():
                        self._hold_back(job)
                        self._searching.add(job.id)
                        nursery.start_soon(self._search, job.id, limiter)
                self._drop_stale_state()
                with until_snapshot(POLL_SECONDS):
                    await self._woken.wait()

    async def rank_nodes(
        self, job: Job, *, with_full: bool = False, include: str = ""
    ) -> list[NodeOption]:
        """Query candidate nodes for a job and rank them, best first."""
        # `with_full` also asks nodes without free GPUs; `include` is a node ID to ask in any case.
        if job.spec is None:  # declined jobs have no spec
            return []
        reports = await self._collect_reports(job, are_full_asked=with_full, known=include)
        return rank(self.curves.request_of(job), reports.own, reports.others, self.unix_clock())

    async def preflight(self, job: Job, options: Sequence[NodeOption]) -> list[NodeOption]:
        """Rule out the peers that would refuse the job or its checkpoint; eligible nodes first."""
        checked = self._without_refusing(job, options)

        async def check(index: int, option: NodeOption) -> None:
            if reason := await self.why_refused(job, NodeId(bytes.fromhex(option.node))):
                checked[index] = replace(option, score=None, reason=reason, terms=())

        async with trio.open_nursery() as nursery:
            for index, option in enumerate(checked):
                if option.score is not None and not option.is_own:
                    nursery.start_soon(check, index, option)
        return sorted(checked, key=lambda option: option.score is None)

    async def why_refused(self, job: Job, node: NodeId) -> str:
        """Return why a peer would refuse a job or its checkpoint even with free capacity."""
        if reason := self.outbound.why_avoided(job.id, node):
            return reason
        # A slow check rules out nothing: the migration repeats it before the stop.
        with trio.move_on_after(_PREFLIGHT_SECONDS):
            return await self.outbound.checkpoint_of.refusal_reason(job, node)
        return ""

    async def all_capacities(self, job: Job) -> list[NodeCapacity]:
        """Return the capacity of every peer that a job may use, up to the size of one order."""
        own = self.peers.own()
        if own is None or job.spec is None:
            return []
        peers = [
            peer
            for peer in self.peers.others()
            if peer.is_live
            and peer.is_healthy
            and not peer.why_unsupported
            and is_selected(job.spec, peer.node_id.hex(), peer.name, peer.rack)
        ]
        peers.sort(key=lambda peer: peer.rack != own.rack)
        return await self._ask_all(peers[:NODES_MAX], job.owner)

    def _without_refusing(self, job: Job, options: Sequence[NodeOption]) -> list[NodeOption]:
        """Rule out the peers that keep refusing the job, so that the next best one is tried."""
        checked = list(options)
        for index, option in enumerate(options):
            if option.score is None or option.is_own:
                continue
            if reason := self.outbound.why_avoided(job.id, NodeId(bytes.fromhex(option.node))):
                checked[index] = replace(option, score=None, reason=reason, terms=())
        return checked

    async def destinations(self, job: Job, *, include: str = "") -> tuple[NodeCapacity, ...]:
        """The current capacity of the other candidates for a job, and of the node `include`."""
        return (await self._collect_reports(job, known=include)).others

    async def _collect_reports(
        self, job: Job, *, are_full_asked: bool = False, known: str = ""
    ) -> _CapacityReports:
        """Collect capacity reports from candidate peers and, unless draining, this node."""
        local_node = self.peers.own()
        if local_node is None:
            return _CapacityReports()
        request = self.curves.request_of(job)
        others = self.peers.others()
        rotation = self.rng.randrange(256)
        chosen = candidates(
            request, local_node, others, rotation, are_full_asked=are_full_asked, known=known
        )
        machines = await self._ask_all(chosen, job.owner)
        snapshot = self.work.snapshot
        own_machine = None
        if snapshot is not None and not self.why_closed():
            now = self.unix_clock()
            own_machine = self.local_scheduler.machine_with_yields(
                self.work.job_table, snapshot, now
            )
        reporting_nodes = [node.node for node in machines]
        spec = job.spec
        eligible = sum(
            peer.is_live
            and (not spec or is_selected(spec, peer.node_id.hex(), peer.name, peer.rack))
            for peer in others
        )
        return _CapacityReports(
            own=own_machine,
            others=tuple(machines),
            silent=tuple(peer.name for peer in chosen if peer.node_id.hex() not in reporting_nodes),
            not_asked_count=max(0, eligible - len(chosen)),
        )

    def _due(self) -> list[Job]:
        """Return queued jobs that are due for a search and may migrate."""
        local_node = self.peers.own()
        if local_node is None or self.peers.why_not_now() or self.work.error:
            return []
        self._live_nodes = [peer.node_id.hex() for peer in self.peers.others() if peer.is_live]
        if not self._live_nodes:
            return []
        now = self.clock()
        due = []
        for job in self.work.job_table.held(Phase.QUEUED):
            search_state = self._sought.get(job.id)
            if (search_state and search_state.next_at > now) or job.id in self._searching:
                continue
            if search_state and self.queue.has_nowhere_to_go(job.id, self._live_nodes):
                search_state.next_at = now + RETRY_SECONDS[-1]
            elif self._may_leave(job):
                due.append(job)
        return due

    def _retry_on_turn(self) -> None:
        """Search at once for each job to which the order has just given GPUs of a peer."""
        now = self.clock()
        for job_id, turn in self.queue.own_turns.items():
            search_state = self._sought.get(job_id)
            if search_state is None or job_id in self._searching:
                continue
            if turn.node in self.queue.peers:
                if search_state.turn != (turn.node, turn.is_start):
                    search_state.next_at = now
                elif turn.is_start:
                    search_state.next_at = min(search_state.next_at, now + _TURN_RETRY_SECONDS)
            search_state.turn = turn.node, turn.is_start

    def _retry_on_shared_room(self) -> None:
        """Search at once for each shared job for which a peer has begun to report room."""
        for group in self.queue.groups.values():
            for job in group.jobs[:SHARED_JOBS_MAX] if group.spec.is_gpu_shared else ():
                search_state = self._sought.get(job.id)
                if search_state is None or job.id in self._searching:
                    continue
                peer = self._peer_to_join(job)
                if peer and peer != search_state.peer_to_join:
                    search_state.next_at = self.clock()
                search_state.peer_to_join = peer

    def _peer_to_join(self, job: Job) -> str:
        """Return the ID of a peer that reports room on a shared GPU; empty if none does."""
        return next(
            (node for node in self.queue.nodes_to_join(job) if node in self.queue.peers), ""
        )

    def _turn_node(self, job_id: JobId) -> str:
        """Return the ID of the peer on which a job may start or holds GPUs; empty if none."""
        turn = self.queue.own_turns.get(job_id)
        return turn.node if turn and turn.node in self.queue.peers else ""

    def _may_leave(self, job: Job) -> bool:
        return (
            not self._has_just_arrived(job)
            and not self.queue.is_kept_out(job)
            # Until its retry is due, a job has no place in the order, and could pass every job.
            and not retry_in_seconds(job, self.unix_clock())
            and original_of(job, self.work.job_table) is None
            and not self.outbound.refusal_reason(job)
        )

    def _retry_on_free_capacity(self) -> None:
        """Retry the head of the queue immediately when peers report more free GPUs."""
        now = self.clock()
        if not self._free.are_more(self.peers.others(), now):
            return
        jobs = [job for job in self.work.job_table.held(Phase.QUEUED) if self._may_leave(job)]
        for request in order(map(resource_request_of, jobs), self.unix_clock())[:AT_ONCE_MAX]:
            if (search_state := self._sought.get(JobId(request.job))) is not None:
                search_state.next_at = min(search_state.next_at, now)

    def _has_just_arrived(self, job: Job) -> bool:
        """Prevents two equally ranked nodes from passing a job back and forth."""
        since = self.unix_clock() - job.submitted_unix_seconds
        return self.queue.is_placed_here(job) and not job.attempt and 0.0 <= since < BEGIN_SECONDS

    def _hold_back(self, job: Job) -> None:
        """Delay a local start for the first search only."""
        if job.id not in self._sought and not job.from_node and not job.attempt:
            self._awaiting_first_search[job.id] = SEARCHING

    def _awaits_first_query(self, job: Job) -> bool:
        """Return whether a job should wait for its first search before it starts here.

        That applies to a patient job, which may wait for a faster node, if it can migrate. The wait
        ends after `FIRST_LOOK_SECONDS`.
        """
        assert job.spec is not None
        if not job.spec.patience_seconds or self.queue.is_kept_out(job):
            return False
        search_state = self._sought.get(job.id)
        now = self.unix_clock()
        if (
            not is_patient(self.curves.request_of(job), now)
            or job.spec.is_pinned
            or self._has_just_arrived(job)
        ):
            return False
        is_ready = self.outbound.is_ready
        has_joined = self.peers.own() is not None  # until then, no job can migrate
        if (search_state is not None and search_state.is_first_search_done) or (
            is_ready and has_joined and self.outbound.refusal_reason(job)
        ):
            return False

        # Count from the start of the job's wait or from this node's readiness to migrate,
        # whichever is later.
        if self._ready_at is None and is_ready:
            self._ready_at = self.clock()
        ready_seconds = 0.0 if self._ready_at is None else self.clock() - self._ready_at
        waited_seconds = min(ready_seconds, now - job.waits_since_unix_seconds)
        return waited_seconds < FIRST_LOOK_SECONDS and self.peers.has_others()

    async def _search(self, job_id: JobId, limiter: trio.CapacityLimiter) -> None:
        """Look for a better node for a queued job, and send the job there.

        The steps are: query the nodes, rank them, record the result for `job explain`, and send the
        job to a node that is better and fast enough. On a retry that finds no room, try to preempt.
        """
        search_state = self._sought.setdefault(job_id, _SearchState())
        retry_seconds = RETRY_SECONDS[min(search_state.tries, len(RETRY_SECONDS) - 1)]
        search_state.tries += 1
        # Jitter keeps the searches of many jobs from running in step.
        search_state.next_at = self.clock() + retry_seconds * self.rng.uniform(0.8, 1.2)
        is_skipped = False
        try:
            async with limiter:
                job = self.work.job_table.get(job_id)
                if job is None or job.phase is not Phase.QUEUED:
                    return
                # After a restart, thousands of jobs are due before the peers' queues are known.
                if is_skipped := self.queue.has_nowhere_to_go(job_id, self._live_nodes):
                    return
                # On retries, include full nodes: the job may be able to preempt there.
                if job.shares_gpu:  # only the peers' queue reports tell of their shared GPUs
                    await self.wait_for_queue()
                turn_node = self._peer_to_join(job) or self._turn_node(job_id)
                self._forget_capacity_of(turn_node)
                reports = await self._collect_reports(
                    job,
                    are_full_asked=search_state.tries > 1 or job.shares_gpu,
                    known=turn_node or search_state.pace.node,
                )
                await self.wait_for_queue()
                now = self.unix_clock()
                search_state.pace = self._best_remote_speed(
                    search_state.pace, self.curves.request_of(job), reports.others, now
                )
                request = replace(
                    self.curves.request_of(job),
                    pace_elsewhere=search_state.pace.work,
                    fastest_elsewhere=search_state.pace.name,
                )
                ranked = rank(request, reports.own, reports.others, now)
                options = self._in_turn(job, self._without_refusing(job, ranked))
                is_out_of_turn = any(option.reason == _NOT_ITS_TURN for option in options)

                # An option without a score cannot start the job now.
                must_wait = not any(
                    option.is_own and option.score is not None for option in options
                )
                if must_wait:
                    options = await self._without_unable(job, search_state, options)
                    self._pass_over_unsuitable(job, search_state, request, reports.others)

                # Removing the entry first moves it to the end of the dictionary.
                self._looked.pop(job_id, None)
                self._looked[job_id] = PlacementSearch(
                    options=options,
                    silent=reports.silent,
                    not_asked_count=reports.not_asked_count,
                    at_seconds=self.clock(),
                )

                too_slow_nodes, _ = why_patient(request, reports.own, reports.others, now)
                if too_slow_nodes:
                    search_state.next_at = min(search_state.next_at, self.clock() + PATIENT_SECONDS)
                for node in too_slow_nodes:
                    self.queue.pass_over(job_id, node, now)
                search_state.is_first_search_done = True
                fast_enough = [option for option in options if option.node not in too_slow_nodes]
                if job_id in self.queue.why_limited():
                    return
                if must_wait and not self.queue.is_starting(job_id):
                    await self._send_in_order(job, search_state, better_nodes(fast_enough))
                else:
                    await self._send(job_id, better_nodes(fast_enough))
                has_no_room = not is_out_of_turn and all(option.score is None for option in options)
                if search_state.tries > 1 and has_no_room:
                    await self._send_to_preempt(job_id, search_state, reports)
        except Exception:  # one bad job or response must not stop scheduling
            log.exception("job_not_sought", job=job_id)
        finally:
            self._awaiting_first_search.pop(job_id, None)
            self._searching.discard(job_id)
            if (search_state.tries == 1 and not is_skipped) or self.queue.is_starting(job_id):
                self.work.wake()
                self._woken.set()

    def _forget_capacity_of(self, node: str) -> None:
        """Drop a peer's cached reports, which predate the GPU that the order has seen freed."""
        self._capacity_cache = {
            key: entry for key, entry in self._capacity_cache.items() if key[0].hex() != node
        }

    def _in_turn(self, job: Job, options: Sequence[NodeOption]) -> tuple[NodeOption, ...]:
        """Rule out the nodes whose free GPUs the order gives to other jobs."""
        return tuple(
            option
            if option.score is None or self.queue.may_ask(job, option.node)
            else replace(option, score=None, reason=_NOT_ITS_TURN, terms=())
            for option in options
        )

    def _pass_over_unsuitable(
        self,
        job: Job,
        search_state: _SearchState,
        request: ResourceRequest,
        machines: Sequence[NodeCapacity],
    ) -> None:
        """Keep a job from holding the GPUs of peers that would refuse it even when empty."""
        unable = search_state.feasibility.unable if search_state.feasibility else {}
        for machine in machines if self._turn_node(job.id) else ():
            if machine.name in unable or not fits_when_empty(request, machine):
                self.queue.pass_over(job.id, machine.node, self.unix_clock())

    async def _without_unable(
        self, job: Job, search_state: _SearchState, options: tuple[NodeOption, ...]
    ) -> tuple[NodeOption, ...]:
        """Rule out the nodes that could never run the job, so that it is not offered to them."""
        if self.checker is None or job.spec is None:
            return options
        turn_node = self._turn_node(job.id)
        eligible = [
            option.name
            for option in options
            if option.score is not None or option.node == turn_node
        ]
        search_state.feasibility = await self.checker.check(job.spec, job.owner, include=eligible)
        unable = search_state.feasibility.unable
        return tuple(
            replace(option, score=None, reason=unable[option.name], terms=())
            if option.name in unable
            else option
            for option in options
        )

    async def _send_in_order(
        self, job: Job, search_state: _SearchState, options: Sequence[NodeOption]
    ) -> None:
        """Give the nodes found for a job to the first job in the queue with the same needs.

        Each job searches on its own timer, so a later job would otherwise overtake.
        """
        if not options:
            return
        async with self._offering:
            needs = _needs(job)
            equivalent = [
                resource_request_of(other)
                for other in self.work.job_table.held(Phase.QUEUED)
                if other.id == job.id or (_needs(other) == needs and self._may_leave(other))
            ]
            for first in order(equivalent, self.unix_clock())[:1]:
                await self._send(JobId(first.job), options)
                if first.job != job.id and self._is_leaving(JobId(first.job)):
                    search_state.next_at = self.clock()  # there may be room for this job too

    def _is_leaving(self, job_id: JobId) -> bool:
        job = self.work.job_table.get(job_id)
        return job is None or bool(self.outbound.refusal_reason(job))

    def _best_remote_speed(
        self,
        previous: NodeSpeed,
        request: ResourceRequest,
        others: Sequence[NodeCapacity],
        now: float,
    ) -> NodeSpeed:
        """Return the best speed on any peer if idle; keep the last value of a live, silent peer."""
        if not is_patient(request, now):
            return NodeSpeed()
        speed = fastest_of(request, others, now)
        live_nodes = [peer.node_id.hex() for peer in self.peers.others() if peer.is_live]
        is_silent = previous.node in live_nodes and previous.node not in [
            node.node for node in others
        ]
        return previous if is_silent and previous.work > speed.work else speed

    async def _send_to_preempt(
        self, job_id: JobId, search_state: _SearchState, reports: _CapacityReports
    ) -> None:
        """Send a job, at most once, to a node where it can preempt, unless it can do so locally."""
        job = self.work.job_table.get(job_id)
        if job is None or self.queue.is_placed_here(job):
            return
        request = self.curves.request_of(job)
        if reports.own is not None and can_preempt_on(request, reports.own):
            return
        unable = search_state.feasibility.unable if search_state.feasibility else {}
        preempting = preemption_nodes(
            request, [node for node in reports.others if node.name not in unable]
        )
        preempting.sort(key=lambda node: node.node in search_state.refused_preemption)
        for machine in preempting[:OFFERS_MAX]:
            reason = f"can preempt lower-priority jobs on {machine.shown}"
            if await self._offer(job_id, machine.node, reason, is_room_wanted=True):
                return
            search_state.refused_preemption.add(machine.node)

    async def _send(self, job_id: JobId, options: Sequence[NodeOption]) -> None:
        """Send the job to the best node that grants a reservation, if any."""
        for option in options[:OFFERS_MAX]:
            reason = f"better placement on {option.name}"
            if self.work.waits.get(job_id):
                reason = f"capacity available on {option.name}"
            if await self._offer(job_id, option.node, reason):
                return

    async def _offer(
        self, job_id: JobId, node: str, reason: str, *, is_room_wanted: bool = False
    ) -> bool:
        """Offer the job to a node; return False if the next node should be tried."""
        job = self.work.job_table.get(job_id)
        if job is None or job.phase is not Phase.QUEUED or self.outbound.refusal_reason(job):
            return True
        try:
            to = NodeId(bytes.fromhex(node))
            if self.outbound.why_avoided(job_id, to):
                return False
            migration = await self.outbound.begin(
                job, to, cause="placement", reason=reason, is_room_wanted=is_room_wanted
            )
        except (JobRefused, ValueError) as refused:
            log.debug("job_not_sent", job=job_id, detail=str(refused))
            return True
        self._awaiting_first_search.pop(job_id, None)  # the migration now holds the job back
        await migration.reserved.wait()
        return not migration.departure.is_over

    async def _ask_all(self, peers: Sequence[PeerNode], owner: Owner) -> list[NodeCapacity]:
        request = CAPACITY.request.encode(owner)
        oldest = self.clock() - STALE_SECONDS
        capacities = {
            peer.node_id: cached[1]
            for peer in peers
            if (cached := self._capacity_cache.get((peer.node_id, request))) and cached[0] > oldest
        }
        due = [peer for peer in peers if peer.node_id not in capacities]

        async def ask(node: NodeId) -> tuple[float, NodeCapacity]:
            capacity = await CAPACITY.ask(self.peers, node, owner)
            return self.clock(), capacity

        results = await ask_peers(due, ask, all_seconds=ASK_SECONDS, concurrency=len(due))
        for peer in due:
            result = results[peer.node_id]
            if isinstance(result, PeerRequestFailed):
                log.debug("machine_unknown", node=peer.name, detail=str(result))
                continue
            received_at, reported = result
            capacities[peer.node_id] = _with_roster_identity(
                reported, peer
            )  # no node speaks for another
            self.curves.learn_from_peer(reported.speeds)
            self._capacity_cache[peer.node_id, request] = received_at, capacities[peer.node_id]
        return [capacities[node_id] for node_id in sorted(capacities)]

    def _drop_stale_state(self) -> None:
        """Drop state of dequeued jobs and stale capacity reports."""
        # A job that `wake` held back may have ceased to be due before its search could begin.
        for job_id in self._awaiting_first_search.keys() - self._searching:
            del self._awaiting_first_search[job_id]
        if self._pruned_revision != self.work.job_table.revision:
            self._pruned_revision = self.work.job_table.revision
            waiting = {job.id for job in self.work.job_table.held(Phase.QUEUED)}
            self._sought = {job: state for job, state in self._sought.items() if job in waiting}
        while len(self._looked) > SEARCH_RESULTS_MAX:
            del self._looked[next(iter(self._looked))]
        oldest = self.clock() - STALE_SECONDS
        self._capacity_cache = {
            key: entry for key, entry in self._capacity_cache.items() if entry[0] > oldest
        }


def _needs(job: Job) -> object:
    """Return a value that is equal for jobs that every node accepts or rejects alike."""
    spec = job.spec
    if spec is None or job.history.attempts:  # the size of a checkpoint matters too
        return job.id
    request = replace(resource_request_of(job), job="", name="", waiting_since_seconds=0.0)
    paths = [word for word in spec.command if word.startswith("/") or "=/" in word]
    scripts = [word for word in spec.command if word.endswith((".py", ".sh"))]
    where = spec.workdir, dict(spec.environment).get("PATH"), spec.command[0], paths, scripts
    store = os.path.dirname(needed_marker(spec))
    return request, job.owner, where, store, newest_field(spec)


def _with_roster_identity(machine: NodeCapacity, peer: PeerNode) -> NodeCapacity:
    return replace(machine, node=peer.node_id.hex(), name=peer.name, rack=peer.rack)
