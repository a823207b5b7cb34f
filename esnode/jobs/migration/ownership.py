"""Maps between the migration protocol and job journal records.

The *epoch* of a job counts its changes of owner. A migration from epoch N gives the destination N +
1. If the destination declines the job, the source takes it back at N + 2. The journal stores the
ownership token in the field `right`.

The *ownership token* is the source's signed grant of the next epoch to the destination. The
protocol knows three states of a job on a node: `HELD` (the node owns the job), `PASSED` (it has
signed the job away) and `DECLINED`. A *reclaim* is an operator's command that reassigns the job of
a powered-off node.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.migration.destination import (
    InboundRecord,
    InboundRecordKind,
    JobOwnership,
    OwnershipStatus,
)
from cluster.migration.effects import MigrationPlan, OutboundRecordKind
from cluster.migration.ownership import (
    OwnershipToken,
    SignedOwnershipToken,
    digest_of,
    read_ownership_token,
)
from esnode.federation.peers import PeerAccess
from esnode.jobs.migration.job_wire import JobTooLarge, decode_job, encode_job
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import (
    AnyRecord,
    Declined,
    HandedOver,
    Released,
    Reowned,
    Settled,
    StopPurpose,
    Submitted,
)
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.stored_spec import encode_stored_spec
from esnode.model.job_states import Phase

if TYPE_CHECKING:
    from cluster.migration.source import MigrationSource

STOP_SECONDS = 3600.0
"""Stop timeout for a migration resumed after an agent restart."""

_STATUS_OF_PHASE = {
    Phase.QUEUED: OwnershipStatus.HELD,
    Phase.RUNNING: OwnershipStatus.HELD,
    Phase.STOPPING: OwnershipStatus.HELD,
    Phase.ENDED: OwnershipStatus.HELD,
    Phase.HANDED: OwnershipStatus.PASSED,
    Phase.GONE: OwnershipStatus.PASSED,
    Phase.DECLINED: OwnershipStatus.DECLINED,
}


def ownership_of(job: Job | None) -> JobOwnership | None:
    """Return a job's ownership state in the protocol's terms."""
    if job is None:
        return None
    return JobOwnership(
        status=_STATUS_OF_PHASE[job.phase],
        epoch=job.epoch,
        arrival_epoch=job.came_epoch,
        source=NodeId(bytes.fromhex(job.from_node)) if job.from_node else None,
        is_settled=job.is_settled,
        passed_to=NodeId(bytes.fromhex(job.to_node)) if job.phase is Phase.HANDED else None,
    )


class JournalOwnership:
    """Looks up job ownership in the journal and the operator log."""

    def __init__(self, job_table: Callable[[], JobTable], peers: PeerAccess) -> None:
        self._job_table = job_table
        self._peers = peers

    def known(self, job: str) -> JobOwnership | None:
        """Return a job's persisted ownership state, if any."""
        return ownership_of(self._job_table().get(JobId(job)))

    def decreed_epoch(self, job: str) -> int:
        """Return the epoch at which another node reclaimed the job; 0 if none did."""
        command = self._peers.operator_commands().reclaimed.get(job)
        local_node = self._peers.own()
        if command is None or local_node is None or command.to_node == local_node.node_id:
            return 0
        return command.epoch


def record_of(record: InboundRecord, *, now_unix_seconds: float) -> AnyRecord:
    """Convert a destination's protocol record to a journal record. Raises `Malformed`."""
    job = JobId(record.job)
    source = record.source.hex()
    match record.kind:
        case InboundRecordKind.ACCEPTED:
            assert record.signed_token is not None
            work = decode_job(record.work)
            return Submitted(
                job=job,
                epoch=record.epoch,
                at_unix_seconds=now_unix_seconds,
                spec=encode_stored_spec(work.spec),
                uid=work.owner.uid,
                gid=work.owner.gid,
                groups=work.owner.groups,
                user=work.owner.user,
                from_node=source,
                right=record.signed_token.encoded.hex(),
                data_digest=record.signed_token.token.data_digest.hex(),
                waits_since_unix_seconds=work.waits_since_unix_seconds,
                moved_unix_seconds=work.moved_unix_seconds,
                history=work.history,
            )
        case InboundRecordKind.DECLINED:
            return Declined(
                job=job,
                epoch=record.epoch,
                at_unix_seconds=now_unix_seconds,
                reason=record.reason,
                from_node=source,
            )
        case InboundRecordKind.SETTLED:
            return Settled(job=job, epoch=record.epoch, at_unix_seconds=now_unix_seconds)


def ownership_token_for(plan: MigrationPlan, own: NodeId, data_digest: bytes) -> OwnershipToken:
    """Build the token that grants the next epoch to the destination."""
    return OwnershipToken(
        job=plan.job,
        epoch=plan.epoch + 1,
        source=own,
        destination=plan.to,
        decision=plan.decision,
        work_digest=digest_of(plan.work),
        data_digest=data_digest,
    )


def handed_record(
    plan: MigrationPlan, signed: SignedOwnershipToken, to_name: str, *, now_unix_seconds: float
) -> HandedOver:
    """Build the source's journal record for the irrevocable ownership transfer."""
    return HandedOver(
        job=JobId(plan.job),
        epoch=signed.token.epoch,
        at_unix_seconds=now_unix_seconds,
        to_node=plan.to.hex(),
        to_name=to_name,
        reason=plan.reason,
        right=signed.encoded.hex(),
        work=plan.work.decode(),
    )


def departure_of(job: Job, *, now_unix_seconds: float) -> MigrationSource | None:
    """Rebuild a migration interrupted by an agent restart, if there is one.

    Raises:
        Malformed: the stored ownership token is unreadable.
    """
    from cluster.migration.source import MigrationSource

    if job.phase is Phase.HANDED:
        try:
            token = read_ownership_token(bytes.fromhex(job.right))
        except ValueError:
            raise Malformed("invalid ownership token") from None
        plan = MigrationPlan(
            job=job.id,
            epoch=job.epoch - 1,
            to=NodeId(bytes.fromhex(job.to_node)),
            decision=token.token.decision,
            reason=job.reason,
            work=job.handed_work.encode(),
        )
        return MigrationSource(plan, token=token)
    if (
        job.phase is not Phase.STOPPING
        or job.stop is None
        or job.stop.purpose is not StopPurpose.MOVE
    ):
        return None
    try:
        plan = MigrationPlan(
            job=job.id,
            epoch=job.epoch,
            to=NodeId(bytes.fromhex(job.stop.to_node)),
            decision=job.stop.decision,
            reason=job.stop.reason,
            work=encode_job(job, now_unix_seconds),
            stop_seconds=STOP_SECONDS,
        )
    except JobTooLarge, ValueError:
        return None  # the job stops and is requeued locally
    return MigrationSource(plan)


def end_record(
    what: OutboundRecordKind, job: JobId, source_epoch: int, reason: str, *, now_unix_seconds: float
) -> Released | Reowned:
    """Build the source's final record; `source_epoch` is the epoch before the migration."""
    if what is OutboundRecordKind.RELEASED:
        return Released(job=job, epoch=source_epoch + 1, at_unix_seconds=now_unix_seconds)
    return Reowned(job=job, epoch=source_epoch + 2, at_unix_seconds=now_unix_seconds, reason=reason)
