"""Gives each running job that must leave its GPUs a place in the cluster's order.

Without a claim, every GPU that a busy cluster frees would go to a queued job. The evacuation loop
says on every pass which jobs may claim, so a claim ends with its reason. The evacuation itself
still moves the job, once `is_due` says that GPUs are ready.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import field

import trio

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import counted
from esnode.jobs.cluster.evacuation.local_restarts import LocalRestarts
from esnode.jobs.cluster.evacuation.room import RoomRequests
from esnode.jobs.cluster.queue.cluster_scheduler import OFFERS_MAX, ClusterScheduler
from esnode.jobs.cluster.queue.node_selection import NodeOption, could_run_on, preemption_nodes
from esnode.jobs.migration.replicas import may_overlap
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.placement.leaving import LeavingClaim
from esnode.jobs.placement.rules.machine import NodeCapacity

_SURVEY_SECONDS = 15.0
"""How often the nodes are asked whether they could take a job, and to preempt for it."""
_ORDER_SECONDS = 4.0
"""A new claim preempts only after the order has had this long to give it free GPUs."""
_READY_SECONDS = 30.0
"""GPUs that were freed by preemption are given up if the job does not take them in this time."""
_PREEMPTION_PAUSE_SECONDS = 600.0
"""After such a failure, the job preempts no further job for this long."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MustLeave:
    """A running job that would move now if GPUs were free."""

    job: Job
    may_migrate: bool
    avoided_gpus: Collection[str] | None = None
    """This node's hot and failing GPUs, if the job may restart on its others."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Claim:
    leaving: MustLeave
    listed: Job
    """See `LeavingClaim.job`."""
    preempt_at: float
    survey_at: float = 0.0
    peers: Sequence[NodeCapacity] = ()
    """The peers that could take the job."""
    fits_own_node: bool = False
    room_node: str = ""
    """The ID of the node that has preempted for the job."""
    ready_since: float | None = None
    """Since when the job could have taken the GPUs of `room_node`."""


@dataclass(slots=True, kw_only=True, eq=False)
class GpuClaims:
    """The claims of this node's jobs. `renew` passes them to the cluster's queue."""

    scheduler: ClusterScheduler
    restarts: LocalRestarts
    rooms: RoomRequests
    _claims: dict[JobId, _Claim] = field(default_factory=dict)
    _is_delayed: bool = False

    async def renew(self, leaving: Sequence[MustLeave], *, is_delayed: bool) -> None:
        """Claim GPUs for these jobs, and end the other claims.

        `is_delayed` says that no move can begin before a migration in progress has ended.
        """
        # A migrating job keeps its claim, which the order drops once the destination has reserved.
        migrations = self.scheduler.outbound.migrations
        claims = {
            job_id: claim for job_id, claim in self._claims.items() if claim.listed.id in migrations
        }
        waiting = {one.job.id: self._claim_for(one) for one in leaving}
        self._claims = claims | waiting
        self._is_delayed = is_delayed
        self._publish()
        async with trio.open_nursery() as nursery:
            for claim in waiting.values():
                nursery.start_soon(self._survey, claim)
        self._publish()
        for claim in waiting.values():
            await self._make_room(claim)

    def _claim_for(self, leaving: MustLeave) -> _Claim:
        job = leaving.job
        listed = job
        if may_overlap(job):
            listed = replace(job, id=self.scheduler.outbound.copies.next_id(job.id))
        claim = self._claims.get(job.id)
        if claim is None:
            preempt_at = self.scheduler.clock() + _ORDER_SECONDS
            return _Claim(leaving=leaving, listed=listed, preempt_at=preempt_at)
        claim.leaving = leaving
        claim.listed = listed
        return claim

    def _publish(self) -> None:
        self.scheduler.queue.set_leaving(
            {
                job_id: LeavingClaim(
                    job=claim.listed, nodes=frozenset(nodes), is_delayed=self._is_delayed
                )
                for job_id, claim in self._claims.items()
                if (nodes := self._nodes_of(claim))
            }
        )

    def _nodes_of(self, claim: _Claim) -> dict[str, str]:
        """Return the names of the nodes that could take a job, by ID."""
        nodes = {peer.node: peer.shown for peer in claim.peers if claim.leaving.may_migrate}
        if claim.fits_own_node and claim.leaving.avoided_gpus is not None:
            nodes[self.scheduler.queue.own_id] = "its own node"
        return nodes

    async def _survey(self, claim: _Claim) -> None:
        """Find the nodes that would take the job if their GPUs were free."""
        scheduler = self.scheduler
        job = claim.leaving.job
        avoided = claim.leaving.avoided_gpus
        claim.fits_own_node = avoided is not None and self.restarts.could_fit(job, avoided)
        if claim.fits_own_node and not scheduler.queue.own_id:  # no job has been queued yet
            work = scheduler.work
            scheduler.local_scheduler.update_queue(work.job_table, work.snapshot, work.unix_now())
        if scheduler.clock() < claim.survey_at or not claim.leaving.may_migrate:
            return
        claim.survey_at = scheduler.clock() + _SURVEY_SECONDS
        request = scheduler.curves.request_of(job)
        able: list[NodeCapacity] = []

        async def check(machine: NodeCapacity) -> None:
            if not await scheduler.why_refused(job, NodeId(bytes.fromhex(machine.node))):
                able.append(machine)

        async with trio.open_nursery() as nursery:
            for machine in await scheduler.all_capacities(job):
                if could_run_on(request, machine):
                    nursery.start_soon(check, machine)
        claim.peers = sorted(able, key=lambda machine: machine.shown)

    async def _make_room(self, claim: _Claim) -> None:
        """Keep the GPUs that were preempted for a job, or ask a node to preempt."""
        now = self.scheduler.clock()
        if claim.room_node in self._nodes_of(claim):
            await self._keep_room(claim, now)
            return
        claim.room_node = ""
        claim.ready_since = None
        if now < claim.preempt_at or self._is_delayed or self.is_due(claim.leaving.job.id):
            return
        claim.preempt_at = now + _SURVEY_SECONDS
        request = self.scheduler.curves.request_of(claim.listed)
        nodes = [self.scheduler.queue.own_id]
        nodes += (machine.node for machine in preemption_nodes(request, claim.peers)[:OFFERS_MAX])
        for node in nodes:
            if node not in self._nodes_of(claim):
                continue
            if (await self.rooms.ask_to_preempt(self._needs_on(claim, node), node)).is_granted:
                claim.room_node = node
                return

    async def _keep_room(self, claim: _Claim, now: float) -> None:
        node = claim.room_node
        answer = await self.rooms.ask_to_preempt(self._needs_on(claim, node), node)
        if not answer.is_ready:
            claim.ready_since = None
        elif claim.ready_since is None or self._is_delayed:
            claim.ready_since = now
        is_unused = claim.ready_since is not None and now - claim.ready_since > _READY_SECONDS
        if is_unused:
            claim.preempt_at = now + _PREEMPTION_PAUSE_SECONDS
        if is_unused or not answer.is_granted:
            claim.room_node = ""
            claim.ready_since = None

    def _needs_on(self, claim: _Claim, node: str) -> Job:
        """On its own node, a job keeps its CPUs, its memory and its healthy GPUs."""
        job = claim.listed
        if node != self.scheduler.queue.own_id:
            return job
        assert job.spec is not None
        bad_count = len(set(job.gpus).intersection(claim.leaving.avoided_gpus or ()))
        spec = replace(job.spec, gpu_count=max(1, bad_count), cpu_count=0, memory_bytes=0)
        return replace(job, spec=spec)

    def ready_node(self, job_id: JobId) -> str:
        """Return the ID of the node whose GPUs wait for a job; empty if there is none."""
        if (claim := self._claims.get(job_id)) is None:
            return ""
        if claim.ready_since is not None:
            return claim.room_node
        queue = self.scheduler.queue
        if (turn := queue.own_turns.get(claim.listed.id)) is None:
            return next(iter(queue.nodes_to_join(claim.listed)), "")
        # The order counts all of the job's GPUs, but a restart keeps the healthy ones.
        fits_here = turn.node == queue.own_id and self.restarts.fits_now(
            claim.leaving.job, claim.leaving.avoided_gpus or ()
        )
        return turn.node if turn.is_start or fits_here else ""

    def is_due(self, job_id: JobId) -> bool:
        """Whether a job's new GPUs are ready."""
        return bool(self.ready_node(job_id))

    def may_take(self, job_id: JobId, node: str, gpu_count: int) -> bool:
        """Whether a job takes nothing from an earlier job if it gets GPUs of a node."""
        claim = self._claims.get(job_id)
        if claim is None or node == self.ready_node(job_id):
            return True
        return self.scheduler.queue.may_ask(claim.listed, node, gpu_count)

    def in_turn(self, job: Job, options: Sequence[NodeOption]) -> list[NodeOption]:
        """Put the node whose GPUs wait for a job first, and rule out those of earlier jobs."""
        ready = self.ready_node(job.id)
        reason = "its free GPUs are reserved for jobs ahead in the queue"
        checked = [
            option
            if option.score is None or self.may_take(job.id, option.node, len(job.gpus))
            else replace(option, score=None, reason=reason, terms=())
            for option in options
        ]
        return sorted(checked, key=lambda option: (option.score is None, option.node != ready))

    def describe(self, job_id: JobId) -> str:
        """Say what a job waits for; empty if it claims no GPUs."""
        claim = self._claims.get(job_id)
        nodes: Mapping[str, str] = {} if claim is None else self._nodes_of(claim)
        if claim is None or not nodes:
            return ""
        if name := nodes.get(claim.room_node) or nodes.get(self.ready_node(job_id)):
            action = "GPUs are reserved for it" if self.is_due(job_id) else "it preempts jobs"
            return f"{action} on {name}"
        gpus = counted(len(claim.listed.gpus), "GPU")
        text = f"it keeps running until it gets {gpus} on {shortened_list(list(nodes.values()))}"
        standing = self.scheduler.queue.standing_of(claim.listed, self.scheduler.unix_clock())
        return text if standing is None else f"{text} (position {standing.position} in the queue)"
