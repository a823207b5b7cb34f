"""The taker's side of all hand-overs: places that are kept, and rights that are taken or declined.

Its own file because what it answers must depend on its disk alone: the same question twice has the
same answer, also after a restart. What it keeps only in memory, the places, may be lost without
harm: a right that comes without a place is taken if the job could run here at all, and queued. It
must not know how a place is found, nor what a work is.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import field
from enum import StrEnum
from typing import Protocol, TypeAlias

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
from cluster.rack.migration.ownership import SignedRight, digest_of

TTL_SECONDS = 120
"""A place that nobody asks for again is given up. Source: work, section 2.3, timers."""
PLACES_MAX = 64


class Standing(StrEnum):
    """How a job stands with this node, by its disk."""

    HELD = "held"
    """It is this node's: queued, running, or ended."""
    PASSED = "passed"
    """It was this node's, and has been given on."""
    DECLINED = "declined"
    """Never this node's: it has promised not to run it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Known:
    """What this node's disk says about one job."""

    standing: Standing
    epoch: int
    came_epoch: int
    """The one by which it came here, or with which it began here."""
    giver: NodeId | None = None
    """Who gave it; None for one that was submitted here."""
    is_settled: bool = False
    """The giver will not ask about it again."""
    passed_to: NodeId | None = None
    """To whom it is on its way, until that node has said that it has it."""


class Rights(Protocol):
    """The journal, as far as hand-overs ask it."""

    def known(self, job: str) -> Known | None:
        """What is on disk about a job; None for nothing."""
        ...

    def decreed_epoch(self, job: str) -> int:
        """With which epoch an operator has given it to another node; 0 for never."""
        ...


class Judge(Protocol):
    """Whoever knows this machine."""

    def why_no_place(self, job: str, giver: NodeId, work: bytes) -> str:
        """Why it cannot be placed now; empty where a place has been kept."""
        ...

    def why_never(self, giver: NodeId, work: bytes) -> str:
        """Why it could not be run here at all, now or later; empty where it could."""
        ...

    def drop_place(self, job: str) -> None:
        """The place is not kept any more: it is given up, or its job has come."""
        ...


class Kind(StrEnum):
    """What is put on the taker's disk."""

    ACCEPTED = "accepted"
    DECLINED = "declined"
    SETTLED = "settled"


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """To be on disk before the answer is given; where the disk refuses there is no answer."""

    kind: Kind
    job: str
    epoch: int
    """The one that is taken or declined."""
    giver: NodeId
    reason: str = ""
    right: SignedRight | None = None
    work: bytes = field(default=b"", repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Fetch:
    """A checkpoint is to be fetched, unless that is under way."""

    giver: NodeId
    stage: Stage


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """What a question leads to: first the record, then the reply."""

    reply: Reply
    record: Record | None = None
    fetch: Fetch | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """How far a checkpoint is."""

    verified_bytes: int = 0
    is_whole: bool = False
    trouble: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """Kept for one job."""

    job: str
    epoch: int
    giver: NodeId
    until_seconds: float


ProgressOf: TypeAlias = Callable[[bytes], Progress]
"""Given a digest."""


class Arrivals:
    """What others give, and may give, to this node."""

    def __init__(
        self,
        *,
        own: Callable[[], NodeId | None],
        rights: Rights,
        judge: Judge,
        progress_of: ProgressOf,
    ) -> None:
        """`own` tells which node this is now: it may come back to its cluster as another."""
        self._own = own
        self._rights = rights
        self._judge = judge
        self._progress_of = progress_of
        self._places: dict[str, Place] = {}

    @property
    def places(self) -> Mapping[str, Place]:
        """Those that are kept now, by job."""
        return dict(self._places)

    def receive(self, question: Question, giver: NodeId, now: float) -> Answer:
        """What to do, and then to answer; nothing is remembered of a right until it is on disk."""
        match question:
            case Reserve():
                return self._reserve(question, giver, now)
            case Cancel():
                place = self._places.get(question.job)
                if place is not None and (place.giver, place.epoch) == (giver, question.epoch):
                    self._drop(question.job)
                return Answer(reply=Done(job=question.job, epoch=question.epoch))
            case Stage():
                return self._stage(question, giver, now)
            case Commit():
                return self._commit(question, giver)
            case Settle():
                return self._settle(question, giver)

    def advance(self, now: float) -> None:
        """Give up places that nobody has asked for again."""
        for job in [one.job for one in self._places.values() if now >= one.until_seconds]:
            self._drop(job)

    def give_up(self, givers: Collection[NodeId]) -> None:
        """Keep no more places for these, who are gone: whoever has their jobs next may ask.

        A right that comes from one of them after all is taken without a place.
        """
        for job in [one.job for one in self._places.values() if one.giver in givers]:
            self._drop(job)

    def deadline(self) -> float | None:
        """When the next place is given up."""
        return min((one.until_seconds for one in self._places.values()), default=None)

    def kept(self, record: Record) -> None:
        """The record is on disk."""
        if record.kind is not Kind.SETTLED:
            self._drop(record.job)

    # -- questions --------------------------------------------------------------------------------

    def _reserve(self, asked: Reserve, giver: NodeId, now: float) -> Answer:
        known = self._rights.known(asked.job)
        place = self._places.get(asked.job)
        if known is not None and known.epoch > asked.epoch:
            reason = f"the job is of epoch {known.epoch} here, not {asked.epoch}"
        elif known is not None and known.standing is Standing.HELD:
            reason = "the job is here already"
        elif place is not None and (place.giver, place.epoch) != (giver, asked.epoch):
            reason = "a place is kept for it on behalf of another node"
        elif place is None and len(self._places) >= PLACES_MAX:
            reason = f"{PLACES_MAX} places are kept for others already"
        elif place is not None:
            reason = ""
        else:
            reason = self._judge.why_no_place(asked.job, giver, asked.work)
        if reason:
            return _refuse(asked, reason)
        self._places[asked.job] = Place(
            job=asked.job, epoch=asked.epoch, giver=giver, until_seconds=now + TTL_SECONDS
        )
        return Answer(reply=Reserved(job=asked.job, epoch=asked.epoch, ttl_seconds=TTL_SECONDS))

    def _stage(self, asked: Stage, giver: NodeId, now: float) -> Answer:
        place = self._places.get(asked.job)
        if place is None or (place.giver, place.epoch) != (giver, asked.epoch):
            return _refuse(asked, "no place is kept for it")
        self._places[asked.job] = Place(
            job=asked.job, epoch=asked.epoch, giver=giver, until_seconds=now + TTL_SECONDS
        )
        progress = self._progress_of(asked.digest)
        if progress.trouble:
            return _refuse(asked, progress.trouble)
        if progress.is_whole:
            return Answer(reply=Staged(job=asked.job, epoch=asked.epoch))
        return Answer(
            reply=Staging(job=asked.job, epoch=asked.epoch, verified_bytes=progress.verified_bytes),
            fetch=Fetch(giver=giver, stage=asked),
        )

    def _commit(self, asked: Commit, giver: NodeId) -> Answer:
        right = asked.right.right
        named = (right.job, right.epoch, right.giver, right.taker)
        if named != (asked.job, asked.epoch + 1, giver, self._own()):
            return _refuse(asked, "the right is not one of this node by that giver")
        if right.work_digest != digest_of(asked.work):
            return _refuse(asked, "the right is for another work")
        known = self._rights.known(asked.job)
        if known is not None and known.epoch >= right.epoch:
            return Answer(reply=self._said_before(asked, known, giver))
        reason = self._why_not_by(asked.job, known, giver)
        if reason:
            return _refuse(asked, reason)
        decreed = self._rights.decreed_epoch(asked.job)
        if decreed >= right.epoch:
            later = Superseded(job=asked.job, epoch=asked.epoch, later_epoch=decreed)
            return Answer(reply=later)
        if known is not None and known.standing is Standing.HELD:
            return _refuse(asked, f"the job is this node's own, as epoch {known.epoch}")
        reason = self._judge.why_never(giver, asked.work)
        if not reason and right.data_digest:
            progress = self._progress_of(right.data_digest)
            if not progress.is_whole:
                reason = "its checkpoint is not here"
        kind = Kind.DECLINED if reason else Kind.ACCEPTED
        reply: Reply = (
            Declined(job=asked.job, epoch=asked.epoch, reason=reason)
            if reason
            else Accepted(job=asked.job, epoch=asked.epoch)
        )
        record = Record(
            kind=kind,
            job=asked.job,
            epoch=right.epoch,
            giver=giver,
            reason=reason,
            right=asked.right,
            work=b"" if reason else asked.work,
        )
        return Answer(reply=reply, record=record)

    def _why_not_by(self, job: str, known: Known | None, giver: NodeId) -> str:
        """Why nobody but the one whose turn it is can give this job; it may ask again later."""
        place = self._places.get(job)
        if place is not None and place.giver != giver:
            return "a place is kept for it on behalf of another node"
        if known is not None and known.passed_to not in (None, giver):
            return "it is on its way from here to another node"
        return ""

    def _said_before(self, asked: Commit, known: Known, giver: NodeId) -> Reply:
        """What this node has answered to that right, or why it matters no more."""
        epoch = asked.right.right.epoch
        if known.came_epoch == epoch and known.giver == giver:
            if known.standing is Standing.DECLINED:
                return Declined(job=asked.job, epoch=asked.epoch, reason="declined before")
            return Accepted(job=asked.job, epoch=asked.epoch)
        if known.epoch > epoch:
            return Superseded(job=asked.job, epoch=asked.epoch, later_epoch=known.epoch)
        return Refused(
            job=asked.job,
            epoch=asked.epoch,
            reason=f"another right of epoch {known.epoch} is known here: two givers contradict",
        )

    def _settle(self, asked: Settle, giver: NodeId) -> Answer:
        known = self._rights.known(asked.job)
        done = Done(job=asked.job, epoch=asked.epoch)
        came_by_it = (
            known is not None and known.came_epoch == asked.epoch + 1 and known.giver == giver
        )
        if not came_by_it or known is None or known.is_settled:
            return Answer(reply=done)
        record = Record(kind=Kind.SETTLED, job=asked.job, epoch=asked.epoch + 1, giver=giver)
        return Answer(reply=done, record=record)

    def _drop(self, job: str) -> None:
        if self._places.pop(job, None) is not None:
            self._judge.drop_place(job)


def _refuse(asked: Question, reason: str) -> Answer:
    return Answer(reply=Refused(job=asked.job, epoch=asked.epoch, reason=reason))
