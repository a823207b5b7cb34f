"""Answers a `JobQuery` from the records of all nodes, however many jobs they have.

Peers reveal no more than `GET /v1/jobs` shows without authentication.
"""

import re
import socket
from collections.abc import Callable, Iterable, Sequence

import trio

from cluster.base.errors import PeerFault
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.identity.chains import NodeIdentity
from esnode.federation.calls import Call
from esnode.federation.codecs import as_json
from esnode.federation.fanout import NODE_SECONDS, by_name, unique_name
from esnode.federation.peers import PeerAccess, PeerNode, PeerRequestFailed
from esnode.federation.service import refusal_code
from esnode.jobs.cluster.queries.document import describe_cluster_jobs
from esnode.jobs.cluster.queries.listing import JobLister
from esnode.jobs.cluster.queries.listing_wire import JobListRequest
from esnode.jobs.cluster.queries.matching import select_in_thread
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.document import summarize
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.job import Job
from esnode.jobs.model.job_query import JobQuery
from esnode.jobs.model.name_patterns import is_pattern
from esnode.model.documents.jobs import REMOVED_NODE, FoundJobs, JobRecord, QueriedNode
from esnode.model.job_states import JobState
from esnode.model.routes.jobs import FIND_JOBS

FIND = Call("job-find/1", as_json(JobQuery), as_json(list[JobRecord]))
_MANY_JOBS_SECONDS = 10.0
"""A node describes about 10,000 jobs a second."""


async def own_records(work: WorkloadManager, query: JobQuery) -> list[JobRecord]:
    """Return this node's records that a query selects. Raises `JobRefused`."""
    selected = await _selected(
        query,
        work.job_table,
        lambda job: (job.id, job.name, job.owner.user or str(job.owner.uid), job.phase),
    )
    # A job can have changed meanwhile, or been forgotten.
    jobs = [job for earlier in selected if (job := work.job_table.get(earlier.id))]
    if query.limit:
        jobs = sorted(jobs, key=lambda job: (job.is_held, job.id))[-query.limit :]
    return [_describe(work, job) for job in jobs]


async def answer_find(
    work: WorkloadManager, peer: NodeIdentity, query: JobQuery
) -> list[JobRecord]:
    """Serve a peer's query."""
    try:
        return await own_records(work, query)
    except JobRefused as refused:
        raise PeerFault(str(refused)) from None


async def _selected[Item](
    query: JobQuery, jobs: Iterable[Item], fields_of: Callable[[Item], tuple[str, str, str, str]]
) -> list[Item]:
    """`fields_of` gives the arguments of `JobQuery.selects`. One name never waits for a thread."""

    def is_selected(job: Item) -> bool:
        return query.selects(*fields_of(job))

    if is_pattern(query.words) or len(query.words.split()) > 1:
        return await select_in_thread(jobs, is_selected)
    return list(filter(is_selected, jobs))


def _describe(work: WorkloadManager, job: Job) -> JobRecord:
    return {
        **summarize(work.view(job.id)),
        "to_node_id": job.to_node or None,
        "earlier_attempts": job.earlier_attempts,
        "is_recovered": job.is_recovered,
        "clock_unix_seconds": work.deps.unix_clock(),
    }


@dataclass(slots=True, kw_only=True, eq=False)
class JobFinder:
    """Asks every node. Backups stand in for the nodes that do not answer."""

    work: WorkloadManager
    peers: PeerAccess
    listing: JobLister
    has_removed_nodes: Callable[[], bool]

    async def find(self, query: JobQuery, caller: str, wait_seconds: float) -> FoundJobs:
        """Return what the nodes have answered within `wait_seconds`."""
        deadline = trio.current_time() + wait_seconds
        own = self.peers.own()
        found: FoundJobs = {
            "schema": FIND_JOBS.schema,
            "caller": caller,
            "node": own.node_id.hex() if own else None,
            "jobs": [],
            "held": [],
            "silent_nodes": [],
            "older_nodes": [],  # COMPAT(0.13): its commands read this key
            "names": {},
            "warning": self.listing.why_only_local(),
            "is_starting": own is None and refusal_code(self.peers.why_not_now()) == "starting",
            "is_discovering": self.listing.is_discovering(),
            "clock_unix_seconds": self.work.deps.unix_clock(),
        }
        name = own.name if own else socket.gethostname().lower()
        _add(
            found,
            await own_records(self.work, query),
            {"node": found["node"], "name": name, "trouble": ""},
        )
        if own is None:
            return found
        others = [peer for peer in self.peers.others() if not peer.is_replaced]
        await self._ask(found, others, query, wait_seconds)
        if found["silent_nodes"] or self.has_removed_nodes():
            with trio.move_on_at(deadline):
                await self._consult_listing(found, others, query)
        for source in {job["from_node"] or "" for job in found["jobs"]}:
            if re.fullmatch("[0-9a-f]{32}", source):
                found["names"][source] = self.peers.name_of(NodeId.parse(source))
        return found

    async def _ask(
        self, found: FoundJobs, nodes: Sequence[PeerNode], query: JobQuery, seconds: float
    ) -> None:
        is_narrow = query.words and not is_pattern(query.words)
        node_seconds = NODE_SECONDS if is_narrow else _MANY_JOBS_SECONDS
        results = await FIND.ask_each(
            self.peers, nodes, query, node_seconds=node_seconds, all_seconds=seconds
        )
        namesakes = by_name(nodes)
        for peer in nodes:
            result = results[peer.node_id]
            node: QueriedNode = {"node": peer.node_id.hex(), "name": peer.name, "trouble": ""}
            if not isinstance(result, PeerRequestFailed):
                _add(found, result, node)
            else:
                name = unique_name(self.peers, peer, namesakes[peer.name])
                reason = result.code or str(result)
                found["silent_nodes"].append(node | {"name": name, "trouble": reason})

    async def _consult_listing(
        self, found: FoundJobs, others: Sequence[PeerNode], query: JobQuery
    ) -> None:
        """Add the held jobs, which the list of all jobs has from their backups."""
        try:
            # A job that was cancelled after its node's removal has no record but its backup.
            request = JobListRequest(is_all=True, states=(JobState.HELD.value, "cancelled"))
            listing = describe_cluster_jobs(await self.listing.list_jobs(request))
        except PeerRequestFailed:  # this node has just left the cluster
            return
        troubled = {node["node"]: node for node in listing["nodes"] if node["trouble"]}
        held = [job for job in listing["jobs"] if job["node"] in troubled]
        found["held"] = await _selected(
            query, held, lambda job: (job["id"], job["name"], job["user"], job["phase"])
        )
        silent = {node["node"] for node in found["silent_nodes"]}
        for node_id in dict.fromkeys(job["node"] for job in found["held"]):
            if node_id not in silent:  # it was removed
                name = troubled[node_id]["name"]
                removed: QueriedNode = {"node": node_id, "name": name, "trouble": REMOVED_NODE}
                found["silent_nodes"].append(removed)

        first_failures = list(found["silent_nodes"])

        # The listing also reaches a node that counts as failed, but answers on TCP.
        reached = {node["node"] for node in listing["nodes"]} - troubled.keys()
        failed = [peer for peer in others if not peer.is_live and peer.node_id.hex() in reached]
        await self._ask(
            found, [replace(peer, is_live=True) for peer in failed], query, NODE_SECONDS
        )
        asked_again = {peer.node_id.hex() for peer in failed}
        found["silent_nodes"] = [
            node
            for node in found["silent_nodes"]
            if not (node["node"] in asked_again and node in first_failures)
        ]


def _add(found: FoundJobs, records: Sequence[JobRecord], node: QueriedNode) -> None:
    found["jobs"] += ({**job, "node": node["node"], "node_name": node["name"]} for job in records)
