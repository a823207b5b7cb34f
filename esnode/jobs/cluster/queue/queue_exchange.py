"""Keeps the peers' queue reports up to date on every node that has waiting jobs.

A request carries the sender's report, and the reply the receiver's, unless the other side has
that version already. A node sends a request:

- to every peer when its queue stops being empty, and then at long intervals;
- to the peers that have waiting jobs, whenever its own report changes.

A cluster without waiting jobs therefore sends nothing, and a queue that stands still very little.
"""

import math
import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import field

import structlog
import trio

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.identity.chains import NodeIdentity
from esnode.base.beat import until_snapshot
from esnode.federation.calls import Call
from esnode.federation.codecs import as_json
from esnode.federation.peers import PeerAccess, PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queue.silent_jobs import SilentJobs
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.ids import JobId
from esnode.jobs.placement.cluster_queue import PeerQueue
from esnode.jobs.placement.local_scheduler import LocalScheduler
from esnode.jobs.placement.machine import NodeName
from esnode.jobs.placement.rules.queue_report import (
    NODES_MAX,
    Envelope,
    Group,
    Hold,
    QueueReport,
    Version,
)
from esnode.model.job_states import Phase

log = structlog.get_logger("esnode.jobs")

QUEUE = Call("job-queue/1", as_json(Envelope), as_json(Envelope), needs_work_role=True)
ASKING = "checking the queues of other nodes"
_FIRST_ANSWER_SECONDS = 1.5
"""How long a new queue waits for the peers' reports."""
_RESTART_SECONDS = 15.0
"""The same for the queue from before a restart: it needs new connections, and would fill all the
GPUs that were freed meanwhile. Long enough to retry a request."""
_ANSWER_SECONDS = 4.0
_REFRESH_SECONDS_MIN = 8.0
"""The interval grows with the cluster, so that a node sends at most one refresh a second."""
_RETRY_SECONDS = 5.0
_REFUSED_SECONDS = 60.0
_SUBSCRIPTION_SECONDS = 2.0 * NODES_MAX
"""How long a silent peer is still told of changes."""
_POLL_SECONDS = 1.0
_BATCH_SECONDS = 0.05
"""Changes within this time travel together."""


@dataclass(slots=True, kw_only=True)
class _Link:
    """The exchange with one peer."""

    report: QueueReport | None = None
    version: Version | None = None
    received_at: float = -math.inf
    has_failed: bool = False
    """The last request failed, so `report` may be out of date."""
    delivered: Version | None = None
    """Of this node's report, as far as the peer has it."""
    held_here: tuple[Hold, ...] = ()
    """The GPUs that the peer's jobs hold on this node."""
    held_there: tuple[Hold, ...] = ()
    """The reverse, as the peer was last told."""
    not_before: float = -math.inf
    is_busy: bool = False
    has_refused: bool = False
    """The peer refused the last request, as an agent that runs no jobs does."""


@dataclass(slots=True, kw_only=True, eq=False)
class QueueExchange:
    """Sends this node's report, and passes the peers' reports to the local scheduler's queue."""

    work: WorkloadManager
    scheduler: LocalScheduler
    peers: PeerAccess
    clock: Callable[[], float]
    roster: Callable[[], Sequence[PeerNode]]
    """Returns every admitted peer, also one that has been down since this agent's start."""
    silent_jobs: SilentJobs
    on_new_plan: Callable[[], None] = lambda: None
    _links: dict[NodeId, _Link] = field(default_factory=dict)
    _report: QueueReport = field(default_factory=QueueReport)
    _version: Version = field(default_factory=lambda: Version(secrets.randbits(62), 0))
    _waiting_since: float | None = None
    """Since when this node has had waiting jobs. Earlier reports were not kept up to date."""
    _informed: trio.Event = field(default_factory=trio.Event)
    """Set once the peers have answered since then, or have had their time."""
    _restart_ends_at: float = -math.inf
    _woken: trio.Event = field(default_factory=trio.Event)

    def wake(self) -> None:
        """Handle a change to this node's jobs or to the plan."""
        self._woken.set()

    def why_held_back(self) -> Mapping[JobId, str]:
        """Return the jobs that must not start before the peers' queues are known."""
        queue = self.scheduler.queue
        if not queue.report.has_waiting_jobs:
            return {}
        jobs: list[JobId] = []
        if not self.is_informed():
            groups = (group for group in queue.groups.values() if group.leaving is None)
            waiting = (job for group in groups for job in group.jobs)
            jobs += (job.id for job in waiting if not queue.is_placed_here(job))
        if not (self.is_informed() and self._counts_silent_jobs()):
            queued = self.work.job_table.held(Phase.QUEUED)
            jobs += (job.id for job in queued if job.spec and job.spec.at_most)
        return dict.fromkeys(jobs, ASKING)

    def _counts_silent_jobs(self) -> bool:
        """Whether the queue has what can be known of every silent node's jobs with `at_most`."""
        silent = self._silent_nodes()
        by_node = self.silent_jobs.by_node(silent)
        return self.silent_jobs.covers(silent) and by_node == self.scheduler.queue.silent_jobs

    def _silent_nodes(self) -> list[PeerNode]:
        """Return the nodes without a report, if a job of this node waits with `at_most`."""
        queue = self.scheduler.queue
        if all(job.is_running for job in queue.report.limited_jobs):
            return []
        return [
            peer
            for peer in self._members_among(self.roster())
            if peer.node_id.hex() not in queue.peers
            and not self._links.get(peer.node_id, _Link()).has_refused
        ]

    def is_informed(self) -> bool:
        """Whether the plan covers the peers' queues, as far as they answer."""
        return self._informed.is_set() or not (self._partners() or self._expects_partners())

    def _expects_partners(self) -> bool:
        """Just after a restart, having no partners means only that none is known yet."""
        return self.clock() < self._restart_ends_at and self.peers.has_others()

    async def wait_until_informed(self) -> None:
        """Wait briefly until the plan covers this node's latest jobs and the peers' queues."""
        partners = self._refresh()
        if partners and self._waiting_since is not None:
            self.wake()
            with trio.move_on_after(_FIRST_ANSWER_SECONDS):
                await self._informed.wait()

    async def wait_before_placing(self) -> None:
        """Like `wait_until_informed`, but longer after a restart, because no client is waiting."""
        await self.wait_until_informed()
        if self._waiting_since is not None and self._awaits_peers_after_restart():
            with trio.move_on_after(_RESTART_SECONDS):
                await self._informed.wait()

    def _awaits_peers_after_restart(self) -> bool:
        if self.clock() >= self._restart_ends_at:
            return False
        links = (self._links.get(peer.node_id, _Link()) for peer in self._partners())
        return not all(self._is_current(link) or link.has_refused for link in links)

    async def fetch_groups(self) -> list[Group]:
        """Return the peers' waiting jobs, which a node without a queue does not keep track of."""
        with trio.move_on_after(_FIRST_ANSWER_SECONDS):
            async with trio.open_nursery() as nursery:
                for peer in self._refresh():
                    link = self._links.setdefault(peer.node_id, _Link())
                    if not link.is_busy and self.clock() - link.received_at > _POLL_SECONDS:
                        link.is_busy = True
                        nursery.start_soon(self._exchange, peer, link)
        reports = (link.report for link in self._links.values() if link.report)
        return [group for report in reports for group in report.groups]

    def answer(self, peer: NodeIdentity, envelope: Envelope) -> Envelope:
        """Serve a peer's request."""
        link = self._links.setdefault(peer.node_id, _Link())
        self._receive(link, envelope)
        link.not_before = -math.inf
        self._refresh()
        if peer.node_id not in self._links:  # not a partner, so its report is not kept
            link.version = None
        reply = self._envelope_for(peer.node_id, link)
        link.delivered = self._version
        self.wake()
        return reply

    async def run(self) -> None:
        """Exchange reports until cancelled."""
        await self.work.started.wait()
        if self.work.job_table.held(Phase.QUEUED):
            self._restart_ends_at = self.clock() + _RESTART_SECONDS
        queue = self.scheduler.queue
        plan = queue.plan
        async with trio.open_nursery() as nursery:
            while True:
                self._woken = trio.Event()
                try:
                    self._send_due(nursery)
                except Exception:  # the local scheduler reports a fault of the order itself
                    log.exception("queue_not_exchanged")
                    self._informed.set()
                if (queue.plan.turns, queue.plan.spare_gpus) != (plan.turns, plan.spare_gpus):
                    plan = queue.plan
                    self.work.wake()
                    self.on_new_plan()
                with until_snapshot(_POLL_SECONDS):
                    await self._woken.wait()
                    await trio.sleep(_BATCH_SECONDS)

    def _send_due(self, nursery: trio.Nursery) -> None:
        has_jobs = self.work.job_table.held(Phase.QUEUED) or self.scheduler.queue.leaving
        is_idle = self._waiting_since is None and not has_jobs
        links = self._links.values()
        if is_idle and not any(self._is_subscribed(link) or link.held_there for link in links):
            self.scheduler.queue.held_for_peers = ()
            return
        partners = self._refresh()
        for peer in partners:
            link = self._links.setdefault(peer.node_id, _Link())
            if self._is_due(peer.node_id, link, len(partners)):
                link.is_busy = True
                nursery.start_soon(self._exchange, peer, link)
        if self.is_informed() and self.silent_jobs.is_due(silent := self._silent_nodes()):
            self.silent_jobs.is_busy = True
            nursery.start_soon(self._look_up_silent_jobs, silent)
        if self._awaits_peers_after_restart() or (not partners and self._expects_partners()):
            return
        if self._waiting_since is not None and not self._informed.is_set():
            links = self._links.values()
            is_late = self.clock() - self._waiting_since >= _FIRST_ANSWER_SECONDS
            if is_late or all(self._is_current(link) or not link.is_busy for link in links):
                self._informed.set()
                self.work.wake()

    async def _look_up_silent_jobs(self, silent: Sequence[PeerNode]) -> None:
        await self.silent_jobs.look_up(silent)
        self.silent_jobs.is_busy = False
        self._refresh()
        self.work.wake()

    def _members_among(self, peers: Sequence[PeerNode]) -> list[PeerNode]:
        """Return the peers that share this node's order: in a large cluster, its rack's."""
        own = self.peers.own()
        if own is None:
            return []
        members = [peer for peer in peers if not (peer.has_left or peer.is_replaced)]
        if len(members) >= NODES_MAX:
            members = [peer for peer in members if peer.rack == own.rack]
        return members if len(members) < NODES_MAX else []

    def _partners(self) -> list[PeerNode]:
        """Return the members with which this node exchanges reports."""
        members = self._members_among(self.peers.others())
        # The order would give jobs their turn on a node to which they are never sent.
        return [peer for peer in members if peer.is_live and not peer.why_unsupported]

    def _refresh(self) -> list[PeerNode]:
        """Bring the plan and this node's report up to date, and return the partners."""
        partners = self._partners()
        self._links = {
            peer.node_id: link for peer in partners if (link := self._links.get(peer.node_id))
        }
        queue = self.scheduler.queue
        queue.peers = {
            peer.node_id.hex(): PeerQueue(
                NodeName(id=peer.node_id.hex(), name=peer.name, rack=peer.rack),
                link.report,
            )
            for peer in partners
            if (link := self._links.get(peer.node_id)) and link.report and self._is_current(link)
        }
        for node_id, peer_queue in queue.peers.items():
            self.silent_jobs.note_report(NodeId.parse(node_id), peer_queue.report)
        queue.silent_jobs = self.silent_jobs.by_node(self._silent_nodes())
        subscribed = filter(self._is_subscribed, self._links.values())
        queue.held_for_peers = tuple(hold for link in subscribed for hold in link.held_here)
        self.scheduler.update_queue(self.work.job_table, self.work.snapshot, self.work.unix_now())
        if queue.report != self._report:
            self._report = queue.report
            self._version = Version(self._version.run, self._version.sequence + 1)
        if queue.report.has_waiting_jobs and self._waiting_since is None:
            self._waiting_since = self.clock()
        elif not queue.report.has_waiting_jobs and self._waiting_since is not None:
            self._waiting_since = None
            self.silent_jobs.forget()
            self._informed.set()
            self._informed = trio.Event()
        return partners

    def _is_current(self, link: _Link) -> bool:
        since = self._waiting_since
        return since is not None and link.received_at >= since and not link.has_failed

    def _is_subscribed(self, link: _Link) -> bool:
        has_queue = link.report is not None and link.report.has_waiting_jobs
        return has_queue and self.clock() - link.received_at < _SUBSCRIPTION_SECONDS

    def _is_due(self, node_id: NodeId, link: _Link, partner_count: int) -> bool:
        if link.is_busy or self.clock() < link.not_before:
            return False
        if self._is_subscribed(link) and link.delivered != self._version:
            return True
        if link.held_there != self.scheduler.queue.holds_on(node_id.hex()):
            return True
        is_old = self.clock() - link.received_at >= max(_REFRESH_SECONDS_MIN, partner_count)
        # A peer that has restarted no longer knows that this node has waiting jobs.
        is_unknown = link.delivered is None or not self._is_current(link)
        return self._waiting_since is not None and (is_old or is_unknown)

    def _envelope_for(self, node_id: NodeId, link: _Link) -> Envelope:
        report = None if link.delivered == self._version else self._report
        link.held_there = self.scheduler.queue.holds_on(node_id.hex())
        return Envelope(self._version, link.version, report, link.held_there)

    async def _exchange(self, peer: PeerNode, link: _Link) -> None:
        try:
            with trio.fail_after(_ANSWER_SECONDS):
                reply = await QUEUE.ask(
                    self.peers, peer.node_id, self._envelope_for(peer.node_id, link)
                )
            self._receive(link, reply)
            if link.delivered is None:  # the peer does not count this node among its partners yet
                link.not_before = self.clock() + _POLL_SECONDS
        except (PeerRequestFailed, trio.TooSlowError) as error:
            log.debug("queue_unknown", node=peer.name, detail=str(error))
            is_refused = isinstance(error, PeerRequestFailed) and error.is_refused
            link.has_failed = True
            link.has_refused = is_refused
            link.not_before = self.clock() + (_REFUSED_SECONDS if is_refused else _RETRY_SECONDS)
        finally:
            link.is_busy = False
            self.wake()

    def _receive(self, link: _Link, envelope: Envelope) -> None:
        known = link.version
        version = envelope.version
        is_newer = known is None or known.run != version.run or known.sequence < version.sequence
        if is_newer and envelope.report is not None:
            link.report = envelope.report
            link.version = version
        link.held_here = envelope.holds
        is_of_this_run = envelope.known is not None and envelope.known.run == self._version.run
        link.delivered = envelope.known if is_of_this_run else None
        # Without the report that it names, the envelope confirms nothing.
        link.has_failed = is_newer and envelope.report is None
        if not link.has_failed:
            link.received_at = self.clock()
