"""Has a second copy of a model server take the place of the first, and never leaves none.

Its own file because it is the only place where one job's state ends another. The first copy is
drained only while the second answers, and stopped only if it still does afterwards; whatever goes
wrong before that leaves the first as it is. Nothing is remembered but what the journal has: an
agent that starts anew looks at its copies and goes on. It must not know how a copy came to its
node.
"""

from collections.abc import Callable
from dataclasses import field
from enum import StrEnum

import structlog
import trio

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.base.structs import dataclass
from cluster.rack.migration.messages import printable
from cluster.rack.migration.ownership import read_job
from esnode.migration.peers import AskFailed, Neighbours
from esnode.migration.replicas import Copies, Vain, heir_of, is_superfluous, original_of
from esnode.runtime.timer import sleep_to_beat
from esnode.workloads.dependencies import JobRefused
from esnode.workloads.ids import JobId
from esnode.workloads.job import Job, Phase
from esnode.workloads.manager import Workloads
from esnode.workloads.records import Purpose

log = structlog.get_logger("esnode.jobs")

SERVING = "job-serving"
"""The kind of question by which a node is asked whether a server answers there."""
LOOK_SECONDS = 1.0
LOST_LOOKS = 3
"""So often a copy is seen that is neither here nor on its way, before it is given up."""
SILENT_SECONDS_MAX = 300.0
"""So long a copy is asked after at a node that does not answer; then another may be made."""
LINE_CHARACTERS_MAX = 200
KEPT_MAX = 200
BY = "esnode"
_FORMAT = 1


class Stage(StrEnum):
    """How far a second copy is."""

    PLACING = "placing"
    STARTING = "starting"
    """It is at its node, and does not answer requests yet."""
    DRAINING = "draining"
    """It answers; the first gets no new requests, and finishes those that it has."""
    STOPPING = "stopping"
    REPLACED = "replaced"
    GIVEN_UP = "given up"


OVER = (Stage.REPLACED, Stage.GIVEN_UP)


@dataclass(slots=True, kw_only=True)
class Replacement:
    """One first copy and its second."""

    original: JobId
    copy: JobId
    name: str
    to_name: str = ""
    stage: Stage = Stage.PLACING
    detail: str = ""
    began_unix_seconds: float
    heir: JobId | None = None
    """Who has taken the copy's own place meanwhile, as its node was drained too."""
    silent_since_seconds: float | None = None
    """Since when its node has not answered, by the loop's clock; None while it does."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Serving:
    """What a node says of a server there."""

    phase: str
    """Empty where it knows of none."""
    why_silent: str
    """Why it does not answer requests; empty where it does."""
    to_node: NodeId | None = None
    """Where it went from there, or where its heir is."""
    heir: JobId | None = None
    """The second copy that has taken its place; None where none has."""

    @property
    def is_serving(self) -> bool:
        """Whether it answers requests."""
        return self.phase == Phase.RUNNING and not self.why_silent

    @property
    def is_over(self) -> bool:
        """Whether it will never serve there."""
        return self.phase in ("", Phase.ENDED, Phase.DECLINED)


@dataclass(slots=True, kw_only=True, eq=False)
class Replacer:
    """Looks after the second copies that this node has ordered."""

    work: Workloads
    neighbours: Neighbours
    copies: Copies
    is_leaving: Callable[[JobId], bool]
    """Whether a job is on its way to another node."""
    unix_clock: Callable[[], float]
    tell: Callable[[str, JobId, str], None]
    known: dict[JobId, Replacement] = field(default_factory=dict)
    """By copy, the latest last."""

    async def run(self, cleared: trio.Event) -> None:
        """Look after them until cancelled."""
        await self.work.begun.wait()
        await cleared.wait()
        async with trio.open_nursery() as nursery:
            while True:
                for copy in self.work.book:
                    is_left = copy.phase is Phase.QUEUED and is_superfluous(copy, self.work.book)
                    is_second = is_left or original_of(copy, self.work.book) is not None
                    if is_second and copy.id not in self.known:
                        self.known[copy.id] = Replacement(
                            original=JobId(copy.replaces),
                            copy=copy.id,
                            name=copy.name,
                            to_name=copy.to_name,
                            began_unix_seconds=copy.submitted_unix_seconds,
                        )
                        nursery.start_soon(self._follow, self.known[copy.id])
                self._forget()
                await sleep_to_beat(LOOK_SECONDS)

    async def answer(self, body: bytes) -> bytes:
        """Whether a server answers here.

        Raises:
            Malformed: it is no such question.
        """
        match decode_document(body):
            case (1, str() as name, *_):
                job = self.work.book.get(JobId(read_job(name)))
            case _:
                raise Malformed("not a question about a server")
        if job is None:
            return encode_document((_FORMAT, "", "", b""))
        why = job.reason
        if job.phase is Phase.RUNNING:
            why = await self.work.means.health.why_not_ready(self.work.view(job.id))
        heir = heir_of(job, self.work.book)
        to_node = bytes.fromhex(job.to_node if heir is None else heir.to_node)
        line = printable(why[:LINE_CHARACTERS_MAX])
        name = "" if heir is None else heir.id
        return encode_document((_FORMAT, str(job.phase), line, to_node, name))

    # -- one copy ---------------------------------------------------------------------------------

    async def _follow(self, one: Replacement) -> None:
        lost_count = 0
        asked: NodeId | None = None
        while one.stage not in OVER:
            copy, original = self.work.book.get(one.copy), self.work.book.get(one.original)
            if copy is None or original is None or not original.is_held:
                await self._judge_end(one, copy, original)
                await trio.sleep(LOOK_SECONDS)  # a full disk keeps a copy from being cancelled
                continue
            one.to_name = copy.to_name or one.to_name
            if copy.phase is Phase.QUEUED:
                is_lost = not self.is_leaving(copy.id) and copy.id not in self.copies.placing
                lost_count = lost_count + 1 if is_lost else 0
                if lost_count >= LOST_LOOKS:
                    await self._give_up(one, "no other node took it")
            elif copy.phase is Phase.GONE:
                at = asked or NodeId(bytes.fromhex(copy.to_node))
                asked = await self._look_at(one, original, at)
            elif copy.phase is Phase.HANDED:
                await self._note_silence(one, f"{copy.to_name} has not confirmed that it has it")
            else:
                await self._give_up(one, copy.reason)
            await trio.sleep(LOOK_SECONDS)

    async def _look_at(self, one: Replacement, original: Job, at: NodeId) -> NodeId:
        """Look once; whom to ask next."""
        try:
            serving = await self._ask(at, one)
        except AskFailed as failed:
            one.stage = Stage.STARTING
            await self._note_silence(one, f"{self.neighbours.name_of(at)}: {failed}")
            return at
        one.silent_since_seconds = None
        if serving.to_node is not None:
            one.heir = serving.heir or one.heir
            one.to_name = self.neighbours.name_of(serving.to_node)
            return serving.to_node
        if serving.is_over:
            await self._give_up(one, serving.why_silent or f"{one.to_name} does not know it")
        elif not serving.is_serving:
            one.stage, one.detail = Stage.STARTING, serving.why_silent
        elif original.phase is not Phase.STOPPING:
            await self._relieve(one, original, at)
        return at

    async def _note_silence(self, one: Replacement, why: str) -> None:
        """Two copies may serve, so one that is silent for long does not keep others from it."""
        one.detail = why
        now = trio.current_time()
        if one.silent_since_seconds is None:
            one.silent_since_seconds = now
        if now - one.silent_since_seconds >= SILENT_SECONDS_MAX:
            minutes = SILENT_SECONDS_MAX / 60
            line = f"no answer for {minutes:g} min; if it still runs there, it is a job of its own"
            await self._give_up(one, f"{why}: {line}")

    async def _relieve(self, one: Replacement, original: Job, at: NodeId) -> None:
        """Drain the first while the second answers; stop it if it still does then."""
        self._enter(one, Stage.DRAINING, f"{one.to_name} answers; requests under way are finished")
        tender = self.work.tenders.get(original.id)
        if tender is not None:
            tender.stage = "draining"
            is_drained = await self._drained(one, original, at)
            if not is_drained or not await self._answers(one, at):
                if self.work.tenders.get(original.id) is tender and tender.job.stop is None:
                    tender.stage = ""
                self._enter(one, Stage.STARTING, f"{one.to_name} does not answer any more")
                return
        try:
            await self.work.stop(
                original.id,
                Purpose.END,
                by=BY,
                reason=f"job {one.heir or one.copy} serves at {one.to_name} in its place",
                decision=one.copy,
            )
        except JobRefused as refused:
            one.detail = str(refused)
            if tender is not None and tender.job.stop is None:
                tender.stage = ""
            return
        self._enter(one, Stage.STOPPING, "")

    async def _drained(self, one: Replacement, original: Job, at: NodeId) -> bool:
        """Whether nothing is under way any more, or time is up; not if the second falls silent."""
        assert original.spec is not None
        is_drained = False
        async with trio.open_nursery() as nursery:

            async def watch() -> None:
                while not nursery.cancel_scope.cancel_called:
                    await trio.sleep(LOOK_SECONDS)
                    if not await self._answers(one, at):
                        nursery.cancel_scope.cancel()

            nursery.start_soon(watch)
            with trio.move_on_after(original.spec.drain_timeout_seconds):
                await self.work.means.drain(original)
            is_drained = not nursery.cancel_scope.cancel_called
            nursery.cancel_scope.cancel()
        return is_drained

    async def _answers(self, one: Replacement, at: NodeId) -> bool:
        try:
            return (await self._ask(at, one)).is_serving
        except AskFailed:
            return False

    async def _ask(self, at: NodeId, one: Replacement) -> Serving:
        question = encode_document((_FORMAT, one.heir or one.copy))
        answer = await self.neighbours.ask(at, SERVING, question)
        try:
            return _read(answer)
        except Malformed as malformed:
            raise AskFailed(f"it answers what cannot be read: {malformed}") from None

    # -- ends -------------------------------------------------------------------------------------

    async def _judge_end(self, one: Replacement, copy: Job | None, original: Job | None) -> None:
        """The first is not here any more, or the second is forgotten."""
        if original is not None and original.is_held:
            await self._give_up(one, "it has not answered for so long that it is forgotten here")
            return
        stop = None if original is None else original.stop
        if stop is not None and stop.decision == one.copy:
            self._enter(one, Stage.REPLACED, f"job {one.heir or one.copy} serves at {one.to_name}")
            return
        is_wanted = original is not None and copy and not is_superfluous(copy, self.work.book)
        if copy is not None and copy.phase is Phase.QUEUED and not is_wanted:
            await self._give_up(one, "the first copy was stopped meanwhile")
            return
        where = f" at {one.to_name}" if one.to_name else ""
        why = "" if original is None else f" ({original.reason})"
        line = f"the first copy has ended{why}; job {one.copy} is a job of its own{where}"
        self._enter(one, Stage.REPLACED, line)

    async def _give_up(self, one: Replacement, reason: str) -> None:
        copy = self.work.book.get(one.copy)
        if copy is not None and copy.phase is Phase.QUEUED:
            try:
                await self.work.stop(copy.id, Purpose.CANCEL, by=BY, reason=reason)
            except JobRefused as refused:
                one.detail = str(refused)  # the disk is full: it is looked at again
                return
        self.copies.vain[one.copy] = Vain(
            original=one.original, reason=reason, at_unix_seconds=self.unix_clock()
        )
        self._enter(one, Stage.GIVEN_UP, reason)

    def _enter(self, one: Replacement, stage: Stage, detail: str) -> None:
        if one.stage is not stage:
            log.info("job_copy", job=one.original, copy=one.copy, stage=str(stage), detail=detail)
            self.tell(f"second copy {stage}", one.original, detail or f"at {one.to_name}")
        one.stage, one.detail = stage, detail

    def _forget(self) -> None:
        over = [one.copy for one in self.known.values() if one.stage in OVER]
        for copy in over[:-KEPT_MAX]:
            if self.work.book.get(copy) is None:
                del self.known[copy]
                self.copies.vain.pop(copy, None)


def _read(data: bytes) -> Serving:
    match decode_document(data):
        case (1, str() as phase, str() as why, bytes() as to_node, *more) if phase in (
            "",
            *map(str, Phase),
        ) and len(to_node) in (0, KEY_ID_BYTES):
            name = more[0] if more else ""  # older agents name no heir
            heir = JobId(read_job(name)) if isinstance(name, str) and name else None
            why = printable(why[:LINE_CHARACTERS_MAX])
            to = NodeId(to_node) if to_node else None
            return Serving(phase=phase, why_silent=why, to_node=to, heir=heir)
        case _:
            raise Malformed("no answer about a server")
