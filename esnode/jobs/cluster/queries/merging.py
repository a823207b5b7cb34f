"""Merges the nodes' answers into one list of the cluster's jobs. No I/O."""

from collections.abc import Sequence
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from esnode.federation.peers import PeerNode
from esnode.jobs.cluster.queries.listing_wire import (
    LAST_RANK,
    PARTS,
    JobList,
    JobListRequest,
    ListedJob,
    Position,
    merge_job_lists,
)
from esnode.jobs.cluster.queries.selection import (
    ENDED,
    RUNNING,
    WAITING,
    Entry,
    as_sweep,
    entry_of_row,
    filtered,
    folded,
    page,
    part_counts,
)
from esnode.model.documents.jobs import REMOVED_NODE
from esnode.model.job_states import JobState
from esnode.model.uncoded_text import limit_reason

NO_NODE_ID = NodeId(bytes(16))
"""Stands for a node outside a cluster."""
_NodeRow = tuple[NodeId, ListedJob]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeJobs:
    """One node's job listing."""

    node: PeerNode
    jobs: tuple[ListedJob, ...] = ()
    more_count: int = 0
    """The wanted jobs that could not be read."""
    more_waiting_count: int = 0
    counts: tuple[int, ...] | None = None
    """The node's jobs in each part that pass the filters; None if it has not applied them."""
    last: Position | None = None
    """Set if the node has more of the wanted jobs after this position."""
    error: str = ""
    """Why the listing failed; empty on success. `jobs` then come from other nodes' backups."""
    is_slow: bool = False
    """The node has not answered in time, but is not declared failed."""

    @classmethod
    def of(cls, node: PeerNode, listing: JobList, request: JobListRequest) -> NodeJobs:
        """Return a node's first answer."""
        is_filtered = listing.counts is not None and set(request.filters) <= set(listing.filters)
        return cls(
            node=node,
            jobs=listing.jobs if listing.counts else tuple(map(_with_limit_code, listing.jobs)),
            more_count=listing.more_count,
            more_waiting_count=listing.more_waiting_count,
            counts=listing.counts if is_filtered else None,
            last=listing.last,
        )

    def continued(self, listing: JobList) -> NodeJobs:
        """Add a further answer. A node whose cursor does not advance is not asked again."""
        has_advanced = listing.last and self.last and listing.last > self.last
        return replace(
            self,
            jobs=(*self.jobs, *listing.jobs),
            more_count=listing.more_count,
            more_waiting_count=listing.more_waiting_count,
            last=listing.last if has_advanced else None,
        )

    def next_request(self, request: JobListRequest) -> JobListRequest | None:
        """Return the request for the node's omitted jobs; None if it has none."""
        if self.last is None:
            return None
        further = request._replace(after=self.last)
        if not request.limit or self.last.part == RUNNING:
            return further
        # The limit applies to each request separately, so skip a part that has enough rows.
        positions = {entry_of_row(job, None).position for job in self.jobs}
        if sum(position.part == self.last.part for position in positions) <= request.limit:
            return further
        return further._replace(after=Position(self.last.part, LAST_RANK, "~"))


# COMPAT(0.13): such an agent sends no code.
def _with_limit_code(job: ListedJob) -> ListedJob:
    why = limit_reason(job.why) if job.state == JobState.STOPPED else None
    return replace(job, coded_why=why) if why else job


class Part(NamedTuple):
    """The running, the waiting or the ended jobs of a list."""

    job_count: int
    is_count_complete: bool
    has_more: bool
    last: Position | None
    """The cursor for the next page."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterJobs:
    """The cluster's deduplicated jobs and each node's listing."""

    jobs: tuple[_NodeRow, ...]
    nodes: tuple[NodeJobs, ...]
    """The local node first, then by name."""
    parts: tuple[Part, ...]
    filters: tuple[str, ...]
    is_discovering: bool = False
    """The agent has just started, and `nodes` still lacks some members."""


def merged(nodes: Sequence[NodeJobs], request: JobListRequest) -> ClusterJobs:
    """Return the wanted page. Backups and the rows of older agents are filtered only here."""
    rows = merge_job_lists({node.node.node_id: node.jobs for node in nodes})
    entries = filtered((entry_of_row(job, (node, job), node) for node, job in rows), request)
    all_rows = folded(entries) if request.is_folded else entries
    shown = page(all_rows, request)
    following = page(all_rows, request._replace(limit=None))

    counts = _job_counts(nodes, entries)
    shown_counts, following_counts = part_counts(shown), part_counts(following)
    is_complete = not any(node.error or (node.more_count and not node.counts) for node in nodes)
    parts = []
    for part in range(len(PARTS)):
        positions = [entry.position for entry in shown if entry.position.part == part]
        has_next_page = following_counts[part] > shown_counts[part]
        is_whole_part = request.after is None and request.part in ("", PARTS[part])
        has_more = has_next_page or (is_whole_part and counts[part] > shown_counts[part])
        last = positions[-1] if has_next_page and not request.is_folded else None
        parts.append(Part(counts[part], is_complete, has_more, last))

    # Without a limit, the rows keep the order of the commands: oldest first, and the queue last.
    jobs = [(entry.row[0], as_sweep(entry.row[1], entry)) for entry in shown]
    if not request.limit:
        order = {(node, job.job): index for index, (node, job) in enumerate(rows)}
        jobs.sort(key=lambda row: order[row[0], row[1].job])
    with_jobs = {node_id for node_id, _ in rows}
    return ClusterJobs(
        jobs=tuple(jobs),
        # A replaced or removed node is listed only while it has jobs.
        nodes=tuple(
            _with_current_backups(node, rows)
            for node in nodes
            if node.node.node_id in with_jobs
            or not (node.node.is_replaced or node.error == REMOVED_NODE)
        ),
        parts=tuple(parts),
        filters=request.filters,
    )


def _with_current_backups(node: NodeJobs, rows: Sequence[_NodeRow]) -> NodeJobs:
    """Leave out the backups of the jobs that another node has taken."""
    if not (node.error and node.jobs):
        return node
    return replace(node, jobs=tuple(job for owner, job in rows if owner == node.node.node_id))


def _job_counts(nodes: Sequence[NodeJobs], entries: Sequence[Entry[_NodeRow]]) -> list[int]:
    """Add to the received jobs those that the nodes have counted, but not sent.

    A job that two nodes have sent, as during its migration, thus counts once.
    """
    counts = list(part_counts(entries))
    for node in nodes:
        if node.counts is not None:
            own_jobs = (job for job in node.jobs if job.phase != JobState.HELD)
            sent = part_counts(entry_of_row(job, None) for job in own_jobs)
            for part in (RUNNING, WAITING, ENDED):
                counts[part] += max(0, node.counts[part] - sent[part])
    return counts
