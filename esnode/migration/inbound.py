"""What other nodes ask about jobs, and how this one answers.

Its own file because the promise is here: an answer goes out after its record is on disk, and where
the disk refuses there is no answer. One question at a time. It must not know streams.
"""

from collections.abc import Callable
from dataclasses import field

import structlog
import trio

from cluster.base.durable import DurableFailed
from cluster.base.errors import Malformed, PeerFault
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.rack.migration.destination import Arrivals, Fetch, Kind, Record
from cluster.rack.migration.messages import (
    Cancel,
    Commit,
    Reserve,
    Settle,
    Stage,
    decode_message,
    encode_message,
)
from esnode.migration.admission import MachineJudge
from esnode.migration.job_wire import decode_owner
from esnode.migration.machine_wire import encode_machine
from esnode.migration.ownership import record_of
from esnode.migration.peers import Neighbours
from esnode.workloads.ids import BadJobId, JobId, parse_job_id
from esnode.workloads.job import Contradicted
from esnode.workloads.local_scheduler import LocalPlacer
from esnode.workloads.manager import Workloads

log = structlog.get_logger("esnode.jobs")

EXPIRE_SECONDS = 5.0


@dataclass(slots=True, kw_only=True, eq=False)
class Answering:
    """The taker of one node."""

    work: Workloads
    placer: LocalPlacer
    neighbours: Neighbours
    arrivals: Arrivals
    clock: Callable[[], float]
    unix_clock: Callable[[], float]
    why_closed: Callable[[], str]
    judge: MachineJudge
    tell: Callable[[str, JobId, str], None]
    fetch: Callable[[Fetch], None]
    _turn: trio.Lock = field(default_factory=trio.Lock)

    async def run(self) -> None:
        """Give up places that nobody asks for any more, until cancelled."""
        while True:
            await trio.sleep(EXPIRE_SECONDS)
            self.arrivals.advance(self.clock())
            if self.arrivals.places:
                gone = [one.node_id for one in self.neighbours.others() if not one.is_here]
                self.arrivals.give_up(gone)

    async def answer_job(self, asker: NodeId, body: bytes) -> bytes:
        """One question of a giver.

        Raises:
            PeerFault: there is no answer to that; one line.
        """
        question = decode_message(body)
        if not isinstance(question, Reserve | Cancel | Stage | Commit | Settle):
            raise Malformed("an answer where a question belongs")
        try:
            parse_job_id(question.job)
        except BadJobId:
            raise Malformed("a job by no id of a job") from None
        if self.work.trouble:
            raise PeerFault(f"this node takes no jobs now: {self.work.trouble}")
        if isinstance(question, Commit) and not self.neighbours.is_signed(question.right):
            raise PeerFault("the right is not signed by the node that it names")
        if isinstance(question, Reserve | Commit):
            await self.judge.look_for_files(question.work)
        if isinstance(question, Reserve):
            await self.judge.look_for_room(question.work)
        async with self._turn:
            self.arrivals.advance(self.clock())
            answer = self.arrivals.receive(question, asker, self.clock())
            if answer.record is not None:
                await self._keep(answer.record)
        if answer.fetch is not None:
            self.fetch(answer.fetch)
        return encode_message(answer.reply)

    async def answer_machine(self, body: bytes) -> bytes:
        """How this machine is as a place for work of the user that the body names.

        Raises:
            PeerFault: it is not read yet.
        """
        snapshot = self.work.snapshot
        if snapshot is None or self.work.trouble:
            raise PeerFault(self.work.trouble or "the machine is not read yet")
        gate = self.work.means.gate
        owner = decode_owner(body)
        await self.judge.look_up(owner.uid)
        why_not = self.judge.why_not_as(owner)
        machine = self.placer.machine_with_yields(self.work.book, snapshot, self.unix_clock())
        reason = self.why_closed() or why_not or ("" if gate.is_open else gate.reason)
        return encode_machine(replace(machine, gate_reason=reason))

    async def _keep(self, record: Record) -> None:
        job = JobId(record.job)
        try:
            kept = record_of(record, now_unix_seconds=self.unix_clock())
            await self.work.means.journal.add(kept)
        except DurableFailed as failed:
            log.warning("job_not_taken", job=job, detail=str(failed))
            raise PeerFault(f"the disk of this node refuses: {failed}") from None
        except Contradicted as contradicted:
            raise PeerFault(str(contradicted)) from None
        if record.kind is Kind.ACCEPTED:
            self.placer.expect(job)  # before its place is given up for it
        self.arrivals.kept(record)
        giver = self.neighbours.name_of(record.giver)
        if record.kind is Kind.ACCEPTED:
            self.tell("came", job, f"from {giver}, as epoch {record.epoch}")
            self.work.wake()
        elif record.kind is Kind.DECLINED:
            self.tell("declined", job, f"to {giver}: {record.reason}")
