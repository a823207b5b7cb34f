"""The source side of one migration, as a table-driven state machine.

A migration moves a job from this node, the *source*, to a *destination*. Only the job's *owner* may
run it. In the step `HANDING`, the source signs and persists an *ownership token*, which names the
destination as the owner and raises the job's *epoch*, a counter of its changes of owner. The
machine does no I/O: it returns *effects* for its caller to perform.

Before `HANDING`, a migration can abort and the job resumes locally. Once the transfer is durable,
the source never runs the job in that epoch again. It resends the token, across timeouts and
restarts, until the destination accepts or declines it, or reports a later epoch.
"""

from collections.abc import Mapping
from enum import StrEnum

from cluster.migration.effects import (
    Checkpoint,
    Effect,
    Input,
    JobStopped,
    MigrationCancelled,
    MigrationEnded,
    MigrationPlan,
    MigrationStep,
    OutboundRecordKind,
    PersistFailed,
    PersistOutcome,
    SendRequest,
    Stop,
    TransferOwnership,
    WritePersisted,
)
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
from cluster.migration.ownership import SignedOwnershipToken

RETRY_SECONDS = 1.0
RETRY_SECONDS_MAX = 30.0
STAGE_SECONDS = 0.2
"""Poll interval for checkpoint transfer progress."""
RENEW_SECONDS = 20.0
"""Reservation renewal interval while the job checkpoints and stops."""
RESERVE_SECONDS = 10.0
"""Timeout for obtaining a reservation."""
STALL_SECONDS = 60.0
"""Timeout for a checkpoint transfer without progress."""
SETTLE_SECONDS = 600.0
"""Timeout for the destination's acknowledgement of `Settle`."""


class Event(StrEnum):
    """Events that trigger transitions."""

    RESERVED = "reserved"
    """The destination reserved room."""
    REFUSED = "refused"
    """The destination refused the request."""
    STOPPED = "stopped"
    """All of the job's processes are confirmed to have exited."""
    STAGED = "staged"
    PERSISTED = "persisted"
    """The requested write is durable."""
    NOT_PERSISTED = "not persisted"
    """The requested write failed."""
    ACCEPTED = "accepted"
    DECLINED = "declined"
    SUPERSEDED = "superseded"
    DONE = "done"
    LATE = "late"
    """The current step timed out."""
    DROPPED = "dropped"
    """The migration was cancelled or the job finished."""


TABLE: Mapping[tuple[MigrationStep, Event], MigrationStep] = {
    (MigrationStep.RESERVING, Event.RESERVED): MigrationStep.STOPPING,
    (MigrationStep.RESERVING, Event.REFUSED): MigrationStep.ABORTED,
    (MigrationStep.RESERVING, Event.LATE): MigrationStep.ABORTED,
    (MigrationStep.RESERVING, Event.DROPPED): MigrationStep.ABORTED,
    (MigrationStep.STOPPING, Event.STOPPED): MigrationStep.STAGING,
    (MigrationStep.STOPPING, Event.REFUSED): MigrationStep.ABORTED,
    (MigrationStep.STOPPING, Event.LATE): MigrationStep.ABORTED,
    (MigrationStep.STOPPING, Event.DROPPED): MigrationStep.ABORTED,
    (MigrationStep.STAGING, Event.STAGED): MigrationStep.HANDING,
    (MigrationStep.STAGING, Event.REFUSED): MigrationStep.ABORTED,
    (MigrationStep.STAGING, Event.LATE): MigrationStep.ABORTED,
    (MigrationStep.STAGING, Event.DROPPED): MigrationStep.ABORTED,
    (MigrationStep.HANDING, Event.PERSISTED): MigrationStep.COMMITTING,
    (MigrationStep.HANDING, Event.NOT_PERSISTED): MigrationStep.ABORTED,
    (MigrationStep.COMMITTING, Event.ACCEPTED): MigrationStep.RELEASING,
    (MigrationStep.COMMITTING, Event.SUPERSEDED): MigrationStep.RELEASING,
    (MigrationStep.COMMITTING, Event.DECLINED): MigrationStep.RETAKING,
    (MigrationStep.RELEASING, Event.PERSISTED): MigrationStep.SETTLING,
    (MigrationStep.RETAKING, Event.PERSISTED): MigrationStep.SETTLING,
    (MigrationStep.SETTLING, Event.DONE): MigrationStep.RELEASED,
    (MigrationStep.SETTLING, Event.LATE): MigrationStep.RELEASED,
}
"""Unlisted pairs, such as late or duplicate replies, are ignored.

`COMMITTING` has no timeout, because the destination may already be running the job.
"""

FINAL_STEPS = (MigrationStep.RELEASED, MigrationStep.REOWNED, MigrationStep.ABORTED)
ABORTABLE_STEPS = (MigrationStep.RESERVING, MigrationStep.STOPPING, MigrationStep.STAGING)


class MigrationSource:
    """One outbound migration.

    `receive` and `advance` turn inputs and timeouts into events, and `TABLE` gives the next step.
    `_enter` starts a step, and `_resend` repeats its request or write until an event ends it.
    """

    def __init__(self, plan: MigrationPlan, *, token: SignedOwnershipToken | None = None) -> None:
        """Prepare a migration, or resume committing the persisted token `token`."""
        self.plan = plan
        self.step = MigrationStep.RESERVING if token is None else MigrationStep.COMMITTING
        self.reason = ""
        """Why the migration ended or is waiting."""
        self.verified_bytes: int | None = None
        """Checkpoint bytes verified by the destination."""
        self.checkpoint: Checkpoint | None = None
        self._token = token
        self._ends_as = MigrationStep.RELEASED
        """The final step after `SETTLING`: `REOWNED` if the destination declined the job."""
        self._resend_at = 0.0
        self._wait_seconds = RETRY_SECONDS
        self._late_at: float | None = None
        """When the current step times out; None if it never does."""
        self._effects: list[Effect] = []

    @property
    def is_over(self) -> bool:
        """Whether the migration has reached a final state."""
        return self.step in FINAL_STEPS

    @property
    def outcome(self) -> MigrationStep | None:
        """The final state once it is durable, otherwise None."""
        if self.step is MigrationStep.SETTLING:
            return self._ends_as
        return self.step if self.is_over else None

    @property
    def is_abortable(self) -> bool:
        """Whether the migration can still be aborted."""
        return self.step in ABORTABLE_STEPS

    def start(self, now: float) -> list[Effect]:
        """Send the first request."""
        self._enter(now)
        return self._drain()

    def receive(self, event: Input, now: float) -> list[Effect]:
        """Handle a reply from the destination or the result of a local effect."""
        if isinstance(event, Reply) and not self._is_for_this_migration(event):
            return []
        match event:
            case (
                Refused(reason=reason)
                | Declined(reason=reason)
                | PersistFailed(reason=reason)
                | MigrationCancelled(reason=reason)
            ):
                self.reason = reason
            case JobStopped(checkpoint=checkpoint):
                self.checkpoint = checkpoint
            case WritePersisted(signed_token=token):
                self._token = token or self._token
            case Staging(verified_bytes=verified_bytes):
                self._note_progress(verified_bytes, now)
                return self._drain()
            case Superseded(later_epoch=later_epoch):
                if later_epoch <= self.plan.epoch + 1:
                    return []  # only an epoch beyond the token's supersedes it
                self.reason = f"the job has advanced to epoch {later_epoch}"
            case _:
                pass
        self._transition(_EVENTS[type(event)], now)
        return self._drain()

    def advance(self, now: float) -> list[Effect]:
        """Run due timeouts and retries."""
        if self._late_at is not None and now >= self._late_at:
            self._transition(Event.LATE, now)
        elif not self.is_over and now >= self._resend_at:
            self._resend(now)
        return self._drain()

    def deadline(self) -> float | None:
        """Return when `advance` is next due."""
        if self.is_over:
            return None
        return min(self._resend_at, float("inf") if self._late_at is None else self._late_at)

    def _is_for_this_migration(self, reply: Reply) -> bool:
        return (reply.job, reply.epoch) == (self.plan.job, self.plan.epoch)

    def _transition(self, event: Event, now: float) -> None:
        """Take the step that `TABLE` gives for the event; ignore an event that it does not list."""
        next_step = TABLE.get((self.step, event))
        if next_step is None:
            return
        if event is Event.LATE and not self.reason:
            self.reason = _TIMEOUT_REASONS[self.step]
        if next_step is MigrationStep.SETTLING and self.step is MigrationStep.RETAKING:
            self._ends_as = MigrationStep.REOWNED
        is_reservation_refused = self.step is MigrationStep.RESERVING and event is Event.REFUSED

        if next_step is MigrationStep.STAGING and self.checkpoint is None:
            next_step = MigrationStep.HANDING  # there is nothing to stage
        elif next_step is MigrationStep.RELEASED:
            next_step = self._ends_as
        self.step = next_step
        # A destination that refused the reservation has nothing to cancel.
        if self.step is MigrationStep.ABORTED and not is_reservation_refused:
            self._send(Cancel(job=self.plan.job, epoch=self.plan.epoch))
        self._enter(now)

    def _enter(self, now: float) -> None:
        """Run the current step's entry actions."""
        self._wait_seconds = RETRY_SECONDS
        self._late_at = None
        self._resend_at = now + RETRY_SECONDS
        match self.step:
            case MigrationStep.RESERVING:
                self._late_at = now + RESERVE_SECONDS
                self._send(self._reserve())
            case MigrationStep.STOPPING:
                self._late_at = now + self.plan.stop_seconds
                self._resend_at = now + RENEW_SECONDS
                self._effects.append(Stop(reason=self.plan.reason))
            case MigrationStep.STAGING:
                self._late_at = now + STALL_SECONDS
                self._resend_at = now + STAGE_SECONDS
                self._send(self._stage())
            case MigrationStep.HANDING:
                self._resend_at = float("inf")  # no retry: wait for the write's result or a restart
                digest = b"" if self.checkpoint is None else self.checkpoint.digest
                self._effects.append(TransferOwnership(data_digest=digest))
            case MigrationStep.COMMITTING:
                self._send(self._commit())
            case MigrationStep.RELEASING:
                self._effects.append(
                    PersistOutcome(kind=OutboundRecordKind.RELEASED, reason=self.reason)
                )
            case MigrationStep.RETAKING:
                self._effects.append(
                    PersistOutcome(kind=OutboundRecordKind.REOWNED, reason=self.reason)
                )
            case MigrationStep.SETTLING:
                self._late_at = now + SETTLE_SECONDS
                self._send(Settle(job=self.plan.job, epoch=self.plan.epoch))
            case MigrationStep.RELEASED | MigrationStep.REOWNED | MigrationStep.ABORTED:
                self._effects.append(MigrationEnded(step=self.step, reason=self.reason))

    def _resend(self, now: float) -> None:
        self._wait_seconds = min(2 * self._wait_seconds, RETRY_SECONDS_MAX)
        self._resend_at = now + self._wait_seconds
        match self.step:
            case MigrationStep.RESERVING:
                self._resend_at = now + RETRY_SECONDS
                self._send(self._reserve())
            case MigrationStep.STOPPING:
                self._resend_at = now + RENEW_SECONDS
                self._send(self._reserve())
            case MigrationStep.STAGING:
                self._resend_at = now + STAGE_SECONDS
                self._send(self._stage())
            case MigrationStep.COMMITTING:
                self._send(self._commit())
            case MigrationStep.RELEASING:
                self._effects.append(
                    PersistOutcome(kind=OutboundRecordKind.RELEASED, reason=self.reason)
                )
            case MigrationStep.RETAKING:
                self._effects.append(
                    PersistOutcome(kind=OutboundRecordKind.REOWNED, reason=self.reason)
                )
            case MigrationStep.SETTLING:
                self._send(Settle(job=self.plan.job, epoch=self.plan.epoch))
            case (
                MigrationStep.HANDING
                | MigrationStep.RELEASED
                | MigrationStep.REOWNED
                | MigrationStep.ABORTED
            ):
                pass

    def _note_progress(self, verified_bytes: int, now: float) -> None:
        if self.step is not MigrationStep.STAGING:
            return
        if self.verified_bytes is None or verified_bytes > self.verified_bytes:
            self.verified_bytes = verified_bytes
            self._late_at = now + STALL_SECONDS

    def _reserve(self) -> Reserve:
        plan = self.plan
        return Reserve(job=plan.job, epoch=plan.epoch, decision=plan.decision, work=plan.work)

    def _stage(self) -> Stage:
        checkpoint = self.checkpoint
        assert checkpoint is not None
        return Stage(
            job=self.plan.job,
            epoch=self.plan.epoch,
            digest=checkpoint.digest,
            manifest_bytes=checkpoint.manifest_bytes,
            data_bytes=checkpoint.data_bytes,
            entries_count=checkpoint.entries_count,
            token=checkpoint.token,
        )

    def _commit(self) -> Commit:
        assert self._token is not None
        return Commit(
            job=self.plan.job, epoch=self.plan.epoch, signed_token=self._token, work=self.plan.work
        )

    def _send(self, message: Question) -> None:
        self._effects.append(SendRequest(to=self.plan.to, message=message))

    def _drain(self) -> list[Effect]:
        effects = self._effects
        self._effects = []
        return effects


_EVENTS: Mapping[type[Input], Event] = {
    Reserved: Event.RESERVED,
    Refused: Event.REFUSED,
    JobStopped: Event.STOPPED,
    Staged: Event.STAGED,
    WritePersisted: Event.PERSISTED,
    PersistFailed: Event.NOT_PERSISTED,
    Accepted: Event.ACCEPTED,
    Declined: Event.DECLINED,
    Superseded: Event.SUPERSEDED,
    Done: Event.DONE,
    MigrationCancelled: Event.DROPPED,
}
_TIMEOUT_REASONS: Mapping[MigrationStep, str] = {
    MigrationStep.RESERVING: "the other node did not answer",
    MigrationStep.STOPPING: "the job did not stop in time",
    MigrationStep.STAGING: "the checkpoint transfer stalled",
    MigrationStep.SETTLING: "",
}
