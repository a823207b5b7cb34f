"""The destination side of job migration.

Commit responses depend only on durable state, so retries get the same response across restarts.
Reservations are in memory and safe to lose: a job committed without one is queued if it can run on
this node at all.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import field
from enum import StrEnum
from typing import Protocol, TypeAlias

from cluster._compat import FieldAlias
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack.migration.messages import (
    Accepted,
    Cancel,
    Commit,
    Declined,
    Done,
    Question,
    Refused,
    Reply,
    Reserve,
    Reserved,
    Settle,
    Stage,
    Staged,
    Staging,
    Superseded,
)
from cluster.rack.migration.ownership import SignedOwnershipToken, digest_of

TTL_SECONDS = 120
"""Lifetime of a reservation that is not renewed."""
RESERVATIONS_MAX = 64


class OwnershipStatus(StrEnum):
    """The local node's durable ownership status for a job."""

    HELD = "held"
    """Owned by this node: queued, running or finished."""
    PASSED = "passed"
    """Transferred to another node."""
    DECLINED = "declined"
    """Declined; this node will never run the job with that token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobOwnership:
    """The journal's ownership record for a job."""

    standing: OwnershipStatus
    epoch: int
    came_epoch: int
    """The epoch at which the job arrived or was submitted."""
    giver: NodeId | None = None
    """The source node; None if submitted locally."""
    is_settled: bool = False
    """Whether the source has confirmed that it will not retry."""
    passed_to: NodeId | None = None
    """The destination of an unacknowledged outbound migration."""
    source = FieldAlias[NodeId | None]("giver")


class OwnershipJournal(Protocol):
    """The journal queries that migration needs."""

    def known(self, job: str) -> JobOwnership | None:
        """Return a job's durable ownership record, if any."""
        ...

    def decreed_epoch(self, job: str) -> int:
        """Return the epoch at which an operator reassigned the job, or 0."""
        ...


class AdmissionPolicy(Protocol):
    """Admission checks and resource reservations for incoming jobs."""

    def why_no_place(self, job: str, giver: NodeId, work: bytes) -> str:
        """Reserve resources; return the reason for failure, or an empty string."""
        ...

    def why_never(self, giver: NodeId, work: bytes) -> str:
        """Return why the job can never run on this node, or an empty string."""
        ...

    def drop_place(self, job: str) -> None:
        """Release a reservation after cancellation, expiry or the job's arrival."""
        ...


class InboundRecordKind(StrEnum):
    """The types of record that the destination persists."""

    ACCEPTED = "accepted"
    DECLINED = "declined"
    SETTLED = "settled"


@dataclass(frozen=True, slots=True, kw_only=True)
class InboundRecord:
    """A record to persist before replying. If the write fails, no reply is sent."""

    kind: InboundRecordKind
    job: str
    epoch: int
    """The epoch accepted or declined."""
    giver: NodeId
    reason: str = ""
    right: SignedOwnershipToken | None = None
    work: bytes = field(default=b"", repr=False)
    source = FieldAlias[NodeId]("giver")


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchCheckpoint:
    """Fetch a checkpoint, unless it is already being fetched."""

    giver: NodeId
    stage: Stage


@dataclass(frozen=True, slots=True, kw_only=True)
class InboundResponse:
    """A reply, and any record that must be persisted before sending it."""

    reply: Reply
    record: InboundRecord | None = None
    fetch: FetchCheckpoint | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """The progress of a checkpoint transfer."""

    verified_bytes: int = 0
    is_whole: bool = False
    trouble: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class InboundReservation:
    """A resource reservation for an incoming job."""

    job: str
    epoch: int
    giver: NodeId
    until_seconds: float
    source = FieldAlias[NodeId]("giver")


ProgressOf: TypeAlias = Callable[[bytes], Progress]
"""Looks up transfer progress by checkpoint digest."""


class MigrationDestination:
    """Handles inbound migration requests."""

    def __init__(
        self,
        *,
        own: Callable[[], NodeId | None],
        rights: OwnershipJournal,
        judge: AdmissionPolicy,
        progress_of: ProgressOf,
    ) -> None:
        """`own` returns the current node ID, which can change on rejoining."""
        self._own = own
        self._ownership = rights
        self._admission = judge
        self._progress_of = progress_of
        self._places: dict[str, InboundReservation] = {}

    @property
    def places(self) -> Mapping[str, InboundReservation]:
        """Current reservations by job."""
        return dict(self._places)

    def receive(self, question: Question, giver: NodeId, now: float) -> InboundResponse:
        """Handle a request. Ownership changes only when the returned record is persisted."""
        match question:
            case Reserve():
                return self._reserve(question, giver, now)
            case Cancel():
                reservation = self._places.get(question.job)
                if reservation is not None and (reservation.source, reservation.epoch) == (
                    giver,
                    question.epoch,
                ):
                    self._drop(question.job)
                return InboundResponse(reply=Done(job=question.job, epoch=question.epoch))
            case Stage():
                return self._stage(question, giver, now)
            case Commit():
                return self._commit(question, giver)
            case Settle():
                return self._settle(question, giver)

    def advance(self, now: float) -> None:
        """Release expired reservations."""
        for job in [
            reservation.job
            for reservation in self._places.values()
            if now >= reservation.until_seconds
        ]:
            self._drop(job)

    def give_up(self, givers: Collection[NodeId]) -> None:
        """Release the reservations of departed sources, so a job's next owner can reserve.

        A late commit from such a source is still accepted.
        """
        for job in [
            reservation.job for reservation in self._places.values() if reservation.source in givers
        ]:
            self._drop(job)

    def deadline(self) -> float | None:
        """Return when the next reservation expires."""
        return min(
            (reservation.until_seconds for reservation in self._places.values()), default=None
        )

    def kept(self, record: InboundRecord) -> None:
        """Confirm that a record is durable."""
        if record.kind is not InboundRecordKind.SETTLED:
            self._drop(record.job)

    def _reserve(self, asked: Reserve, source: NodeId, now: float) -> InboundResponse:
        known = self._ownership.known(asked.job)
        reservation = self._places.get(asked.job)
        if known is not None and known.epoch > asked.epoch:
            reason = f"the destination has the job at epoch {known.epoch}, not {asked.epoch}"
        elif known is not None and known.standing is OwnershipStatus.HELD:
            reason = "the destination already owns the job"
        elif reservation is not None and (reservation.source, reservation.epoch) != (
            source,
            asked.epoch,
        ):
            reason = "another node holds a reservation for the job"
        elif reservation is None and len(self._places) >= RESERVATIONS_MAX:
            reason = f"the limit of {RESERVATIONS_MAX} reservations is reached"
        elif reservation is not None:
            reason = ""
        else:
            reason = self._admission.why_no_place(asked.job, source, asked.work)
        if reason:
            return _refuse(asked, reason)
        self._places[asked.job] = InboundReservation(
            job=asked.job, epoch=asked.epoch, giver=source, until_seconds=now + TTL_SECONDS
        )
        return InboundResponse(
            reply=Reserved(job=asked.job, epoch=asked.epoch, ttl_seconds=TTL_SECONDS)
        )

    def _stage(self, asked: Stage, source: NodeId, now: float) -> InboundResponse:
        reservation = self._places.get(asked.job)
        if reservation is None or (reservation.source, reservation.epoch) != (source, asked.epoch):
            return _refuse(asked, "the job has no reservation")
        self._places[asked.job] = InboundReservation(
            job=asked.job, epoch=asked.epoch, giver=source, until_seconds=now + TTL_SECONDS
        )
        progress = self._progress_of(asked.digest)
        if progress.trouble:
            return _refuse(asked, progress.trouble)
        if progress.is_whole:
            return InboundResponse(reply=Staged(job=asked.job, epoch=asked.epoch))
        return InboundResponse(
            reply=Staging(job=asked.job, epoch=asked.epoch, verified_bytes=progress.verified_bytes),
            fetch=FetchCheckpoint(giver=source, stage=asked),
        )

    def _commit(self, asked: Commit, source: NodeId) -> InboundResponse:
        right = asked.signed_token.token
        named = (right.job, right.epoch, right.source, right.taker)
        if named != (asked.job, asked.epoch + 1, source, self._own()):
            return _refuse(asked, "the ownership token does not match this migration")
        if right.work_digest != digest_of(asked.work):
            return _refuse(asked, "the ownership token is for a different job specification")
        known = self._ownership.known(asked.job)
        if known is not None and known.epoch >= right.epoch:
            return InboundResponse(reply=self._earlier_response(asked, known, source))
        reason = self._why_not_by(asked.job, known, source)
        if reason:
            return _refuse(asked, reason)
        decreed = self._ownership.decreed_epoch(asked.job)
        if decreed >= right.epoch:
            later = Superseded(job=asked.job, epoch=asked.epoch, later_epoch=decreed)
            return InboundResponse(reply=later)
        if known is not None and known.standing is OwnershipStatus.HELD:
            return _refuse(asked, f"the destination already owns the job at epoch {known.epoch}")
        reason = self._admission.why_never(source, asked.work)
        if not reason and right.data_digest:
            progress = self._progress_of(right.data_digest)
            if not progress.is_whole:
                reason = "the checkpoint is missing on the destination"
        kind = InboundRecordKind.DECLINED if reason else InboundRecordKind.ACCEPTED
        reply: Reply = (
            Declined(job=asked.job, epoch=asked.epoch, reason=reason)
            if reason
            else Accepted(job=asked.job, epoch=asked.epoch)
        )
        record = InboundRecord(
            kind=kind,
            job=asked.job,
            epoch=right.epoch,
            giver=source,
            reason=reason,
            right=asked.signed_token,
            work=b"" if reason else asked.work,
        )
        return InboundResponse(reply=reply, record=record)

    def _why_not_by(self, job: str, known: JobOwnership | None, source: NodeId) -> str:
        """Return why this source cannot commit the job yet, or an empty string."""
        reservation = self._places.get(job)
        if reservation is not None and reservation.source != source:
            return "another node holds a reservation for the job"
        if known is not None and known.passed_to not in (None, source):
            return "the destination is migrating the job to another node"
        return ""

    def _earlier_response(self, asked: Commit, known: JobOwnership, source: NodeId) -> Reply:
        """Repeat the earlier response to a token, or report it as superseded or conflicting."""
        epoch = asked.signed_token.token.epoch
        if known.came_epoch == epoch and known.source == source:
            if known.standing is OwnershipStatus.DECLINED:
                return Declined(job=asked.job, epoch=asked.epoch, reason="declined before")
            return Accepted(job=asked.job, epoch=asked.epoch)
        if known.epoch > epoch:
            return Superseded(job=asked.job, epoch=asked.epoch, later_epoch=known.epoch)
        return Refused(
            job=asked.job,
            epoch=asked.epoch,
            reason=f"another source issued a conflicting ownership token for epoch {known.epoch}",
        )

    def _settle(self, asked: Settle, source: NodeId) -> InboundResponse:
        known = self._ownership.known(asked.job)
        done = Done(job=asked.job, epoch=asked.epoch)
        came_by_it = (
            known is not None and known.came_epoch == asked.epoch + 1 and known.source == source
        )
        if not came_by_it or known is None or known.is_settled:
            return InboundResponse(reply=done)
        record = InboundRecord(
            kind=InboundRecordKind.SETTLED, job=asked.job, epoch=asked.epoch + 1, giver=source
        )
        return InboundResponse(reply=done, record=record)

    def _drop(self, job: str) -> None:
        if self._places.pop(job, None) is not None:
            self._admission.drop_place(job)


def _refuse(request: Question, reason: str) -> InboundResponse:
    return InboundResponse(reply=Refused(job=request.job, epoch=request.epoch, reason=reason))
