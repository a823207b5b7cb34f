"""Reports jobs that should be evacuated from a node but are blocked."""

from collections.abc import Callable, Sequence

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack.migration.messages import REASON_CHARACTERS_MAX, printable
from cluster.rack.migration.ownership import read_job
from cluster.rack.migration.policy import Held
from esnode.migration.peers import AskFailed, Neighbours
from esnode.workloads.ids import JobId
from esnode.workloads.manager import Workloads

STAYING = "job-staying"
"""The peer RPC kind."""
TOLD_JOBS_MAX = 100
_FORMAT = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Stay:
    """A job whose evacuation is blocked."""

    job: str
    name: str
    reason: str


@dataclass(slots=True, kw_only=True, eq=False)
class Staying:
    """Lists blocked evacuations on this node or a peer."""

    work: Workloads
    held: Callable[[], Sequence[Held]]
    neighbours: Neighbours

    def own(self) -> tuple[Stay, ...]:
        """Return this node's blocked jobs."""
        found = [(one, self.work.book.get(JobId(one.job))) for one in self.held()]
        return tuple(
            Stay(job=one.job, name="" if job is None else job.name, reason=one.reason)
            for one, job in found
        )

    def answer(self, body: bytes) -> bytes:
        """Serve a peer's request for blocked jobs. Raises `Malformed`."""
        match decode_document(body):
            case (1, *_):
                pass
            case _:
                raise Malformed("malformed blocked-jobs request")
        rows = tuple(
            (one.job, one.name, printable(one.reason[:REASON_CHARACTERS_MAX]))
            for one in self.own()[:TOLD_JOBS_MAX]
        )
        return encode_document((_FORMAT, rows))

    async def at(self, node: NodeId) -> tuple[Stay, ...]:
        """Return any node's blocked jobs. Raises `AskFailed` if it is unreachable or too old."""
        own = self.neighbours.own()
        if own is not None and own.node_id == node:
            return self.own()
        answer = await self.neighbours.ask(node, STAYING, encode_document((_FORMAT,)))
        try:
            return _read(answer)
        except Malformed as malformed:
            raise AskFailed(f"invalid response: {malformed}") from None


def _read(data: bytes) -> tuple[Stay, ...]:
    match decode_document(data):
        case (1, tuple(rows)) if len(rows) <= TOLD_JOBS_MAX:
            return tuple(map(_read_row, rows))
        case _:
            raise Malformed("malformed blocked-jobs response")


def _read_row(row: object) -> Stay:
    match row:
        case (str() as job, str() as name, str() as reason, *_):
            name, reason = (printable(one[:REASON_CHARACTERS_MAX]) for one in (name, reason))
            return Stay(job=read_job(job), name=name, reason=reason)
        case _:
            raise Malformed("malformed blocked-job entry")
