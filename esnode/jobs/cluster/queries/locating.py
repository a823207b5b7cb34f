"""Finds the nodes that have or had one job, for the route `locate`. Commands use `finding`.

Peers reveal no more than `GET /v1/jobs` shows without authentication.
"""

import re
from collections.abc import Iterable
from itertools import zip_longest
from typing import Annotated

import msgspec

from cluster.base.ids import NodeId
from cluster.base.rows import printable
from esnode.base.times import utc_text
from esnode.federation.calls import Call
from esnode.federation.codecs import as_json, as_text
from esnode.federation.peers import PeerAccess, PeerNode
from esnode.jobs.model.job import Job
from esnode.model.documents.jobs import JobLocation, JobLocations
from esnode.model.job_states import Phase
from esnode.model.routes.jobs import LOCATE_JOB

MATCHES_MAX = 50


class JobRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A job as one node knows it."""

    id: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-z]{26}\Z")]
    name: str
    epoch: int
    phase: str
    to_node: str = ""
    to_name: str = ""
    progress_lost: str | None = None
    progress_lost_at: str | None = None
    from_node: str = ""
    earlier_attempts: int = 0
    """The number of starts before the job last arrived on the node."""
    is_recovered: bool = False
    """The job arrived from a node that was declared powered off."""
    user: str = ""


LOCATE = Call("job-locate", as_text(), as_json(list[JobRecord]))
"""The request is the search text."""


def matching(jobs: Iterable[Job], text: str) -> list[JobRecord]:
    """Return the jobs that the text may refer to: exact names, active and recent jobs first."""
    text = text.lower()
    matches = [
        job
        for job in jobs
        if job.phase is not Phase.DECLINED
        and (job.name == text or job.id.startswith(text) or job.id.endswith(text))
    ]
    matches.sort(key=lambda job: (job.name == text, job.is_held, job.id), reverse=True)
    # Users alternate, so that one user's sweep does not hide another's job of the same name.
    by_user: dict[int, list[Job]] = {}
    for job in matches:
        by_user.setdefault(job.owner.uid, []).append(job)
    matches = [job for row in zip_longest(*by_user.values()) for job in row if job]
    return [
        JobRecord(
            id=job.id,
            name=job.name,
            user=job.owner.user or str(job.owner.uid),
            epoch=job.epoch,
            phase=str(job.phase),
            from_node=job.from_node,
            is_recovered=job.is_recovered,
            earlier_attempts=job.earlier_attempts,
            to_node=job.to_node,
            to_name=job.to_name,
            progress_lost=job.progress_lost or None,
            progress_lost_at=utc_text(at) if (at := job.progress_lost_unix_seconds) else None,
        )
        for job in matches[:MATCHES_MAX]
    ]


async def locate(jobs: Iterable[Job], own: PeerNode, peers: PeerAccess, text: str) -> JobLocations:
    """Search every node; the document also names the nodes that did not respond."""
    matches = [(own, record) for record in matching(jobs, text)]
    replies, unreachable = await LOCATE.ask_all(peers, peers.others(), text)
    matches += [(peer, record) for peer, records in replies for record in records[:MATCHES_MAX]]
    return {
        "schema": LOCATE_JOB.schema,
        "names": {
            record.from_node: peers.name_of(NodeId.parse(record.from_node))
            for _, record in matches
            if re.fullmatch("[0-9a-f]{32}", record.from_node)
        },
        "node": own.node_id.hex(),
        "jobs": [_describe(record, node) for node, record in matches],
        "unreachable": unreachable,
    }


async def find_name(peers: PeerAccess, job_id: str) -> str:
    """Return the name of a job on another node; empty if no peer knows it."""
    replies, _ = await LOCATE.ask_all(peers, peers.others(), job_id)
    return next(
        (printable(job.name) for _, jobs in replies for job in jobs if job.id == job_id), ""
    )


def _describe(record: JobRecord, node: PeerNode) -> JobLocation:
    return {
        "id": record.id,
        "name": record.name,
        "user": record.user,
        "epoch": record.epoch,
        "phase": record.phase,
        "to_node": record.to_node,
        "to_name": record.to_name,
        "progress_lost": record.progress_lost,
        "progress_lost_at": record.progress_lost_at,
        "from_node": record.from_node,
        "earlier_attempts": record.earlier_attempts,
        "is_recovered": record.is_recovered,
        "node": node.node_id.hex(),
        "node_name": node.name,
    }
