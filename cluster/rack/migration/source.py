"""The giver's side of one hand-over, as a table of steps.

Its own file because the whole of it is one table, small enough to be looked through. Everything up
to `HANDING` can be given up, and the job goes on where it is. From the moment at which `Handed` is
on the giver's disk the job is never run there again by that right: it is given until the taker has
taken or declined it, whatever times out and however often the giver restarts. What has to be on
disk is asked for as `Keep` and confirmed as `Kept`. It must not know processes, files or networks.
Source: the hand-over of run rights in the specification of work, section 2.3.
"""

from collections.abc import Mapping
from enum import StrEnum

from cluster.rack.migration.effects import (
    Checkpoint,
    Dead,
    Dropped,
    Effect,
    Give,
    Input,
    Keep,
    Keeping,
    Kept,
    NotKept,
    Over,
    Plan,
    Say,
    Step,
    Stop,
)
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
from cluster.rack.migration.ownership import SignedRight

SAY_SECONDS = 1.0
SAY_SECONDS_MAX = 30.0
STAGE_SECONDS = 0.2
"""How often it is asked how far a checkpoint is."""
RENEW_SECONDS = 20.0
"""How often a place that is kept is asked for again, while the job saves and stops."""
RESERVE_SECONDS = 10.0
"""Without an answer for so long there is no place."""
STALL_SECONDS = 60.0
"""A checkpoint that does not get on for so long is given up."""
SETTLE_SECONDS = 600.0


class Event(StrEnum):
    """What moves it on."""

    PLACE = "place"
    NO = "no"
    DEAD = "dead"
    """Nothing of the job runs any more: proved."""
    STAGED = "staged"
    KEPT = "kept"
    NOT_KEPT = "not kept"
    ACCEPTED = "accepted"
    DECLINED = "declined"
    SUPERSEDED = "superseded"
    DONE = "done"
    LATE = "late"
    DROPPED = "dropped"
    """Somebody does not want it moved any more, or it has ended."""


TABLE: Mapping[tuple[Step, Event], Step] = {
    (Step.RESERVING, Event.PLACE): Step.STOPPING,
    (Step.RESERVING, Event.NO): Step.ABORTED,
    (Step.RESERVING, Event.LATE): Step.ABORTED,
    (Step.RESERVING, Event.DROPPED): Step.ABORTED,
    (Step.STOPPING, Event.DEAD): Step.STAGING,
    (Step.STOPPING, Event.NO): Step.ABORTED,
    (Step.STOPPING, Event.LATE): Step.ABORTED,
    (Step.STOPPING, Event.DROPPED): Step.ABORTED,
    (Step.STAGING, Event.STAGED): Step.HANDING,
    (Step.STAGING, Event.NO): Step.ABORTED,
    (Step.STAGING, Event.LATE): Step.ABORTED,
    (Step.STAGING, Event.DROPPED): Step.ABORTED,
    (Step.HANDING, Event.KEPT): Step.COMMITTING,
    (Step.HANDING, Event.NOT_KEPT): Step.ABORTED,
    (Step.COMMITTING, Event.ACCEPTED): Step.RELEASING,
    (Step.COMMITTING, Event.SUPERSEDED): Step.RELEASING,
    (Step.COMMITTING, Event.DECLINED): Step.RETAKING,
    (Step.RELEASING, Event.KEPT): Step.SETTLING,
    (Step.RETAKING, Event.KEPT): Step.SETTLING,
    (Step.SETTLING, Event.DONE): Step.RELEASED,
    (Step.SETTLING, Event.LATE): Step.RELEASED,
}
"""Each pair that is not here changes nothing: an answer that comes late or twice."""

OVER = (Step.RELEASED, Step.REOWNED, Step.ABORTED)
MAY_BE_GIVEN_UP = (Step.RESERVING, Step.STOPPING, Step.STAGING)


class Departure:
    """One hand-over, at its giver."""

    def __init__(self, plan: Plan, *, right: SignedRight | None = None) -> None:
        """One that begins, or with a `right` one that goes on from what is on disk as given."""
        self.plan = plan
        self.step = Step.RESERVING if right is None else Step.COMMITTING
        self.reason = ""
        """Why it ended, or what it waits for; for people."""
        self.verified_bytes: int | None = None
        """Of the checkpoint, at the taker."""
        self.checkpoint: Checkpoint | None = None
        self._right = right
        self._ends_as = Step.RELEASED
        self._say_at = 0.0
        self._wait_seconds = SAY_SECONDS
        self._late_at: float | None = None
        self._effects: list[Effect] = []

    @property
    def is_over(self) -> bool:
        """Whether nothing follows any more."""
        return self.step in OVER

    @property
    def outcome(self) -> Step | None:
        """How it ended, as soon as that is on disk; None before."""
        if self.step is Step.SETTLING:
            return self._ends_as
        return self.step if self.is_over else None

    @property
    def may_be_given_up(self) -> bool:
        """Whether the job can still go on where it is."""
        return self.step in MAY_BE_GIVEN_UP

    # -- the verbs --------------------------------------------------------------------------------

    def start(self, now: float) -> list[Effect]:
        """Begin."""
        self._enter(now)
        return self._drain()

    def receive(self, came: Input, now: float) -> list[Effect]:
        """What the taker answered, or what became of what was asked for here."""
        if isinstance(came, Reply) and not self._is_for_us(came):
            return []
        match came:
            case Refused(reason=reason):
                self.reason = reason
            case Declined(reason=reason) | NotKept(reason=reason) | Dropped(reason=reason):
                self.reason = reason
            case Dead(checkpoint=checkpoint):
                self.checkpoint = checkpoint
            case Kept(right=right):
                self._right = right or self._right
            case Staging(verified_bytes=verified_bytes):
                self._note_progress(verified_bytes, now)
                return self._drain()
            case Superseded(later_epoch=later_epoch):
                if later_epoch <= self.plan.epoch + 1:
                    return []
                self.reason = f"the job is of epoch {later_epoch} by now"
            case _:
                pass
        self._turn(_EVENTS[type(came)], now)
        return self._drain()

    def advance(self, now: float) -> list[Effect]:
        """What is due by now."""
        if self._late_at is not None and now >= self._late_at:
            self._turn(Event.LATE, now)
        elif not self.is_over and now >= self._say_at:
            self._say_again(now)
        return self._drain()

    def deadline(self) -> float | None:
        """When `advance` is wanted next."""
        if self.is_over:
            return None
        return min(self._say_at, float("inf") if self._late_at is None else self._late_at)

    # -- turns ------------------------------------------------------------------------------------

    def _is_for_us(self, came: Reply) -> bool:
        return (came.job, came.epoch) == (self.plan.job, self.plan.epoch)

    def _turn(self, event: Event, now: float) -> None:
        after = TABLE.get((self.step, event))
        if after is None:
            return
        if event is Event.LATE and not self.reason:
            self.reason = _LATE[self.step]
        if after is Step.SETTLING and self.step is Step.RETAKING:
            self._ends_as = Step.REOWNED
        before, self.step = self.step, after
        if self.step is Step.STAGING and self.checkpoint is None:
            self.step = Step.HANDING
        if self.step is Step.RELEASED:
            self.step = self._ends_as
        if self.step is Step.ABORTED and (before, event) != (Step.RESERVING, Event.NO):
            self._say(Cancel(job=self.plan.job, epoch=self.plan.epoch))
        self._enter(now)

    def _enter(self, now: float) -> None:
        """What a step begins with."""
        self._wait_seconds, self._late_at = SAY_SECONDS, None
        self._say_at = now + SAY_SECONDS
        match self.step:
            case Step.RESERVING:
                self._late_at = now + RESERVE_SECONDS
                self._say(self._reserve())
            case Step.STOPPING:
                self._late_at = now + self.plan.stop_seconds
                self._say_at = now + RENEW_SECONDS
                self._effects.append(Stop(reason=self.plan.reason))
            case Step.STAGING:
                self._late_at = now + STALL_SECONDS
                self._say_at = now + STAGE_SECONDS
                self._say(self._stage())
            case Step.HANDING:
                self._say_at = float("inf")  # the disk answers, or the giver restarts
                digest = b"" if self.checkpoint is None else self.checkpoint.digest
                self._effects.append(Give(data_digest=digest))
            case Step.COMMITTING:
                self._say(self._commit())
            case Step.RELEASING:
                self._effects.append(Keep(what=Keeping.RELEASED, reason=self.reason))
            case Step.RETAKING:
                self._effects.append(Keep(what=Keeping.REOWNED, reason=self.reason))
            case Step.SETTLING:
                self._late_at = now + SETTLE_SECONDS
                self._say(Settle(job=self.plan.job, epoch=self.plan.epoch))
            case Step.RELEASED | Step.REOWNED | Step.ABORTED:
                self._effects.append(Over(step=self.step, reason=self.reason))

    def _say_again(self, now: float) -> None:
        self._wait_seconds = min(2 * self._wait_seconds, SAY_SECONDS_MAX)
        self._say_at = now + self._wait_seconds
        match self.step:
            case Step.RESERVING:
                self._say_at = now + SAY_SECONDS
                self._say(self._reserve())
            case Step.STOPPING:
                self._say_at = now + RENEW_SECONDS
                self._say(self._reserve())
            case Step.STAGING:
                self._say_at = now + STAGE_SECONDS
                self._say(self._stage())
            case Step.COMMITTING:
                self._say(self._commit())
            case Step.RELEASING:
                self._effects.append(Keep(what=Keeping.RELEASED, reason=self.reason))
            case Step.RETAKING:
                self._effects.append(Keep(what=Keeping.REOWNED, reason=self.reason))
            case Step.SETTLING:
                self._say(Settle(job=self.plan.job, epoch=self.plan.epoch))
            case Step.HANDING | Step.RELEASED | Step.REOWNED | Step.ABORTED:
                pass

    def _note_progress(self, verified_bytes: int, now: float) -> None:
        if self.step is not Step.STAGING:
            return
        if self.verified_bytes is None or verified_bytes > self.verified_bytes:
            self.verified_bytes = verified_bytes
            self._late_at = now + STALL_SECONDS

    def _reserve(self) -> Reserve:
        plan = self.plan
        return Reserve(job=plan.job, epoch=plan.epoch, decision=plan.decision, work=plan.work)

    def _stage(self) -> Stage:
        found = self.checkpoint
        assert found is not None
        return Stage(
            job=self.plan.job,
            epoch=self.plan.epoch,
            digest=found.digest,
            manifest_bytes=found.manifest_bytes,
            data_bytes=found.data_bytes,
            entries_count=found.entries_count,
            token=found.token,
            is_shared=found.is_shared,
        )

    def _commit(self) -> Commit:
        assert self._right is not None
        return Commit(
            job=self.plan.job, epoch=self.plan.epoch, right=self._right, work=self.plan.work
        )

    def _say(self, message: Question) -> None:
        self._effects.append(Say(to=self.plan.to, message=message))

    def _drain(self) -> list[Effect]:
        effects, self._effects = self._effects, []
        return effects


_EVENTS: Mapping[type[Input], Event] = {
    Reserved: Event.PLACE,
    Refused: Event.NO,
    Dead: Event.DEAD,
    Staged: Event.STAGED,
    Kept: Event.KEPT,
    NotKept: Event.NOT_KEPT,
    Accepted: Event.ACCEPTED,
    Declined: Event.DECLINED,
    Superseded: Event.SUPERSEDED,
    Done: Event.DONE,
    Dropped: Event.DROPPED,
}
_LATE: Mapping[Step, str] = {
    Step.RESERVING: "the other node did not answer",
    Step.STOPPING: "it did not stop in time",
    Step.STAGING: "its checkpoint does not get on",
    Step.SETTLING: "",
}
