"""Locates a migrated job by following its chain of destinations."""

from cluster.base.structs import dataclass
from cluster.migration.cancellation import is_cancellation
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.recovery.reclaim import OwnershipMonitor
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import Result
from esnode.model.job_states import Phase

FORGOTTEN = "forgotten"
"""The destination has no record of the job: the record expired or the disk was lost."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Trace:
    """The last node to which a job could be traced, and its state there."""

    node: str
    """Node id; empty if this node is not in a cluster."""
    name: str
    phase: str = ""
    """Empty if unknown."""
    result: str = ""
    reason: str = ""
    error: str = ""
    """Why tracing stopped early."""
    is_cancelled_after_removal: bool = False
    """The node was removed, and an operator's record then ended the job."""
    is_cancelled: bool = False


async def trace(job: Job, standing: OwnershipMonitor) -> Trace:
    """Follow a job's migrations, starting at this node."""
    ownership = standing
    local_node = ownership.peers.own()
    found = Trace(
        node="" if local_node is None else local_node.node_id.hex(),
        name="" if local_node is None else local_node.name,
        phase=str(job.phase),
        result="" if job.result is None else str(job.result),
        reason=job.reason,
        is_cancelled=job.is_cancelled,
    )
    others = {peer.node_id.hex(): peer for peer in ownership.peers.others()}
    destination = job.to_node
    name = job.to_name
    while found.phase == Phase.GONE and destination:
        # Query each node once, since responses may form a cycle.
        node = others.pop(destination, None)
        if node is None and is_cancellation(
            ownership.peers.operator_commands().reclaimed.get(job.id)
        ):
            return Trace(
                node=destination,
                name=name or destination,
                phase=str(Phase.ENDED),
                result=str(Result.STOPPED),
                error="the node was removed, and the job was then cancelled",
                is_cancelled_after_removal=True,
                is_cancelled=True,
            )
        if node is None:
            return Trace(
                node=destination,
                name=name or destination,
                error="the node was removed or is unknown, or the job is still migrating",
            )
        found, destination = await _ask(job, node, ownership)
        name = others[destination].name if destination in others else ""
    return found


async def _ask(job: Job, node: PeerNode, ownership: OwnershipMonitor) -> tuple[Trace, str]:
    """Return the job's state on a node and its next destination."""
    node_id = node.node_id.hex()
    name = node.name
    try:
        rows = await ownership.ask(node, [job.id])
    except PeerRequestFailed as failed:
        return Trace(node=node_id, name=name, error=str(failed)), ""
    if not rows or not rows[0].phase:
        error = "the node no longer has a record of the job"
        return Trace(node=node_id, name=name, phase=FORGOTTEN, error=error), ""
    row = rows[0]
    found = Trace(
        node=node_id,
        name=name,
        phase=row.phase,
        result=row.result,
        reason=row.reason,
        is_cancelled=row.is_cancelled,
    )
    return found, row.to_node
