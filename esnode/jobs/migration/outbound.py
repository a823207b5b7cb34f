"""Drives one outbound migration by executing the effects of its `MigrationSource`.

The *ownership token* is this node's signed grant of the job's next epoch to the destination.

Invariant: a job never runs twice and is never lost. The token is signed only once the journal
confirms that the job has stopped, and is sent only once it is persisted. A failure before that
leaves the job on this node. After an agent restart, the migration resumes from the journal.

A job's *epoch* increases with each change of owner. The *journal* is this node's persistent log of
job records. A parameter named `trip` is an `OutboundMigration`.
"""

from collections.abc import Callable
from dataclasses import field
from typing import TYPE_CHECKING

import trio

from cluster.base.durable import StorageError
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.migration.effects import (
    Checkpoint,
    Effect,
    Input,
    JobStopped,
    MigrationCancelled,
    MigrationEnded,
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
    Cancel,
    Question,
    Reply,
    Superseded,
    decode_message,
    encode_message,
)
from esnode.federation.calls import Call
from esnode.federation.codecs import Codec
from esnode.federation.peers import PeerAccess, PeerRequestFailed
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.job_wire import with_history
from esnode.jobs.migration.ownership import end_record, handed_record, ownership_token_for
from esnode.jobs.migration.step_names import step_text
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition, Job
from esnode.jobs.model.records import StopPurpose
from esnode.model.job_states import Phase

if TYPE_CHECKING:
    from cluster.migration.source import MigrationSource
    from esnode.jobs.process.runner import JobRunner

_MESSAGE = Codec(encode_message, decode_message)
MIGRATION = Call("job", _MESSAGE, _MESSAGE)
POLL_SECONDS = 0.5
"""Fallback poll interval while the job stops."""
CANCEL_SECONDS = 3.0
BY = "esnode"
"""The actor that is recorded for a migration that no user requested."""
SAVE_TIMED_OUT = (
    "the job neither wrote its ready file (checkpoint_ready by default) nor exited within "
    "checkpoint.timeout, and keeps running"
)


class NoCheckpoint(Exception):
    """The job's checkpoint cannot be transferred."""


@dataclass(slots=True, kw_only=True, eq=False)
class MigrationDependencies:
    """The dependencies of an outbound migration."""

    work: WorkloadManager
    peers: PeerAccess
    clock: Callable[[], float]
    unix_clock: Callable[[], float]
    checkpoint_of: CheckpointProvider
    """Checks and offers the job's checkpoint."""
    notify: Callable[[OutboundMigration, str], None]
    """Called with a message at every step."""


class CheckpointProvider:
    """Provides a stopped job's checkpoint; this base class provides none."""

    async def __call__(self, trip: OutboundMigration) -> Checkpoint | None:
        """Return the checkpoint to transfer, if any. Raises `NoCheckpoint`."""
        return None

    async def refusal_reason(self, job: Job, to: NodeId) -> str:
        """Return why a migration to the node would fail, without disturbing the job."""
        return ""

    async def prepare(self, job: Job, to: NodeId) -> None:
        """Check the checkpoint just before the job is stopped. Raises `NoCheckpoint`."""

    async def expected_bytes(self, job: Job) -> int | None:
        """Estimate the size of the checkpoint to transfer; None if unknown."""
        return 0

    async def finish(self, trip: OutboundMigration) -> None:
        """Withdraw the offer of a finished migration, and release the copied files."""


@dataclass(slots=True, eq=False)
class OutboundMigration:
    """One migration, on its source node.

    `departure` is the protocol's state machine, and does no I/O. `run` carries out its effects:
    requests to the destination, the stop of the job, and journal writes. Each result is queued as
    an input, and the state machine answers the input with the next effects. The other fields record
    progress for the status and the metrics.
    """

    deps: MigrationDependencies
    departure: MigrationSource
    cause: str
    """``operator``, ``placement``, ``resumed`` (after a restart) or an evacuation cause."""
    by: str = BY
    """Who requested the migration."""
    # Progress, for the status and the metrics.
    began_unix_seconds: float = 0.0
    ended_unix_seconds: float | None = None
    step_seconds: dict[str, float] = field(default_factory=dict)
    """Duration of each completed step."""
    down_since_unix_seconds: float | None = None
    """When the job stopped; None if it is still running or was only queued."""
    down_seconds: float | None = None
    """Time from job stop to the destination's acknowledgement."""
    last_error: str = ""
    """The last RPC or journal error."""

    # Milestones that other tasks wait for or check.
    reserved: trio.Event = field(default_factory=trio.Event)
    """Set once the reservation has succeeded or failed."""
    decided: trio.Event = field(default_factory=trio.Event)
    """Set once the job's final ownership is persisted."""
    is_reported: bool = False
    """The outcome event has been emitted."""

    # The state of `run`.
    _step: MigrationStep | None = None
    """The step that `_note_step` saw last."""
    _step_at: float = 0.0
    """The `clock` time at which `_step` began."""
    _inputs: list[Input] = field(default_factory=list)
    """Results that the state machine has yet to receive, oldest first."""
    _woken: trio.Event = field(default_factory=trio.Event)
    """Ends the wait in `_next_effects` early."""
    _asking: set[type[Question]] = field(default_factory=set)
    """The kinds of request that are in flight; a retry is skipped meanwhile."""
    _nursery: trio.Nursery | None = None

    # The stop of the job. `_stop` requests it, and `_check_stopped` sees it complete.
    _stopping: bool = False
    """The stop was requested, and the journal has not confirmed the exit yet."""
    has_stopped: bool = False
    """The job was running when this migration stopped it; False for a job that was only queued.

    It is set with the request, so the job may still be exiting while `_stopping` is true.
    """
    is_unsaved: bool = False
    """The checkpoint request timed out."""
    loss: str = ""
    """Describes any lost progress."""

    @property
    def job(self) -> JobId:
        """The id of the migrating job."""
        return JobId(self.departure.plan.job)

    @property
    def destination_name(self) -> str:
        """The name of the node to which the job migrates."""
        return self.deps.peers.name_of(self.departure.plan.to)

    @property
    def local_runner(self) -> JobRunner | None:
        """The job's runner on this node, while the job is live here."""
        return self.deps.work.runners.get(self.job)

    @property
    def is_unanswered(self) -> bool:
        """Whether the commit is unacknowledged, so only the destination may run the job."""
        is_committing = self.departure.step in (MigrationStep.COMMITTING, MigrationStep.HANDING)
        return is_committing and bool(self.last_error)

    @property
    def line(self) -> str:
        """The status for display."""
        name = self.deps.peers.name_of(self.departure.plan.to)
        if self.is_unanswered:
            return f"is handed to {name}, which does not answer: {self.last_error}"
        step = self.departure.step
        if self.cause != "placement":
            return f"is migrating to {name} ({step_text(step)})"
        # The job is queued, so nothing is stopped.
        detail = "" if step is MigrationStep.STOPPING else f" ({step_text(step)})"
        return f"is being placed on {name}{detail}"

    def wake(self) -> None:
        """Recheck the job's state now."""
        self._woken.set()

    async def run(self) -> None:
        """Run the migration to completion."""
        deps = self.deps
        self.began_unix_seconds = self.began_unix_seconds or deps.unix_clock()
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            effects = self.departure.start(deps.clock())
            while True:
                self._note_step()
                for effect in effects:
                    await self._execute(effect, nursery)
                if self.departure.is_over:
                    break
                effects = await self._next_effects()
            nursery.cancel_scope.cancel()
        self.ended_unix_seconds = deps.unix_clock()
        await deps.checkpoint_of.finish(self)

    async def _next_effects(self) -> list[Effect]:
        departure = self.departure
        clock = self.deps.clock
        while True:
            self._woken = trio.Event()
            if self._inputs:
                return departure.receive(self._inputs.pop(0), clock())
            self._check_stopped()
            self._check_ownership()
            if self._inputs:
                continue
            deadline = departure.deadline()
            wait = POLL_SECONDS if deadline is None else max(0.0, deadline - clock())
            if wait <= 0:
                return departure.advance(clock())
            with trio.move_on_after(min(wait, POLL_SECONDS)):
                await self._woken.wait()

    def _queue_input(self, reply: Input) -> None:
        self._inputs.append(reply)
        self._woken.set()

    async def _execute(self, effect: Effect, nursery: trio.Nursery) -> None:
        match effect:
            case SendRequest(message=Cancel()):
                with trio.move_on_after(CANCEL_SECONDS):  # final message, best effort
                    await self._ask(effect)
            case SendRequest():
                kind = type(effect.message)
                if kind not in self._asking:
                    self._asking.add(kind)
                    nursery.start_soon(self._ask, effect)
            case Stop(reason=reason):
                nursery.start_soon(self._stop, reason)
            case TransferOwnership(data_digest=data_digest):
                await self._transfer_ownership(data_digest)
            case PersistOutcome(kind=record_kind, reason=reason):
                await self._persist(record_kind, reason)
            case MigrationEnded(step=step, reason=reason):
                self.deps.notify(self, reason or str(step))

    async def _ask(self, request: SendRequest) -> None:
        try:
            message = await MIGRATION.ask(self.deps.peers, request.to, request.message)
        except PeerRequestFailed as failed:
            self.last_error = str(failed)
            return
        finally:
            self._asking.discard(type(request.message))
        self.last_error = ""
        if isinstance(message, Reply):
            self._queue_input(message)

    async def _stop(self, reason: str) -> None:
        """Checkpoint and stop the job; runs concurrently so the reservation is renewed."""
        plan = self.departure.plan

        # Each check returns a reason, or an empty string to go on. A queued job can start while
        # `_prepare` awaits, so `_why_obsolete` is checked again afterwards.
        refusal = self._why_obsolete() or await self._prepare() or self._why_obsolete()
        if refusal:
            self._queue_input(MigrationCancelled(reason=refusal))
            return
        job_before_save = self.deps.work.job_table.get(self.job)
        if not await save_before_move(self.deps.work, self.job):
            self.is_unsaved = True
            self._queue_input(MigrationCancelled(reason=why_unsaved(self.deps.work, self.job)))
            return
        try:
            await self.deps.work.stop(
                self.job,
                StopPurpose.MOVE,
                by=self.by,
                reason=reason,
                to_node=plan.to.hex(),
                decision=plan.decision,
            )
            self.has_stopped = True
        except JobRefused as refused:
            # The refusal is harmless if the job is not running, or is already stopping for a move.
            job = self.deps.work.job_table.get(self.job)
            is_queued = job is not None and job.phase is Phase.QUEUED
            is_stopping = job is not None and job.stop and job.stop.purpose is StopPurpose.MOVE
            if not is_queued and not is_stopping:
                self._queue_input(MigrationCancelled(reason=str(refused)))
                return
            # A job that was live before the checkpoint request has saved and exited.
            self.has_stopped = job_before_save is not None and job_before_save.is_live
        self._stopping = True
        self.wake()  # a queued job has no exit to wait for

    def _why_obsolete(self) -> str:
        """Placement moves only a job that is still queued, which can change at any await."""
        job = self.deps.work.job_table.get(self.job)
        if self.cause == "placement" and job is not None and job.is_live:
            return "the job has started on the source node"
        return ""

    async def _prepare(self) -> str:
        """Return why the checkpoint cannot be transferred; empty if it can."""
        job = self.deps.work.job_table.get(self.job)
        try:
            if job is not None:
                await self.deps.checkpoint_of.prepare(job, self.departure.plan.to)
        except NoCheckpoint as refused:
            return str(refused)
        return ""

    def _check_ownership(self) -> None:
        """Detect that an operator's reclaim has superseded the token being committed."""
        plan = self.departure.plan
        job = self.deps.work.job_table.get(self.job)
        if self.departure.step is MigrationStep.COMMITTING and job and job.epoch > plan.epoch + 1:
            self._queue_input(Superseded(job=plan.job, epoch=plan.epoch, later_epoch=job.epoch))

    def _check_stopped(self) -> None:
        """Advance once the journal confirms that the job has stopped."""
        if not self._stopping:
            return
        job = self.deps.work.job_table.get(self.job)

        # While the job is still exiting, wait, unless another stop has replaced this one.
        if job is not None and job.is_live:
            if job.stop is None or job.stop.purpose is not StopPurpose.MOVE:
                self._stopping = False
                self._queue_input(
                    MigrationCancelled(reason="the job was stopped for another reason")
                )
            return

        # A job that was stopped for a move returns to the queue. Any other phase means that it
        # ended.
        self._stopping = False
        if job is None or job.phase is not Phase.QUEUED:
            self._queue_input(MigrationCancelled(reason="the job has ended"))
            return
        self.down_since_unix_seconds = job.ended_unix_seconds if self.has_stopped else None
        # Equal times mean that the progress was lost in this stop, and not in an earlier one.
        if self.has_stopped and job.progress_lost_unix_seconds == job.ended_unix_seconds:
            self.loss = job.progress_lost
        assert self._nursery is not None
        self._nursery.start_soon(self._hash_checkpoint)

    async def _hash_checkpoint(self) -> None:
        """Hash the checkpoint; runs concurrently so the reservation is renewed."""
        try:
            checkpoint = await self.deps.checkpoint_of(self)
        except NoCheckpoint as missing:
            self._queue_input(MigrationCancelled(reason=str(missing)))
            return
        if (stopped := self.deps.work.job_table.get(self.job)) is not None:
            plan = self.departure.plan
            self.departure.plan = replace(plan, work=with_history(plan.work, stopped))
        self._queue_input(JobStopped(checkpoint=checkpoint))

    async def _transfer_ownership(self, data_digest: bytes) -> None:
        """Persist the ownership transfer before sending it. This is the point of no return."""
        deps = self.deps
        plan = self.departure.plan
        local_node = deps.peers.own()
        if local_node is None:
            self._queue_input(PersistFailed(reason="the source node is no longer in a cluster"))
            return
        try:
            signed = deps.peers.sign(ownership_token_for(plan, local_node.node_id, data_digest))
            await deps.work.journal.add(
                handed_record(
                    plan,
                    signed,
                    deps.peers.name_of(plan.to),
                    now_unix_seconds=deps.unix_clock(),
                )
            )
        except (StorageError, InvalidJobTransition, PeerRequestFailed) as failed:
            self._queue_input(PersistFailed(reason=str(failed)))
            return
        self._queue_input(WritePersisted(signed_token=signed))

    async def _persist(self, kind: OutboundRecordKind, reason: str) -> None:
        plan = self.departure.plan
        record = end_record(
            kind, self.job, plan.epoch, reason, now_unix_seconds=self.deps.unix_clock()
        )
        try:
            await self.deps.work.journal.add(record)
        except StorageError as failed:
            self.last_error = str(failed)
            self._queue_input(PersistFailed(reason=str(failed)))
            return
        except InvalidJobTransition:
            pass  # already persisted
        self.deps.work.wake()
        self._queue_input(WritePersisted())

    def _note_step(self) -> None:
        """If the step has changed, record its duration, set the events and report the new step."""
        step = self.departure.step
        now = self.deps.clock()
        if step is self._step:
            return
        if step is not MigrationStep.RESERVING:
            self.reserved.set()
        if self.departure.outcome is not None and not self.decided.is_set():
            self.decided.set()
            if self.down_since_unix_seconds is not None:
                self.down_seconds = self.deps.unix_clock() - self.down_since_unix_seconds
        if self._step is not None:
            spent = self.step_seconds.get(str(self._step), 0.0) + now - self._step_at
            self.step_seconds[str(self._step)] = spent
        self._step = step
        self._step_at = now
        if not self.departure.is_over:
            self.deps.notify(self, self.departure.reason if self.departure.outcome else self.line)


async def save_before_move(workloads: WorkloadManager, job_id: JobId) -> bool:
    """Request a checkpoint if the job needs one; return whether the job may be stopped."""
    job = workloads.job_table.get(job_id)
    runner = workloads.runners.get(job_id)
    if job is None or job.spec is None or job.phase is not Phase.RUNNING or runner is None:
        return True
    if job.spec.checkpoint != "app" or job.spec.adapter == "engine":
        return True
    if await runner.save(before_stop=True):
        return True
    current = workloads.job_table.get(job_id)
    return current is None or current.phase is not Phase.RUNNING


def why_unsaved(workloads: WorkloadManager, job_id: JobId) -> str:
    """Explain why `save_before_move` did not allow the stop."""
    runner = workloads.runners.get(job_id)
    if runner is None or not runner.save_failure:
        return SAVE_TIMED_OUT
    return f"{runner.save_failure}; the job keeps running"
