"""The destination side of job migration.

A migration moves a job from its *source* node to a *destination*. Only the job's *owner* may run
it. The source passes ownership on with a signed *ownership token*, which raises the job's *epoch*,
a counter of its changes of owner. Requests carry the epoch before the migration, and the token has
that epoch plus one. `work` is the encoded job specification.

The decision to accept or decline a token is durable, so a retry never gets the opposite one.
Reservations are in memory and safe to lose: a job committed without one is queued if it can run on
this node at all.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import field
from enum import StrEnum
from typing import Protocol, TypeAlias

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.migration.messages import (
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
from cluster.migration.ownership import SignedOwnershipToken, digest_of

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

    status: OwnershipStatus
    epoch: int
    arrival_epoch: int
    """The epoch at which the job arrived or was submitted."""
    source: NodeId | None = None
    """The source node; None if submitted locally."""
    is_settled: bool = False
    """Whether the source has confirmed that it will not retry."""
    passed_to: NodeId | None = None
    """The destination of an unacknowledged outbound migration."""


class OwnershipJournal(Protocol):
    """The journal queries that migration needs."""

    def known(self, job: str) -> JobOwnership | None:
        """Return a job's durable ownership record, if any."""
        ...

    def decreed_epoch(self, job: str) -> int:
        """Return the epoch at which an operator reassigned the job, or 0."""
        ...


class AdmissionPolicy(Protocol):
    """Admission checks and resource reservations for incoming jobs.

    A *place* is a reservation of resources.
    """

    def why_no_place(self, job: str, source: NodeId, work: bytes) -> str:
        """Reserve resources; return the reason for failure, or an empty string."""
        ...

    def why_never(self, source: NodeId, work: bytes) -> str:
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
    source: NodeId
    reason: str = ""
    signed_token: SignedOwnershipToken | None = None
    work: bytes = field(default=b"", repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchCheckpoint:
    """Fetch a checkpoint, unless it is already being fetched."""

    source: NodeId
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
    is_complete: bool = False
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class InboundReservation:
    """A resource reservation for an incoming job."""

    job: str
    epoch: int
    source: NodeId
    until_seconds: float

    def _is_for(self, source: NodeId, epoch: int) -> bool:
        return self.source == source and self.epoch == epoch


ProgressOf: TypeAlias = Callable[[str, bytes], Progress]
"""Looks up the progress of a job's transfer, given the job and the checkpoint's digest."""


class MigrationDestination:
    """Handles inbound migration requests.

    `Reserve` holds resources for a job, and `Stage` fetches its checkpoint; neither changes
    ownership. `Commit` carries the ownership token, and the decision on it is persisted before the
    reply. `Settle` says that the source will not repeat its commit.
    """

    def __init__(
        self,
        *,
        own_id: Callable[[], NodeId | None],
        ownership: OwnershipJournal,
        admission: AdmissionPolicy,
        progress_of: ProgressOf,
    ) -> None:
        """`own_id` returns the current node ID, which can change on rejoining."""
        self._own_id = own_id
        self._ownership = ownership
        self._admission = admission
        self._progress_of = progress_of
        self._places: dict[str, InboundReservation] = {}
        """The reservations, by job."""

    @property
    def reservations(self) -> Mapping[str, InboundReservation]:
        """Current reservations by job."""
        return dict(self._places)

    def receive(self, request: Question, source: NodeId, now: float) -> InboundResponse:
        """Handle a request. Ownership changes only when the returned record is persisted."""
        match request:
            case Reserve():
                return self._reserve(request, source, now)
            case Cancel():
                reservation = self._places.get(request.job)
                if reservation is not None and reservation._is_for(source, request.epoch):
                    self._drop(request.job)
                return InboundResponse(reply=Done(job=request.job, epoch=request.epoch))
            case Stage():
                return self._stage(request, source, now)
            case Commit():
                return self._commit(request, source)
            case Settle():
                return self._settle(request, source)

    def advance(self, now: float) -> None:
        """Release expired reservations."""
        expired = [
            reservation.job
            for reservation in self._places.values()
            if now >= reservation.until_seconds
        ]
        for job in expired:
            self._drop(job)

    def release_reservations_of(self, sources: Collection[NodeId]) -> None:
        """Release the reservations of departed sources, so a job's next owner can reserve.

        A late commit from such a source is still accepted.
        """
        abandoned = [
            reservation.job
            for reservation in self._places.values()
            if reservation.source in sources
        ]
        for job in abandoned:
            self._drop(job)

    def deadline(self) -> float | None:
        """Return when the next reservation expires."""
        return min(
            (reservation.until_seconds for reservation in self._places.values()), default=None
        )

    def confirm_persisted(self, record: InboundRecord) -> None:
        """Confirm that a record is durable."""
        if record.kind is not InboundRecordKind.SETTLED:
            self._drop(record.job)

    def _reserve(self, request: Reserve, source: NodeId, now: float) -> InboundResponse:
        """Grant or renew a reservation for a job, or refuse it with the first reason that
        applies.
        """
        ownership = self._ownership.known(request.job)
        reservation = self._places.get(request.job)
        if ownership is not None and ownership.epoch > request.epoch:
            reason = f"the destination has the job at epoch {ownership.epoch}, not {request.epoch}"
        elif ownership is not None and ownership.status is OwnershipStatus.HELD:
            reason = "the destination already owns the job"
        elif reservation is not None and not reservation._is_for(source, request.epoch):
            reason = "another node holds a reservation for the job"
        elif reservation is None and len(self._places) >= RESERVATIONS_MAX:
            reason = f"the limit of {RESERVATIONS_MAX} reservations is reached"
        elif reservation is not None:
            reason = ""  # a renewal
        else:
            reason = self._admission.why_no_place(request.job, source, request.work)
        if reason:
            return _refuse(request, reason)
        self._places[request.job] = InboundReservation(
            job=request.job, epoch=request.epoch, source=source, until_seconds=now + TTL_SECONDS
        )
        return InboundResponse(
            reply=Reserved(job=request.job, epoch=request.epoch, ttl_seconds=TTL_SECONDS)
        )

    def _stage(self, request: Stage, source: NodeId, now: float) -> InboundResponse:
        reservation = self._places.get(request.job)
        if reservation is None or not reservation._is_for(source, request.epoch):
            return _refuse(request, "the job has no reservation")
        self._places[request.job] = InboundReservation(
            job=request.job, epoch=request.epoch, source=source, until_seconds=now + TTL_SECONDS
        )
        progress = self._progress_of(request.job, request.digest)
        if progress.error:
            return _refuse(request, progress.error)
        if progress.is_complete:
            return InboundResponse(reply=Staged(job=request.job, epoch=request.epoch))
        return InboundResponse(
            reply=Staging(
                job=request.job, epoch=request.epoch, verified_bytes=progress.verified_bytes
            ),
            fetch=FetchCheckpoint(source=source, stage=request),
        )

    def _commit(self, request: Commit, source: NodeId) -> InboundResponse:
        """Accept or decline an ownership token. A refusal decides nothing, and is retried."""
        # The token must hand this job from the caller to this node, for the job's next epoch.
        token = request.signed_token.token
        terms = (token.job, token.epoch, token.source, token.destination)
        if terms != (request.job, request.epoch + 1, source, self._own_id()):
            return _refuse(request, "the ownership token does not match this migration")
        if token.work_digest != digest_of(request.work):
            return _refuse(request, "the ownership token is for a different job specification")

        ownership = self._ownership.known(request.job)
        if ownership is not None and ownership.epoch >= token.epoch:
            # A retry must get the same answer as before, or both nodes could own the job.
            return InboundResponse(reply=self._earlier_response(request, ownership, source))
        reason = self._why_not_yet(request.job, ownership, source)
        if reason:
            return _refuse(request, reason)
        reclaimed_epoch = self._ownership.decreed_epoch(request.job)
        if reclaimed_epoch >= token.epoch:
            # An operator has reassigned the job, which voids this token.
            superseded = Superseded(
                job=request.job, epoch=request.epoch, later_epoch=reclaimed_epoch
            )
            return InboundResponse(reply=superseded)
        if ownership is not None and ownership.status is OwnershipStatus.HELD:
            return _refuse(
                request, f"the destination already owns the job at epoch {ownership.epoch}"
            )

        # From here on the answer is final, so it comes with a record to persist.
        reason = self._admission.why_never(source, request.work)
        if not reason and token.data_digest:
            progress = self._progress_of(token.job, token.data_digest)
            if not progress.is_complete:
                reason = "the checkpoint is missing on the destination"
        reply: Reply
        if reason:
            kind = InboundRecordKind.DECLINED
            reply = Declined(job=request.job, epoch=request.epoch, reason=reason)
        else:
            kind = InboundRecordKind.ACCEPTED
            reply = Accepted(job=request.job, epoch=request.epoch)
        record = InboundRecord(
            kind=kind,
            job=request.job,
            epoch=token.epoch,
            source=source,
            reason=reason,
            signed_token=request.signed_token,
            work=b"" if reason else request.work,
        )
        return InboundResponse(reply=reply, record=record)

    def _why_not_yet(self, job: str, ownership: JobOwnership | None, source: NodeId) -> str:
        """Return why this source cannot commit the job yet, or an empty string."""
        reservation = self._places.get(job)
        if reservation is not None and reservation.source != source:
            return "another node holds a reservation for the job"
        if ownership is not None and ownership.passed_to not in (None, source):
            return "the destination is migrating the job to another node"
        return ""

    def _earlier_response(self, request: Commit, ownership: JobOwnership, source: NodeId) -> Reply:
        """Repeat the earlier response to a token, or report it as superseded or conflicting."""
        epoch = request.signed_token.token.epoch
        if ownership.arrival_epoch == epoch and ownership.source == source:
            if ownership.status is OwnershipStatus.DECLINED:
                return Declined(job=request.job, epoch=request.epoch, reason="declined before")
            return Accepted(job=request.job, epoch=request.epoch)
        if ownership.epoch > epoch:
            return Superseded(job=request.job, epoch=request.epoch, later_epoch=ownership.epoch)
        return Refused(
            job=request.job,
            epoch=request.epoch,
            reason=(
                f"another source issued a conflicting ownership token for epoch {ownership.epoch}"
            ),
        )

    def _settle(self, request: Settle, source: NodeId) -> InboundResponse:
        ownership = self._ownership.known(request.job)
        done = Done(job=request.job, epoch=request.epoch)
        if ownership is None or ownership.is_settled:
            return InboundResponse(reply=done)
        is_this_migration = (
            ownership.arrival_epoch == request.epoch + 1 and ownership.source == source
        )
        if not is_this_migration:
            return InboundResponse(reply=done)
        record = InboundRecord(
            kind=InboundRecordKind.SETTLED, job=request.job, epoch=request.epoch + 1, source=source
        )
        return InboundResponse(reply=done, record=record)

    def _drop(self, job: str) -> None:
        if self._places.pop(job, None) is not None:
            self._admission.drop_place(job)


def _refuse(request: Question, reason: str) -> InboundResponse:
    return InboundResponse(reply=Refused(job=request.job, epoch=request.epoch, reason=reason))
