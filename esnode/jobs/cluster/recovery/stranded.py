"""Finds *stranded* jobs: those that are queued on a live node, and may run only on dead ones."""

from collections.abc import Sequence
from typing import Annotated, NamedTuple

import msgspec

from cluster.base.ids import NodeId
from cluster.identity.chains import NodeIdentity
from esnode.federation.calls import Call
from esnode.federation.codecs import as_json
from esnode.federation.fanout import UNSUPPORTED
from esnode.federation.peers import PeerNode
from esnode.jobs.cluster.recovery.reclaim import OwnershipMonitor
from esnode.model.documents.migrations import StrandedJob
from esnode.model.job_states import Phase

_Request = Annotated[list[str], msgspec.Meta(max_length=2000)]
STRANDED: Call[list[str], list[StrandedJob]] = Call(
    "job-stranded/1", as_json(_Request), as_json(list[StrandedJob])
)
"""The request lists the dead nodes' names and IDs."""
_CONCURRENT_REQUESTS_MAX = 64


class StrandedJobs(NamedTuple):
    """The result of a search for stranded jobs."""

    jobs: list[StrandedJob]
    unchecked_nodes: list[str]
    """The names of the peers that gave no list, and so may have more such jobs."""


def answer_stranded(
    ownership: OwnershipMonitor, peer: NodeIdentity, dead: list[str]
) -> list[StrandedJob]:
    """Serve a peer's request."""
    return _own_jobs(ownership, set(dead))


async def stranded_jobs(
    ownership: OwnershipMonitor, nodes: Sequence[NodeId], responding: Sequence[PeerNode]
) -> StrandedJobs:
    """Find the jobs that wait for `nodes`, within a deadline so that a recovery is not held up."""
    if not nodes:
        return StrandedJobs([], [])
    peers = ownership.peers
    dead = {text for node in nodes for text in (node.hex(), peers.name_of(node))}
    # A replacement with the same name can run the job.
    dead -= {peer.name for peer in (peers.own(), *responding) if peer}
    replies, errors = await STRANDED.ask_all(
        peers, responding, sorted(dead), concurrency=_CONCURRENT_REQUESTS_MAX
    )
    # An agent that does not serve the request runs no jobs.
    unchecked_nodes = [name for name, reason in errors.items() if reason != UNSUPPORTED]
    jobs = _own_jobs(ownership, dead)
    for peer, reply in replies:
        for job in reply:
            job["node_name"] = peer.name  # no node speaks for another
            jobs.append(job)
    return StrandedJobs(jobs, sorted(unchecked_nodes))


def _own_jobs(ownership: OwnershipMonitor, dead: set[str]) -> list[StrandedJob]:
    own = ownership.peers.own()
    return [
        {
            "id": job.id,
            "name": job.name,
            "user": job.owner.user or str(job.owner.uid),
            "node_name": own.name if own else "",
            "waits_for": list(job.spec.nodes),
        }
        for job in ownership.work.job_table.held(Phase.QUEUED)
        if job.spec is not None and job.spec.nodes and dead.issuperset(job.spec.nodes)
    ]
