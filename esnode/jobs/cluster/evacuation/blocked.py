"""Reports jobs that should be evacuated from a node but are blocked.

An *evacuation* is an automatic migration, caused by a drain, heat, a GPU fault, a power shortage or
a policy. It is blocked if, for example, the job is pinned or no other node can run it.
"""

from collections.abc import Callable, Sequence
from typing import Annotated, NamedTuple

from cluster.base.ids import NodeId
from cluster.base.rows import Row, array
from cluster.base.structs import dataclass
from cluster.identity.chains import NodeIdentity
from cluster.migration.messages import REASON
from cluster.migration.ownership import JOB_ID
from cluster.migration.policy import BlockedMigration
from esnode.federation.calls import Call
from esnode.federation.codecs import EMPTY_ROW, as_row
from esnode.federation.peers import PeerAccess
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.ids import JobId

RESPONSE_JOBS_MAX = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedJob:
    """A job whose evacuation is blocked."""

    job: Annotated[str, JOB_ID]
    name: Annotated[str, REASON]
    reason: Annotated[str, REASON]


class _Reply(NamedTuple):
    jobs: Annotated[tuple[BlockedJob, ...], array(Row(BlockedJob), RESPONSE_JOBS_MAX)]


BLOCKED_JOBS = Call("job-staying", EMPTY_ROW, as_row(Row(_Reply, (1,))))


@dataclass(slots=True, kw_only=True, eq=False)
class BlockedJobs:
    """Lists blocked evacuations on this node or a peer."""

    work: WorkloadManager
    held: Callable[[], Sequence[BlockedMigration]]
    """Returns the evacuations that this node currently cannot carry out."""
    peers: PeerAccess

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

    def answer(self, peer: NodeIdentity, request: None) -> _Reply:
        """Serve a peer's request for blocked jobs."""
        return _Reply(self.own()[:RESPONSE_JOBS_MAX])

    async def at(self, node: NodeId) -> tuple[BlockedJob, ...]:
        """Return any node's blocked jobs. Raises `PeerRequestFailed` if it is down or too old."""
        local_node = self.peers.own()
        if local_node is not None and local_node.node_id == node:
            return self.own()
        return (await BLOCKED_JOBS.ask(self.peers, node, None)).jobs
