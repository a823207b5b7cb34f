"""Where a job that left this node is now.

Its own file because a job may have gone on since: each node knows only to whom it gave it, so they
are asked one after another. It must not know what is done with the answer.
"""

from cluster.base.structs import dataclass
from esnode.migration.peers import AskFailed, Neighbour
from esnode.migration.reclaim import Standing
from esnode.workloads.job import Job, Phase

FORGOTTEN = "forgotten"
"""The node to which it went does not know it: its end was long ago, or its disk was lost."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Trace:
    """The last node to which a job could be followed, and how it is there."""

    node: str
    """Its id; empty while this node is in no cluster."""
    name: str
    phase: str = ""
    """Empty where that node does not say."""
    result: str = ""
    reason: str = ""
    trouble: str = ""
    """Why nothing more is known; one line."""


async def trace(job: Job, standing: Standing) -> Trace:
    """Follow a job from node to node, from this one on."""
    own = standing.neighbours.own()
    found = Trace(
        node="" if own is None else own.node_id.hex(),
        name="" if own is None else own.name,
        phase=str(job.phase),
        result="" if job.result is None else str(job.result),
        reason=job.reason,
    )
    others = {one.node_id.hex(): one for one in standing.neighbours.others()}
    to, name = job.to_node, job.to_name
    while found.phase == Phase.GONE and to:
        node = others.pop(to, None)  # each is asked once: what they say may contradict itself
        if node is None:
            return Trace(node=to, name=name or to, trouble="it is not known here, or just moves")
        found, to = await _ask(job, node, standing)
        name = others[to].name if to in others else ""
    return found


async def _ask(job: Job, node: Neighbour, standing: Standing) -> tuple[Trace, str]:
    """How a job is at a node, and where it went from there."""
    at, name = node.node_id.hex(), node.name
    try:
        rows = await standing.ask(node, [job.id])
    except AskFailed as failed:
        return Trace(node=at, name=name, trouble=str(failed)), ""
    if not rows or not rows[0].phase:
        trouble = "it knows nothing of the job any more"
        return Trace(node=at, name=name, phase=FORGOTTEN, trouble=trouble), ""
    row = rows[0]
    found = Trace(node=at, name=name, phase=row.phase, result=row.result, reason=row.reason)
    return found, row.to_node
