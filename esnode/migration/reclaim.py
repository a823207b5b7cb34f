"""Who has which job: asked of all members, and obeyed where an operator has given one away.

Its own file because it guards the two moments at which a right could be held twice without any
hand-over: a node that comes back after its job was reclaimed, and the reclaiming itself. A machine
that has started anew acts on none of its rights before another member has said what became of them
meanwhile. It must not know operators' keys.
"""

from collections.abc import Callable, Sequence
from dataclasses import field
from pathlib import Path

import structlog
import trio

from cluster.base.codec import decode_document, encode_document
from cluster.base.durable import DurableFailed
from cluster.base.errors import Malformed
from cluster.base.files import IdentityUnusable, replace_file
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack.migration.commands import Reclaim
from cluster.rack.migration.messages import REASON_CHARACTERS_MAX, printable
from cluster.rack.migration.ownership import read_epoch, read_job
from esnode.migration.peers import AskFailed, Neighbour, Neighbours
from esnode.runtime.timer import sleep_to_beat
from esnode.workloads.ids import JobId
from esnode.workloads.job import HELD, Contradicted, Job, Phase
from esnode.workloads.manager import Workloads
from esnode.workloads.records import Overtaken, Reclaimed, Result

log = structlog.get_logger("esnode.jobs")

STANDING = "job-standing"
"""The kind of question by which a node is asked what it knows of jobs."""
LOOK_SECONDS = 1.0
RECORD_SECONDS = 120.0
"""Members compare operators' records every 20 s."""
ASKED_JOBS_MAX = 200
"""In one question."""
BOOT = "boot"
"""In the folder of jobs: in which life of the machine its rights were last cleared."""
_FORMAT = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Sighting:
    """What one node knows of one job."""

    job: str
    epoch: int
    phase: str
    reclaimed_epoch: int
    """By the operators' log as that node has it; 0 for not."""
    to_node: str = ""
    """Where it went from there, as an id; empty where it did not, or an older version answers."""
    result: str = ""
    """How it ended there."""
    reason: str = ""
    """Why it is as it is; told where one job alone is asked about."""


@dataclass(slots=True, kw_only=True, eq=False)
class Standing:
    """What is known of who has which job."""

    work: Workloads
    neighbours: Neighbours
    unix_clock: Callable[[], float]
    tell: Callable[[str, JobId, str], None]
    cleared: trio.Event = field(default_factory=trio.Event)
    """Set once this node may act on the rights that it had when it began."""
    _before: dict[JobId, None] | None = None
    """Jobs that it had then; None before the journal is read."""
    _claimed: dict[NodeId, float] = field(default_factory=dict)
    """Who says that a job of this node was reclaimed, and since when by the loop's clock: that of
    the machine is often set just after a boot."""

    async def run(self) -> None:
        """Find out what this node's rights are worth, then obey what operators say of them."""
        await self.work.begun.wait()
        self._before = {job.id: None for job in self.work.book}
        while True:
            if not self.cleared.is_set() and await self._is_clear():
                self.cleared.set()
                self.work.wake()
            await self._obey()
            await sleep_to_beat(LOOK_SECONDS)

    def why_waiting(self) -> dict[JobId, str]:
        """Jobs of before that may not be started yet, with why."""
        if self.cleared.is_set():
            return {}
        line = (
            "this machine has started anew, and has not heard yet from another node whether its "
            "jobs were reclaimed meanwhile; remove those that are off for good (`esnode cluster "
            "remove`)"
        )
        return {
            job.id: line
            for job in self.work.book.held(Phase.QUEUED)
            if self._before is None or job.id in self._before
        }

    def answer(self, body: bytes) -> bytes:
        """What this node knows of some jobs.

        Raises:
            Malformed: it is no such question.
        """
        match decode_document(body):
            case (1, tuple(jobs)) if len(jobs) <= ASKED_JOBS_MAX:
                names = [read_job(one) for one in jobs if isinstance(one, str)]
            case _:
                raise Malformed("not a question about jobs")
        reclaimed = self.neighbours.decrees().reclaimed
        rows = []
        for name in names:
            job = self.work.book.get(JobId(name))
            decree = reclaimed.get(name)
            if job is not None or decree is not None:
                epoch = 0 if job is None else job.epoch
                phase = "" if job is None else str(job.phase)
                by_operator = 0 if decree is None else decree.epoch
                rows.append((name, epoch, phase, by_operator, *_fate(job, len(names) == 1)))
        return encode_document((_FORMAT, tuple(rows)))

    async def ask(self, node: Neighbour, jobs: Sequence[JobId]) -> tuple[Sighting, ...]:
        """What another node knows of these jobs.

        Raises:
            AskFailed: it does not answer.
        """
        found: list[Sighting] = []
        for first in range(0, len(jobs), ASKED_JOBS_MAX):
            body = encode_document((_FORMAT, tuple(jobs[first : first + ASKED_JOBS_MAX])))
            answer = await self.neighbours.ask(node.node_id, STANDING, body)
            try:
                found += _read(answer)
            except Malformed as malformed:
                line = f"{node.name} answers what cannot be read: {malformed}"
                raise AskFailed(line) from None
        return tuple(found)

    async def whereabouts(self, job: JobId) -> dict[NodeId, Sighting | str]:
        """What every other member knows of a job, or why it did not answer."""
        found: dict[NodeId, Sighting | str] = {}

        async def ask(one: Neighbour) -> None:
            try:
                rows = await self.ask(one, [job])
            except AskFailed as failed:
                found[one.node_id] = str(failed)
                return
            none = Sighting(job=job, epoch=0, phase="", reclaimed_epoch=0)
            found[one.node_id] = rows[0] if rows else none

        async with trio.open_nursery() as nursery:
            for one in self.neighbours.others():
                nursery.start_soon(ask, one)
        return {node_id: found[node_id] for node_id in sorted(found)}

    # -- after the machine has started anew -------------------------------------------------------

    async def _is_clear(self) -> bool:
        """Whether this node's rights are known to be worth what its disk says."""
        boot_id = self.work.means.read_boot_id()
        path = self.work.means.journal.folder / BOOT
        jobs = [
            job for job in self.work.book if job.phase in (*HELD, Phase.HANDED) or job.is_resumable
        ]
        is_new_boot = await trio.to_thread.run_sync(_kept_boot, path) != boot_id
        if jobs and is_new_boot and not await self._have_asked(jobs):
            return False
        try:
            await trio.to_thread.run_sync(replace_file, path, f"{boot_id}\n".encode())
        except IdentityUnusable as unusable:
            log.warning("boot_not_kept", detail=str(unusable))
        return True

    async def _have_asked(self, jobs: Sequence[Job]) -> bool:
        """Whether another member has told; a node without others need not ask."""
        if not self.neighbours.has_others():
            return True
        here = [one for one in self.neighbours.others() if one.is_here]
        has_answer = False
        for one in here:
            try:
                rows = await self.ask(one, [job.id for job in jobs])
            except AskFailed:
                continue
            has_answer = True
            for row in rows:
                job = self.work.book.get(JobId(row.job))
                if job is not None and row.reclaimed_epoch > job.epoch and self._believes(one):
                    log.warning("job_reclaimed", job=row.job, by=one.name)
                    return False  # the record itself is on its way: it is obeyed first
        return has_answer

    def _believes(self, member: Neighbour) -> bool:
        """For as long as an operator's record takes to come: a word alone stops nobody for ever."""
        now = trio.current_time()
        if now - self._claimed.setdefault(member.node_id, now) < RECORD_SECONDS:
            return True
        log.warning("reclaim_without_record", by=member.name)
        return False

    # -- what operators say -----------------------------------------------------------------------

    async def _obey(self) -> None:
        own = self.neighbours.own()
        for decree in self.neighbours.decrees().reclaimed.values():
            job = self.work.book.get(JobId(decree.job))
            if own is None or job is None or decree.epoch <= job.epoch:
                continue
            if decree.to_node == own.node_id:
                await self._take_back(job, decree)
            else:
                await self._give_up(job, decree)

    async def _take_back(self, job: Job, decree: Reclaim) -> None:
        name = self.neighbours.name_of(decree.from_node)
        reason = f"reclaimed from {name}, which is off"
        reason += f" ({decree.evidence})" if decree.evidence else ""
        record = Reclaimed(
            job=job.id, epoch=decree.epoch, at_unix_seconds=self.unix_clock(), reason=reason
        )
        if await self._keep(record):
            self.tell("reclaimed", job.id, reason)
            self.work.wake()

    async def _give_up(self, job: Job, decree: Reclaim) -> None:
        """Another node has it: on disk first, then whatever runs of it here ends."""
        name = self.neighbours.name_of(decree.to_node)
        record = Overtaken(
            job=job.id,
            epoch=decree.epoch,
            at_unix_seconds=self.unix_clock(),
            to_node=decree.to_node.hex(),
            to_name=name,
            reason=f"an operator gave it to {name} while this machine was off",
        )
        if await self._keep(record):
            await trio.to_thread.run_sync(self.work.means.adapter.kill, job, abandon_on_cancel=True)
            self.tell("overtaken", job.id, record.reason)
            self.work.wake()

    async def _keep(self, record: Reclaimed | Overtaken) -> bool:
        try:
            await self.work.means.journal.add(record)
        except DurableFailed as failed:
            log.warning("reclaim_not_kept", job=record.job, detail=str(failed))
            return False
        except Contradicted:
            return False
        return True


def _fate(job: Job | None, is_reason_told: bool) -> tuple[str, str, str]:
    """Where it went, how it ended, and why: 200 reasons would not fit in one answer."""
    if job is None:
        return "", "", ""
    reason = printable(job.public_reason[:REASON_CHARACTERS_MAX]) if is_reason_told else ""
    return job.to_node, "" if job.result is None else str(job.result), reason


def _kept_boot(path: Path) -> str:
    try:
        return path.read_text().strip()
    except (OSError, ValueError):
        return ""


def _read(data: bytes) -> tuple[Sighting, ...]:
    match decode_document(data):
        case (1, tuple(rows)) if len(rows) <= ASKED_JOBS_MAX:
            return tuple(map(_read_row, rows))
        case _:
            raise Malformed("no answer about jobs")


def _read_row(row: object) -> Sighting:
    match row:
        case (str() as job, int() as epoch, str() as phase, int() as reclaimed_epoch, *more):
            to_node, result, reason = _read_fate(more)
            return Sighting(
                job=read_job(job),
                epoch=read_epoch(epoch) if epoch else 0,
                phase=phase if phase in [str(one) for one in Phase] else "",
                reclaimed_epoch=read_epoch(reclaimed_epoch) if reclaimed_epoch else 0,
                to_node=to_node,
                result=result,
                reason=reason,
            )
        case _:
            raise Malformed("no answer about a job")


def _read_fate(fields: Sequence[object]) -> tuple[str, str, str]:
    match fields:
        case [str() as to_node, str() as result, str() as reason, *_]:
            known = result if result in [str(one) for one in Result] else ""
            return to_node, known, printable(reason[:REASON_CHARACTERS_MAX])
        case _:
            return "", "", ""
