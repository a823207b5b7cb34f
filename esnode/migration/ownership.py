"""Maps between the migration protocol and job journal records."""

from collections.abc import Callable

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.rack.migration.destination import Kind, Known, Record, Standing
from cluster.rack.migration.effects import Keeping, Plan
from cluster.rack.migration.ownership import Right, SignedRight, digest_of, read_right
from cluster.rack.migration.source import Departure
from esnode.migration.job_wire import TooLarge, decode_work, encode_work
from esnode.migration.peers import Neighbours
from esnode.workloads.ids import JobId
from esnode.workloads.job import Job, Phase
from esnode.workloads.records import (
    AnyRecord,
    Declined,
    Handed,
    Purpose,
    Released,
    Reowned,
    Settled,
    Submitted,
)
from esnode.workloads.state import Book, kept_spec

STOP_SECONDS = 3600.0
"""Stop timeout for a migration resumed after an agent restart."""

_STANDINGS = {
    Phase.QUEUED: Standing.HELD,
    Phase.RUNNING: Standing.HELD,
    Phase.STOPPING: Standing.HELD,
    Phase.ENDED: Standing.HELD,
    Phase.HANDED: Standing.PASSED,
    Phase.GONE: Standing.PASSED,
    Phase.DECLINED: Standing.DECLINED,
}


def known_of(job: Job | None) -> Known | None:
    """Return a job's ownership state in the protocol's terms."""
    if job is None:
        return None
    return Known(
        standing=_STANDINGS[job.phase],
        epoch=job.epoch,
        came_epoch=job.came_epoch,
        giver=NodeId(bytes.fromhex(job.from_node)) if job.from_node else None,
        is_settled=job.is_settled,
        passed_to=NodeId(bytes.fromhex(job.to_node)) if job.phase is Phase.HANDED else None,
    )


class BookRights:
    """Looks up job ownership in the journal and the operator log."""

    def __init__(self, book: Callable[[], Book], neighbours: Neighbours) -> None:
        self._book = book
        self._neighbours = neighbours

    def known(self, job: str) -> Known | None:
        """Return a job's persisted ownership state, if any."""
        return known_of(self._book().get(JobId(job)))

    def decreed_epoch(self, job: str) -> int:
        """Return the epoch at which another node reclaimed the job; 0 if none did."""
        decree = self._neighbours.decrees().reclaimed.get(job)
        own = self._neighbours.own()
        if decree is None or own is None or decree.to_node == own.node_id:
            return 0
        return decree.epoch


def record_of(record: Record, *, now_unix_seconds: float) -> AnyRecord:
    """Convert a destination's protocol record to a journal record. Raises `Malformed`."""
    job = JobId(record.job)
    giver = record.giver.hex()
    match record.kind:
        case Kind.ACCEPTED:
            assert record.right is not None
            work = decode_work(record.work)
            return Submitted(
                job=job,
                epoch=record.epoch,
                at_unix_seconds=now_unix_seconds,
                spec=kept_spec(work.spec),
                uid=work.owner.uid,
                gid=work.owner.gid,
                groups=work.owner.groups,
                user=work.owner.user,
                from_node=giver,
                right=record.right.encoded.hex(),
                data_digest=record.right.right.data_digest.hex(),
                waits_since_unix_seconds=work.waits_since_unix_seconds,
                moved_unix_seconds=work.moved_unix_seconds,
            )
        case Kind.DECLINED:
            return Declined(
                job=job,
                epoch=record.epoch,
                at_unix_seconds=now_unix_seconds,
                reason=record.reason,
                from_node=giver,
            )
        case Kind.SETTLED:
            return Settled(job=job, epoch=record.epoch, at_unix_seconds=now_unix_seconds)


def right_of(plan: Plan, own: NodeId, data_digest: bytes) -> Right:
    """Build the token that grants the next epoch to the destination."""
    return Right(
        job=plan.job,
        epoch=plan.epoch + 1,
        giver=own,
        taker=plan.to,
        decision=plan.decision,
        work_digest=digest_of(plan.work),
        data_digest=data_digest,
    )


def handed_record(
    plan: Plan, signed: SignedRight, to_name: str, *, now_unix_seconds: float
) -> Handed:
    """Build the source's journal record for the irrevocable ownership transfer."""
    return Handed(
        job=JobId(plan.job),
        epoch=signed.right.epoch,
        at_unix_seconds=now_unix_seconds,
        to_node=plan.to.hex(),
        to_name=to_name,
        reason=plan.reason,
        right=signed.encoded.hex(),
        work=plan.work.decode(),
    )


def departure_of(job: Job, *, now_unix_seconds: float) -> Departure | None:
    """Rebuild a migration interrupted by an agent restart, if there is one.

    Raises:
        Malformed: the stored ownership token is unreadable.
    """
    if job.phase is Phase.HANDED:
        try:
            right = read_right(bytes.fromhex(job.right))
        except ValueError:
            raise Malformed("invalid ownership token") from None
        plan = Plan(
            job=job.id,
            epoch=job.epoch - 1,
            to=NodeId(bytes.fromhex(job.to_node)),
            decision=right.right.decision,
            reason=job.reason,
            work=job.handed_work.encode(),
        )
        return Departure(plan, right=right)
    if job.phase is not Phase.STOPPING or job.stop is None or job.stop.purpose is not Purpose.MOVE:
        return None
    try:
        plan = Plan(
            job=job.id,
            epoch=job.epoch,
            to=NodeId(bytes.fromhex(job.stop.to_node)),
            decision=job.stop.decision,
            reason=job.stop.reason,
            work=encode_work(job, now_unix_seconds),
            stop_seconds=STOP_SECONDS,
        )
    except (TooLarge, ValueError):
        return None  # the job stops and is requeued locally
    return Departure(plan)


def end_record(
    what: Keeping, job: JobId, giver_epoch: int, reason: str, *, now_unix_seconds: float
) -> Released | Reowned:
    """Build the source's final record; `giver_epoch` is the epoch before the migration."""
    if what is Keeping.RELEASED:
        return Released(job=job, epoch=giver_epoch + 1, at_unix_seconds=now_unix_seconds)
    return Reowned(job=job, epoch=giver_epoch + 2, at_unix_seconds=now_unix_seconds, reason=reason)
