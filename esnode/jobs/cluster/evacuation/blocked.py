"""Reports jobs that should be evacuated from a node but are blocked.

An *evacuation* is an automatic migration, caused by a drain, heat, a GPU fault, a power shortage or
a policy. It is blocked if, for example, the job is pinned or no other node can run it.
"""

from collections.abc import Callable, Sequence

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.migration.messages import REASON_CHARACTERS_MAX, printable
from cluster.migration.ownership import read_job
from cluster.migration.policy import BlockedMigration
from esnode.federation.peers import MigrationPeers, PeerRequestFailed
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.ids import JobId

BLOCKED_JOBS_RPC = "job-staying"
"""The peer RPC kind."""
RESPONSE_JOBS_MAX = 100
_FORMAT = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedJob:
    """A job whose evacuation is blocked."""

    job: str
    name: str
    reason: str


@dataclass(slots=True, kw_only=True, eq=False)
class BlockedJobs:
    """Lists blocked evacuations on this node or a peer."""

    work: WorkloadManager
    held: Callable[[], Sequence[BlockedMigration]]
    """Returns the evacuations that this node currently cannot carry out."""
    peers: MigrationPeers

    def own(self) -> tuple[BlockedJob, ...]:
        """Return this node's blocked jobs."""
        pairs = [
            (migration, self.work.job_table.get(JobId(migration.job))) for migration in self.held()
        ]
        return tuple(
            BlockedJob(
                job=migration.job, name="" if job is None else job.name, reason=migration.reason
            )
            for migration, job in pairs
        )

    def answer(self, body: bytes) -> bytes:
        """Serve a peer's request for blocked jobs. Raises `Malformed`."""
        match decode_document(body):
            case (1, *_):
                pass
            case _:
                raise Malformed("malformed blocked-jobs request")
        rows = tuple(
            (job.job, job.name, printable(job.reason[:REASON_CHARACTERS_MAX]))
            for job in self.own()[:RESPONSE_JOBS_MAX]
        )
        return encode_document((_FORMAT, rows))

    async def at(self, node: NodeId) -> tuple[BlockedJob, ...]:
        """Return any node's blocked jobs. Raises `PeerRequestFailed` if it is down or too old."""
        local_node = self.peers.own()
        if local_node is not None and local_node.node_id == node:
            return self.own()
        answer = await self.peers.ask(node, BLOCKED_JOBS_RPC, encode_document((_FORMAT,)))
        try:
            return _read(answer)
        except Malformed as malformed:
            raise PeerRequestFailed(f"invalid response: {malformed}") from None


def _read(response: bytes) -> tuple[BlockedJob, ...]:
    match decode_document(response):
        case (1, tuple(rows)) if len(rows) <= RESPONSE_JOBS_MAX:
            return tuple(map(_read_row, rows))
        case _:
            raise Malformed("malformed blocked-jobs response")


def _read_row(row: object) -> BlockedJob:
    match row:
        case (str() as job, str() as name, str() as reason, *_):
            name, reason = (printable(text[:REASON_CHARACTERS_MAX]) for text in (name, reason))
            return BlockedJob(job=read_job(job), name=name, reason=reason)
        case _:
            raise Malformed("malformed blocked-job entry")
