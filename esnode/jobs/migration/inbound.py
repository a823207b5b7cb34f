"""Serves migration requests on the destination node.

The source node drives a migration with these requests:

1. `Reserve` asks this node to set capacity aside for the job.
2. `Stage` asks it to download the stopped job's checkpoint.
3. `Commit` hands the job over, with an *ownership token* that the source has signed. This node
   accepts or declines the job.
4. `Settle` says that the source has recorded that decision.

`Cancel` releases a reservation. The state machine `MigrationDestination` decides each reply, and
this module does its I/O. It also answers the capacity queries that precede a migration.

Invariant: the source never hears of a decision that a crash of this node could undo. Requests are
therefore serialized, and a reply is sent only after its record is persisted.
"""

from collections.abc import Callable
from dataclasses import field

import structlog
import trio

from cluster.base.durable import StorageError
from cluster.base.errors import Malformed, PeerFault
from cluster.base.structs import dataclass, replace
from cluster.identity.chains import NodeIdentity
from cluster.migration.destination import (
    FetchCheckpoint,
    InboundRecord,
    InboundRecordKind,
    MigrationDestination,
)
from cluster.migration.messages import (
    Cancel,
    Commit,
    Message,
    Reserve,
    Settle,
    Stage,
)
from esnode.base.beat import next_snapshot
from esnode.federation.peers import PeerAccess
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.admission import JobAdmission
from esnode.jobs.migration.ownership import record_of
from esnode.jobs.model.ids import BadJobId, JobId, parse_job_id
from esnode.jobs.model.job import InvalidJobTransition, Owner
from esnode.jobs.placement.local_scheduler import LocalScheduler
from esnode.jobs.placement.rules.machine import NodeCapacity
from esnode.model.job_states import Phase

log = structlog.get_logger("esnode.jobs")

EXPIRE_SECONDS = 5.0


@dataclass(slots=True, kw_only=True, eq=False)
class InboundMigrations:
    """Handles inbound migration and capacity requests."""

    work: WorkloadManager
    """This node's jobs, their journal and the latest telemetry."""
    scheduler: LocalScheduler
    """Allocates this node's GPUs."""
    peers: PeerAccess
    """The other nodes of the cluster."""
    arrivals: MigrationDestination
    """The protocol's state machine, which holds the reservations."""
    clock: Callable[[], float]
    """Monotonic time, for the expiry of reservations."""
    unix_clock: Callable[[], float]
    """Wall-clock time, for journal records and the scheduler."""
    why_closed: Callable[[], str]
    """Returns why this node accepts no new jobs; empty if it does."""
    admission: JobAdmission
    """Checks a job's user, files and disk space on this node."""
    notify: Callable[[str, JobId, str], None]
    """Emits a job event, given its kind, the job and a message. The kind ``came`` is an arrival."""
    fetch: Callable[[FetchCheckpoint], None]
    """Starts the download of a checkpoint in the background."""
    _lock: trio.Lock = field(default_factory=trio.Lock)
    """Serializes the requests."""

    async def run(self) -> None:
        """Expire abandoned reservations until cancelled."""
        while True:
            await next_snapshot(EXPIRE_SECONDS)
            self.arrivals.advance(self.clock())
            if self.arrivals.reservations:
                dead_peers = [peer.node_id for peer in self.peers.others() if not peer.is_live]
                self.arrivals.release_reservations_of(dead_peers)

    async def answer_job(self, peer: NodeIdentity, request: Message) -> Message:
        """Serve one migration request from a source node. Raises `PeerFault` to refuse it."""
        if not isinstance(request, Reserve | Cancel | Stage | Commit | Settle):
            raise Malformed("expected a request, got a reply")
        try:
            parse_job_id(request.job)
        except BadJobId:
            raise Malformed("invalid job id") from None
        if self.work.error:
            raise PeerFault(f"the destination is not accepting jobs: {self.work.error}")
        known = self.work.job_table.get(JobId(request.job))
        if known is not None and known.phase is Phase.UNREADABLE:
            # This node may have accepted the job already, so it must not even decline it.
            raise PeerFault(f"the destination cannot change the job: {known.reason}")
        if isinstance(request, Commit) and not self.peers.is_signed(request.signed_token):
            raise PeerFault("the ownership token is not signed by its source node")
        # These checks can block, so they run before the lock is taken. The state machine then
        # decides from their cached results.
        if isinstance(request, Reserve | Commit):
            await self.admission.check_files(request.work)
        if isinstance(request, Reserve):
            await self.admission.check_versions(request.work)
            await self.admission.check_disk_space(request.work)
        async with self._lock:
            self.arrivals.advance(self.clock())
            answer = self.arrivals.receive(request, peer.node_id, self.clock())
            if answer.record is not None:
                await self._persist(answer.record)
        if answer.fetch is not None:
            self.fetch(answer.fetch)
        return answer.reply

    async def answer_machine(self, peer: NodeIdentity, owner: Owner) -> NodeCapacity:
        """Report this node's capacity to a peer that is looking for a node for one user's job.

        Raises:
            PeerFault: the capacity is not known.
        """
        snapshot = self.work.snapshot
        if snapshot is None or self.work.error:
            raise PeerFault(self.work.error or "the node has no telemetry yet")
        start_gate = self.work.gate
        await self.admission.resolve_user(owner.uid)
        # Empty if this node accepts the user's jobs from other nodes.
        user_refusal = self.admission.why_not_as(owner)
        # The report also says which GPUs a job of higher priority could take by preemption.
        capacity = self.scheduler.machine_with_yields(
            self.work.job_table, snapshot, self.unix_clock()
        )
        # The start gate is closed while the control plane blocks job starts on this node.
        reason = (
            self.why_closed() or user_refusal or ("" if start_gate.is_open else start_gate.reason)
        )
        speeds = tuple(self.scheduler.curves.runs.speeds())
        return replace(capacity, gate_reason=reason, speeds=speeds)

    async def _persist(self, record: InboundRecord) -> None:
        job = JobId(record.job)
        try:
            journal_record = record_of(record, now_unix_seconds=self.unix_clock())
            await self.work.journal.add(journal_record)
        except StorageError as failed:
            log.warning("job_not_taken", job=job, detail=str(failed))
            raise PeerFault(f"journal write failed on the destination: {failed}") from None
        except InvalidJobTransition as contradicted:
            raise PeerFault(str(contradicted)) from None
        if record.kind is InboundRecordKind.ACCEPTED:
            self.scheduler.expect(job)  # before the reservation is released
        self.arrivals.confirm_persisted(record)
        source_name = self.peers.name_of(record.source)
        if record.kind is InboundRecordKind.ACCEPTED:
            self.notify("came", job, f"from {source_name}")
            self.work.wake()
        elif record.kind is InboundRecordKind.DECLINED:
            self.notify("declined", job, f"to {source_name}: {record.reason}")
