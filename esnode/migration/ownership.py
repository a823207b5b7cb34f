"""The journal of jobs as hand-overs ask it, and what they put into it.

Its own file because it is the only place where the words of the protocol become records on disk.
It must not know who asks.
"""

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
"""For a job that was asked to stop in an earlier life: its own patience was spent then."""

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
    """What a node's disk says about one job."""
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
    """The rights in a book."""

    def __init__(self, book: Callable[[], Book], neighbours: Neighbours) -> None:
        self._book = book
        self._neighbours = neighbours

    def known(self, job: str) -> Known | None:
        """What is on disk about a job; None for nothing."""
        return known_of(self._book().get(JobId(job)))

    def decreed_epoch(self, job: str) -> int:
        """With which epoch an operator has given it to another node; 0 for never."""
        decree = self._neighbours.decrees().reclaimed.get(job)
        own = self._neighbours.own()
        if decree is None or own is None or decree.to_node == own.node_id:
            return 0
        return decree.epoch


def record_of(record: Record, *, now_unix_seconds: float) -> AnyRecord:
    """A taker's record as the journal keeps it.

    Raises:
        Malformed: its work cannot be read.
    """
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
    """What a giver signs: the next epoch is the taker's."""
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
    """The giver's record at the point of no return."""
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
    """The hand-over with which an earlier life of the agent was busy; None for none.

    Raises:
        Malformed: the right that was given cannot be read back.
    """
    if job.phase is Phase.HANDED:
        try:
            right = read_right(bytes.fromhex(job.right))
        except ValueError:
            raise Malformed("not a run right") from None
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
        return None  # it stops, and is queued here again
    return Departure(plan)


def end_record(
    what: Keeping, job: JobId, giver_epoch: int, reason: str, *, now_unix_seconds: float
) -> Released | Reowned:
    """A giver's record of how a hand-over ended; `giver_epoch` is the one before it."""
    if what is Keeping.RELEASED:
        return Released(job=job, epoch=giver_epoch + 1, at_unix_seconds=now_unix_seconds)
    return Reowned(job=job, epoch=giver_epoch + 2, at_unix_seconds=now_unix_seconds, reason=reason)
