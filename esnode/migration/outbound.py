"""One job on its way to another node: carries out what its `Departure` asks for.

Its own file because here the giver's table meets the disk, the network and the job. Every order is
carried out again after a restart from what the journal says. It must not know why a job is moved,
nor how a place was found.
"""

from collections.abc import Callable
from dataclasses import field

import trio

from cluster.base.durable import DurableFailed
from cluster.base.errors import Malformed
from cluster.base.structs import dataclass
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
    Say,
    Step,
    Stop,
)
from cluster.rack.migration.messages import (
    Cancel,
    Question,
    Reply,
    Superseded,
    decode_message,
    encode_message,
)
from cluster.rack.migration.source import Departure
from esnode.migration.ownership import end_record, handed_record, right_of
from esnode.migration.peers import AskFailed, Neighbours
from esnode.workloads.dependencies import JobRefused
from esnode.workloads.ids import JobId
from esnode.workloads.job import Contradicted, Job, Phase
from esnode.workloads.manager import Workloads
from esnode.workloads.records import Purpose

JOB = "job"
"""The kind of question by which jobs are given."""
LOOK_SECONDS = 0.5
"""How often a job that is to stop is looked at, if nobody tells of its end."""
CANCEL_SECONDS = 3.0
BY = "esnode"
SAVE_TIMED_OUT = (
    "the job neither wrote its ready file (checkpoint_ready by default) nor exited within "
    "checkpoint.timeout, and keeps running"
)


class NoCheckpoint(Exception):
    """What a job has saved cannot be taken along; one line."""


@dataclass(slots=True, kw_only=True, eq=False)
class TripMeans:
    """What a trip has at hand."""

    work: Workloads
    neighbours: Neighbours
    clock: Callable[[], float]
    unix_clock: Callable[[], float]
    checkpoint_of: "CheckpointOf"
    tell: Callable[["Trip", str], None]
    """Told of every step, with a line."""


class CheckpointOf:
    """What a stopped job goes on from: nothing, where nothing has to travel."""

    async def __call__(self, trip: "Trip") -> Checkpoint | None:
        """What has to be brought to the other node; None for nothing.

        Raises:
            NoCheckpoint: there is something, and it cannot be taken along.
        """
        return None

    async def expected_bytes(self, job: Job) -> int | None:
        """How much that will be about; None where it cannot be told."""
        return 0

    def forget(self, trip: "Trip") -> None:
        """The trip is over: nobody fetches it any more."""


@dataclass(slots=True, eq=False)
class Trip:
    """One hand-over, at its giver."""

    means: TripMeans
    departure: Departure
    cause: str
    """In a word: ``operator``, ``placement``, ``resumed`` after a restart, or that of a policy."""
    by: str = BY
    began_unix_seconds: float = 0.0
    ended_unix_seconds: float | None = None
    step_seconds: dict[str, float] = field(default_factory=dict)
    """How long each step took that is over."""
    down_since_unix_seconds: float | None = None
    """Since when the job does not run; None while it runs, or if it did not."""
    down_seconds: float | None = None
    """From its stop to the other node's word that it has it."""
    last_trouble: str = ""
    """Why the other node gave no answer."""
    reserved: trio.Event = field(default_factory=trio.Event)
    """Set once it is known whether the other node keeps a place."""
    decided: trio.Event = field(default_factory=trio.Event)
    """Set once it is on disk whose the job is."""
    is_told: bool = False
    """Its end has been told."""
    _step: Step | None = None
    _step_at: float = 0.0
    _inputs: list[Input] = field(default_factory=list)
    _woken: trio.Event = field(default_factory=trio.Event)
    _asking: set[type[Question]] = field(default_factory=set)
    _nursery: trio.Nursery | None = None
    _stopping: bool = False
    has_stopped: bool = False
    """It ran until it was asked to stop for this."""
    is_unsaved: bool = False
    """It was asked to save for this, and did not."""
    loss: str = ""
    """What that has cost it, in a line."""

    @property
    def job(self) -> JobId:
        """Which job."""
        return JobId(self.departure.plan.job)

    @property
    def is_unanswered(self) -> bool:
        """The other node may have it, and does not say so: nobody else may run it meanwhile."""
        return self.departure.step in (Step.COMMITTING, Step.HANDING) and bool(self.last_trouble)

    @property
    def line(self) -> str:
        """What is going on, for people."""
        name = self.means.neighbours.name_of(self.departure.plan.to)
        if self.is_unanswered:
            return f"is handed to {name}, which does not answer: {self.last_trouble}"
        return f"is going to {name} ({self.departure.step})"

    def wake(self) -> None:
        """Something has changed: look."""
        self._woken.set()

    async def run(self) -> None:
        """Carry it out to its end."""
        means = self.means
        self.began_unix_seconds = self.began_unix_seconds or means.unix_clock()
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            effects = self.departure.start(means.clock())
            while True:
                self._note_step()
                for effect in effects:
                    await self._carry_out(effect, nursery)
                if self.departure.is_over:
                    break
                effects = await self._next_effects()
            nursery.cancel_scope.cancel()
        self.ended_unix_seconds = means.unix_clock()
        means.checkpoint_of.forget(self)

    async def _next_effects(self) -> list[Effect]:
        departure, clock = self.departure, self.means.clock
        while True:
            self._woken = trio.Event()
            if self._inputs:
                return departure.receive(self._inputs.pop(0), clock())
            self._look_at_stopping()
            self._look_at_right()
            if self._inputs:
                continue
            deadline = departure.deadline()
            wait = LOOK_SECONDS if deadline is None else max(0.0, deadline - clock())
            if wait <= 0:
                return departure.advance(clock())
            with trio.move_on_after(min(wait, LOOK_SECONDS)):
                await self._woken.wait()

    def _come(self, came: Input) -> None:
        self._inputs.append(came)
        self._woken.set()

    # -- effects ----------------------------------------------------------------------------------

    async def _carry_out(self, effect: Effect, nursery: trio.Nursery) -> None:
        match effect:
            case Say(message=Cancel()):
                with trio.move_on_after(CANCEL_SECONDS):  # the last thing that is said
                    await self._ask(effect)
            case Say():
                kind = type(effect.message)
                if kind not in self._asking:
                    self._asking.add(kind)
                    nursery.start_soon(self._ask, effect)
            case Stop(reason=reason):
                nursery.start_soon(self._stop, reason)
            case Give(data_digest=data_digest):
                await self._give(data_digest)
            case Keep(what=what, reason=reason):
                await self._keep(what, reason)
            case Over(step=step, reason=reason):
                self.means.tell(self, reason or str(step))

    async def _ask(self, say: Say) -> None:
        try:
            answer = await self.means.neighbours.ask(say.to, JOB, encode_message(say.message))
            message = decode_message(answer)
        except AskFailed as failed:
            self.last_trouble = str(failed)
            return
        except Malformed as malformed:
            self.last_trouble = f"it answers what cannot be read: {malformed}"
            return
        finally:
            self._asking.discard(type(say.message))
        self.last_trouble = ""
        if isinstance(message, Reply):
            self._come(message)

    async def _stop(self, reason: str) -> None:
        """Beside the trip, which keeps its place meanwhile."""
        plan = self.departure.plan
        before = self.means.work.book.get(self.job)
        if self.cause == "placement" and before is not None and before.is_live:
            self._come(Dropped(reason="the job has started on this node"))
            return
        if not await self._has_saved():
            self.is_unsaved = True
            self._come(Dropped(reason=SAVE_TIMED_OUT))
            return
        try:
            await self.means.work.stop(
                self.job,
                Purpose.MOVE,
                by=self.by,
                reason=reason,
                to_node=plan.to.hex(),
                decision=plan.decision,
            )
            self.has_stopped = True
        except JobRefused as refused:
            job = self.means.work.book.get(self.job)
            is_queued = job is not None and job.phase is Phase.QUEUED
            is_stopping = job is not None and job.stop and job.stop.purpose is Purpose.MOVE
            if not is_queued and not is_stopping:
                self._come(Dropped(reason=str(refused)))
                return
            self.has_stopped = before is not None and before.is_live  # it saved and exited
        self._stopping = True

    async def _has_saved(self) -> bool:
        """Whether it may be stopped: what it has not saved it would lose, and nobody forces that.

        An engine saves nothing of its own; whatever ends meanwhile is not stopped either.
        """
        work = self.means.work
        job, tender = work.book.get(self.job), work.tenders.get(self.job)
        if job is None or job.spec is None or job.phase is not Phase.RUNNING or tender is None:
            return True
        if job.spec.checkpoint != "app" or job.spec.adapter == "engine":
            return True
        if await tender.save():
            return True
        now = work.book.get(self.job)
        return now is None or now.phase is not Phase.RUNNING

    def _look_at_right(self) -> None:
        """Whether the right that is being given is worth anything: an operator may have spoken."""
        plan, job = self.departure.plan, self.means.work.book.get(self.job)
        if self.departure.step is Step.COMMITTING and job and job.epoch > plan.epoch + 1:
            self._come(Superseded(job=plan.job, epoch=plan.epoch, later_epoch=job.epoch))

    def _look_at_stopping(self) -> None:
        """Whether the job that was asked to stop has: by the journal, which waits for the proof."""
        if not self._stopping:
            return
        job = self.means.work.book.get(self.job)
        if job is not None and job.is_live:
            if job.stop is None or job.stop.purpose is not Purpose.MOVE:
                self._stopping = False
                self._come(Dropped(reason="it was asked to end for another reason"))
            return
        self._stopping = False
        if job is None or job.phase is not Phase.QUEUED:
            self._come(Dropped(reason="it has ended"))
            return
        self.down_since_unix_seconds = job.ended_unix_seconds if self.has_stopped else None
        if self.has_stopped and job.progress_lost_unix_seconds == job.ended_unix_seconds:
            self.loss = job.progress_lost
        assert self._nursery is not None
        self._nursery.start_soon(self._describe)

    async def _describe(self) -> None:
        """What it has saved; beside the trip, which keeps its place meanwhile."""
        try:
            checkpoint = await self.means.checkpoint_of(self)
        except NoCheckpoint as missing:
            self._come(Dropped(reason=str(missing)))
            return
        self._come(Dead(checkpoint=checkpoint))

    async def _give(self, data_digest: bytes) -> None:
        """The point of no return: on disk before anybody is told."""
        means, plan = self.means, self.departure.plan
        own = means.neighbours.own()
        if own is None:
            self._come(NotKept(reason="this node is in no cluster any more"))
            return
        try:
            signed = means.neighbours.sign(right_of(plan, own.node_id, data_digest))
            await means.work.means.journal.add(
                handed_record(
                    plan,
                    signed,
                    means.neighbours.name_of(plan.to),
                    now_unix_seconds=means.unix_clock(),
                )
            )
        except (DurableFailed, Contradicted, AskFailed) as failed:
            self._come(NotKept(reason=str(failed)))
            return
        self._come(Kept(right=signed))

    async def _keep(self, what: Keeping, reason: str) -> None:
        plan = self.departure.plan
        record = end_record(
            what, self.job, plan.epoch, reason, now_unix_seconds=self.means.unix_clock()
        )
        try:
            await self.means.work.means.journal.add(record)
        except DurableFailed as failed:
            self.last_trouble = str(failed)
            self._come(NotKept(reason=str(failed)))
            return
        except Contradicted:
            pass  # kept before
        self.means.work.wake()
        self._come(Kept())

    def _note_step(self) -> None:
        step, now = self.departure.step, self.means.clock()
        if step is self._step:
            return
        if step is not Step.RESERVING:
            self.reserved.set()
        if self.departure.outcome is not None and not self.decided.is_set():
            self.decided.set()
            if self.down_since_unix_seconds is not None:
                self.down_seconds = self.means.unix_clock() - self.down_since_unix_seconds
        if self._step is not None:
            spent = self.step_seconds.get(str(self._step), 0.0) + now - self._step_at
            self.step_seconds[str(self._step)] = spent
        self._step, self._step_at = step, now
        if not self.departure.is_over:
            self.means.tell(self, self.departure.reason if self.departure.outcome else self.line)
