"""Follows the predecessors of this node's queued jobs on all nodes, and persists their outcomes.

Invariant: a job stops waiting only on the record of its predecessor's owner, on an operator's
cancellation, or once every node has long reported that it does not have the predecessor.

The waiting job's node asks, and no other node keeps any state. A job that is moved or recovered is
therefore followed by its new node, and its predecessor may run on an older agent.
"""

import math
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import field
from typing import NamedTuple

import structlog
import trio

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.migration.cancellation import is_cancellation
from esnode.base.beat import until_snapshot
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queue.predecessor_outcomes import (
    CANCELLED,
    Finding,
    Outcome,
    finding_of,
    owner_of,
)
from esnode.jobs.cluster.recovery.ownership_wire import PeerJobRecord
from esnode.jobs.cluster.recovery.reclaim import OwnershipMonitor
from esnode.jobs.cluster.recovery.recovery import HeldBackup
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import AnyRecord, Ended, PredecessorsEnded, Result
from esnode.model.job_states import Phase

log = structlog.get_logger("esnode.jobs")

_POLL_SECONDS = 1.0
_REQUESTS_PER_SECOND_MAX = 8
_LOST_SECONDS = 60.0
"""A job that moves, is being recovered, or whose agent is starting, is briefly on no node."""
_OTHERS_NAMED_MAX = 4
"""More names would not fit into the reason that peers receive."""
_RESUME_SECONDS = 10.0
"""A resumed job does not fail again this soon, so a pipeline can be resumed in any order."""
_STORE_SECONDS = 60.0
"""Outcomes that release no job are stored together. Each record also renews the job's backup."""

_Records = Mapping[NodeId | None, PeerJobRecord]
"""Of one job, by node. None is this node."""


class _Wait(NamedTuple):
    """What a job waits for. The runs of a sweep share this, and are judged once."""

    after: tuple[str, ...]
    after_any: tuple[str, ...]


class _Progress(NamedTuple):
    """A wait's predecessors, by what is known of them."""

    obstacle: str
    """One whose success is needed in vain; empty if there is none."""
    ended: tuple[str, ...]
    unfinished: tuple[str, ...]


@dataclass(slots=True, kw_only=True)
class _Predecessor:
    name: str = ""
    finding: Finding | None = None
    owner: tuple[NodeId | None, ...] = ()
    """The only node that needs asking, once that is known."""
    missing_since: float | None = None


@dataclass(slots=True, kw_only=True, eq=False)
class PredecessorWatch:
    """`run` releases or fails the waiting jobs, and `why_waiting` explains the others."""

    work: WorkloadManager
    ownership: OwnershipMonitor
    roster: Callable[[], Sequence[PeerNode]]
    held_jobs: Callable[[Collection[NodeId]], Awaitable[list[HeldBackup]]]
    """Returns the backups of the jobs on these nodes and on removed nodes."""
    find_name: Callable[[str], Awaitable[str]]
    """Asks the peers for the name of a job; empty if none knows it."""
    clock: Callable[[], float]
    _known: dict[str, _Predecessor] = field(default_factory=dict)
    _submitted_name: tuple[str, str] = ("", "")
    """The ID and name of the last submission's first predecessor, if that is on another node."""
    _waits: tuple[object, Mapping[_Wait, Sequence[Job]]] = (None, {})
    """The job table's revision, and the waiting jobs at that revision."""
    _followed_revision: int = -1
    """Until the job table changes, this node's own jobs need no second look."""
    _stored_at: float = -math.inf
    _woken: trio.Event = field(default_factory=trio.Event)

    def wake(self) -> None:
        """Handle a local job event."""
        self._woken.set()

    def why_waiting(self) -> dict[JobId, str]:
        """Return the jobs that wait for other jobs, with the reason."""
        reasons: dict[JobId, str] = {}
        for wait, jobs in self._waiting().items():
            reasons |= dict.fromkeys((job.id for job in jobs), self._reason(self._progress(wait)))
        return reasons

    async def first_unknown(self, job_ids: Sequence[str]) -> str:
        """Return a job of which no node that answers has a record; empty if there is none."""
        remote = [job for job in job_ids if self.work.job_table.get(JobId(job)) is None]
        records, _ = await self._ask(self._members() if remote else (), remote)
        unknown = next((job for job in remote if not records[job]), "")
        # The new job is listed before the first check, and its reason names this predecessor.
        if not unknown and remote and remote[0] != self._submitted_name[0]:
            self._submitted_name = remote[0], await self.find_name(remote[0])
        return unknown

    async def results_elsewhere(self, jobs: Sequence[Job]) -> list[str] | None:
        """Return the results of jobs that have left this node; None while one may go on.

        A job that no node knows any more has no result.
        """
        members = self._members()
        # Most jobs are where they were sent, and one open job spares the other nodes a request.
        searches = [
            ([peer], [job.id for job in jobs if job.to_node == peer.node_id.hex()])
            for peer in members
        ]
        reclaimed = self.ownership.peers.operator_commands().reclaimed
        results: dict[str, str] = {}
        for peers, job_ids in (*searches, (members, [job.id for job in jobs])):
            if not (missing := [job_id for job_id in job_ids if job_id not in results]):
                continue
            records, silent = await self._ask(peers, missing)
            for job_id, rows in records.items():
                if owner := owner_of(rows):
                    if rows[owner[0]].phase != Phase.ENDED:
                        return None
                    results[job_id] = rows[owner[0]].result
                elif peers is members and is_cancellation(reclaimed.get(job_id)):
                    results[job_id] = Result.STOPPED
                elif peers is members and (silent or _is_migrating(rows)):
                    return None
        unknown = {job.id for job in jobs} - results.keys()
        if unknown and any(held.backup.job in unknown for held in await self.held_jobs(())):
            return None  # an operator may still recover the job
        return list(results.values())

    async def run(self) -> None:
        """Follow the predecessors until cancelled."""
        await self.work.started.wait()
        while True:
            self._woken = trio.Event()
            try:
                asked_count = await self._check()
            except Exception:  # a full disk or one bad response must not end the agent
                log.exception("predecessors_not_checked")
                asked_count = 10 * _REQUESTS_PER_SECOND_MAX
            await trio.sleep((1 + asked_count) / _REQUESTS_PER_SECOND_MAX)
            with until_snapshot(_POLL_SECONDS):
                await self._woken.wait()

    def _waiting(self) -> Mapping[_Wait, Sequence[Job]]:
        table = self.work.job_table
        if self._waits[0] != (revision := (table, table.revision)):
            waits: dict[_Wait, list[Job]] = {}
            for job in table.held(Phase.QUEUED):
                if job.spec is not None and job.awaits_predecessors:
                    waits.setdefault(_Wait(job.spec.after, job.spec.after_any), []).append(job)
            self._waits = revision, waits
        return self._waits[1]

    def _members(self) -> list[PeerNode]:
        return [peer for peer in self.roster() if not peer.has_left]

    async def _check(self) -> int:
        """Bring every finding up to date and act on it; return how many peers were asked."""
        wanted = (other for wait in self._waiting() for other in (*wait.after, *wait.after_any))
        self._known = {job: self._known.get(job) or _Predecessor() for job in wanted}
        # A success is final, and must not be forgotten if the job expires before that is stored.
        followed = {
            job_id: known
            for job_id, known in self._known.items()
            if self._outcome(job_id) is not Outcome.SUCCEEDED
        }
        asked_count = await self._follow(followed) if followed else 0
        progress = {wait: self._progress(wait) for wait in self._waiting()}
        for job_id in {one.obstacle or next(iter(one.unfinished), "") for one in progress.values()}:
            await self._look_up_name(job_id)
        await self._store(progress)
        return asked_count

    async def _follow(self, followed: Mapping[str, _Predecessor]) -> int:
        table = self.work.job_table
        is_local = all(known.owner == (None,) for known in followed.values())
        if is_local and self._followed_revision == table.revision:
            return 0
        self._followed_revision = table.revision
        peers = self._members()
        is_search = not all(known.owner for known in followed.values())
        if not is_search:
            owners = {node for known in followed.values() for node in known.owner}
            peers = [peer for peer in peers if peer.node_id in owners]
        records, silent = await self._ask(peers, list(followed))
        for job_id, known in followed.items():
            known.owner = owner_of(records[job_id])
        is_any_missing = is_search and not all(known.owner for known in followed.values())
        backups = await self.held_jobs(()) if is_any_missing and not silent else ()
        stranded = {held.backup.job: held.backup.node_name for held in backups}
        for job_id, known in followed.items():
            known.finding = self._evaluate(job_id, records[job_id], silent, stranded.get(job_id))
        return len(peers)

    async def _store(self, progress: Mapping[_Wait, _Progress]) -> None:
        """Fail or release jobs at once, and store other outcomes if that is due."""
        is_due = self.clock() - self._stored_at >= _STORE_SECONDS
        to_store = {
            wait: one
            for wait, one in progress.items()
            if one.obstacle or not one.unfinished or (one.ended and is_due)
        }

        def record_of(job: Job) -> AnyRecord | None:
            found = job.spec and to_store.get(_Wait(job.spec.after, job.spec.after_any))
            return self._record_for(job, found) if found else None

        if any(record_of(job) for wait in to_store for job in self._waiting().get(wait, ())):
            await self.work.change_queued(record_of)
            if any(one.unfinished and not one.obstacle for one in to_store.values()):
                self._stored_at = self.clock()

    async def _ask(
        self, peers: Sequence[PeerNode], job_ids: Sequence[str]
    ) -> tuple[dict[str, dict[NodeId | None, PeerJobRecord]], list[str]]:
        """Return each job's records, and the names of the nodes that did not answer."""
        records: dict[str, dict[NodeId | None, PeerJobRecord]] = {job: {} for job in job_ids}
        cluster = self.ownership.peers
        silent = ["the other nodes"] if cluster.own() is None and cluster.has_others() else []
        replies = await self.ownership.records_of(peers, job_ids) if peers else {}
        for peer in peers:
            rows = replies[peer.node_id]
            if not isinstance(rows, PeerRequestFailed):
                for job_id in rows.keys() & records.keys():
                    records[job_id][peer.node_id] = rows[job_id]
            elif not rows.is_refused:  # an agent that runs no jobs refuses
                silent.append(peer.name)
        for row in self.ownership.own_records(job_ids):
            records[row.job][None] = row
        return records, silent

    def _evaluate(
        self, job_id: str, records: _Records, silent: Sequence[str], removed_node: str | None
    ) -> Finding:
        known = self._known[job_id]
        missing_since, known.missing_since = known.missing_since, None
        if is_cancellation(self.ownership.peers.operator_commands().reclaimed.get(job_id)):
            return CANCELLED
        if known.owner:
            return finding_of(records[known.owner[0]])
        if silent:
            return Finding(Outcome.OPEN, f"is on no node that answers; no answer from {silent[0]}")
        if removed_node is not None:
            advice = "an operator must recover or cancel that job"
            return Finding(Outcome.OPEN, f"was on the removed node {removed_node}; {advice}")
        if _is_migrating(records):
            return Finding(Outcome.OPEN, "is migrating")
        known.missing_since = self.clock() if missing_since is None else missing_since
        if self.clock() - known.missing_since < _LOST_SECONDS:
            return Finding(Outcome.OPEN, "is being searched for on all nodes")
        return Finding(Outcome.UNSUCCESSFUL, "has expired or was lost with its node")

    async def _look_up_name(self, job_id: str) -> None:
        known = self._known.get(job_id)
        if known is None or known.name:
            return
        known.name = self._name_at_hand(job_id)
        if not known.name and known.owner:
            known.name = await self.find_name(job_id)

    def _name_at_hand(self, job_id: str) -> str:
        """Return a job's name if that needs no request to a peer; otherwise an empty string."""
        if job := self.work.job_table.get(JobId(job_id)):
            return job.name
        submitted_id, name = self._submitted_name
        return name if submitted_id == job_id else ""

    def _outcome(self, job_id: str) -> Outcome:
        known = self._known.get(job_id)
        return known.finding.outcome if known and known.finding else Outcome.OPEN

    def _progress(self, wait: _Wait) -> _Progress:
        failed = (job for job in wait.after if self._outcome(job) is Outcome.UNSUCCESSFUL)
        is_unfinished = {job: self._outcome(job) is Outcome.OPEN for job in wait.after_any}
        is_unfinished |= {job: self._outcome(job) is not Outcome.SUCCEEDED for job in wait.after}
        in_order = dict.fromkeys((*wait.after, *wait.after_any))
        return _Progress(
            obstacle=next(failed, ""),
            ended=tuple(job for job in in_order if not is_unfinished[job]),
            unfinished=tuple(job for job in in_order if is_unfinished[job]),
        )

    def _label(self, job_id: str) -> str:
        known = self._known.get(job_id) or _Predecessor()
        name = known.name or self._name_at_hand(job_id)
        return f"{name} ({job_id})" if name else f"job {job_id}"

    def _describe(self, job_id: str) -> str:
        known = self._known.get(job_id) or _Predecessor()
        label = self._label(job_id)
        return f"{label}, which {known.finding.text}" if known.finding else label

    def _reason(self, progress: _Progress) -> str:
        predecessors = progress.unfinished or progress.ended
        first = progress.obstacle or predecessors[0]
        if len(predecessors) == 1:
            return f"waits for {self._describe(first)}"
        others = [other for other in predecessors if other != first][:_OTHERS_NAMED_MAX]
        return (
            f"waits for {len(predecessors)} jobs, such as {self._describe(first)}; "
            f"also for {', '.join(map(self._label, others))}"
        )

    def _record_for(self, job: Job, progress: _Progress) -> AnyRecord | None:
        """Return the record that fails a queued job or stores new outcomes; None if neither."""
        # During a migration, the destination already has the spec, and will check by itself.
        if self.work.deps.cluster.is_migrating(job.id):
            return None
        now = self.work.unix_now()
        if obstacle := progress.obstacle:
            if job.resumes_count and abs(now - (job.requeued_unix_seconds or 0)) < _RESUME_SECONDS:
                return None
            return Ended(
                job=job.id,
                epoch=job.epoch,
                at_unix_seconds=now,
                result=Result.FAILED,
                reason=f"not started: it needs the success of {self._describe(obstacle)}",
            )
        return PredecessorsEnded(
            job=job.id, epoch=job.came_epoch, at_unix_seconds=now, predecessors=progress.ended
        )


def _is_migrating(records: _Records) -> bool:
    return any(record.phase == Phase.HANDED for record in records.values())
