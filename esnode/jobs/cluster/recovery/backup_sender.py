"""Keeps a backup of each of this node's jobs on a peer that would accept the job.

A job does not start until a peer has persisted its spec, or the first search for a peer has failed.
The spec goes only to a peer that accepts its user. If no peer does, one stores the job's name.
A peer in another rack is preferred, because a rack's nodes can lose power together. If only
the job's own rack accepts the spec, another rack stores the name too.

When a job ends, its closing record is repeated until every holder has confirmed it. A recovery asks
every member, so the record also goes to one peer that is up, in case the holders are not.
If the job's user can resume it, that record is a *stopped backup*: the holders keep the spec, and
the backup is maintained like any other until the job is resumed or expires.

A job's *epoch* increases whenever the job changes its node, so a backup is valid for one epoch. A
*closing record* is a backup without a spec that says that the job has ended or left. A peer that
stores the spec is a *holder*. A *witness* stores only the job's name, or only its closing record.
"""

import hashlib
import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import field

import msgspec
import trio

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from esnode.base.beat import until_snapshot
from esnode.base.user_checks import check_user_files, files_deadline
from esnode.federation.peers import PeerAccess, PeerNode, PeerRequestFailed
from esnode.jobs.cluster.recovery import backup_store
from esnode.jobs.cluster.recovery.backups import (
    BACKUP,
    CLOSINGS,
    CLOSINGS_MAX,
    STOPPED_ACCEPTED,
    JobBackup,
    backup_of,
    public_refusal,
    stop_time,
    stopped_state,
    why_only_on,
)
from esnode.jobs.cluster.recovery.outdated import ALREADY_ENDED, OUTDATED_JOURNAL
from esnode.jobs.manager import LONG_QUEUE_COUNT, WorkloadManager
from esnode.jobs.migration.job_wire import JobTooLarge, encode_job, explain_refusal
from esnode.jobs.model.caller import update_count
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.predecessors import predecessors_of
from esnode.jobs.model.records import TERMINAL_PURPOSES
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.process.runnable import named_paths
from esnode.model.job_states import OPEN_PHASES, OWNED_PHASES, Phase
from esnode.model.uncoded_text import BACKUP_PENDING

_POLL_SECONDS = 5.0
_PEER_SECONDS = 4.0
_SEARCH_SECONDS = 10.0
_WAIT_SECONDS = 3.0
"""How long a submission waits for the backup; shorter than the client's timeout."""
_STOP_WAIT_SECONDS = 2.0
"""How long a stop waits for a peer to store it; shorter than the client's timeout."""
_AVOID_SECONDS = 30.0
"""How long a peer that failed to store a closing record is avoided as a witness."""
_RESCAN_SECONDS = 1.0
"""The shortest interval at which the unchanged jobs of a long queue are examined."""
_RUNNING_SECONDS = 60.0
"""Refresh interval of a running job's backup, which carries its energy."""
_QUEUED_SECONDS = 600.0
_SECONDS_PER_QUEUED_JOB = 3.0
"""A long queue is refreshed less often. A holder that fails is still replaced at once."""
_STOPPED_SECONDS = 3600.0
_PEERS_PER_SEARCH = 8
_BATCH = 16
_CLOSING_MAX = 2000
_RECENT_SECONDS = 60.0
"""After a restart, jobs that ended this recently are closed again. Holders poll for older ones."""
_UNSUPPORTED = "its agent needs an upgrade"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Sent:
    """The result of the latest search for a holder."""

    backup: JobBackup
    """Without the spec."""
    time_limit_seconds: float | None = None
    """Of the spec that was sent, as is `predecessor_count`."""
    predecessor_count: int | None = None
    holder: NodeId | None = None
    reason: str = ""
    """Why no peer holds the spec; empty if one does."""
    is_stored: bool = False
    """A holder or a witness has confirmed the backup."""
    informed: frozenset[NodeId] = frozenset()
    """The peers that must be told when the job ends."""
    present: frozenset[NodeId] = frozenset()
    """The peers that were live during the search."""
    failures: int = 0
    """Consecutive searches that found no holder."""
    searches: int = 0
    due_at: float = 0.0
    """When the backup is to be refreshed, or the search repeated."""
    announced: JobBackup | None = None
    """The stopped backup that was queued as a closing record since that search."""


@dataclass(slots=True, kw_only=True)
class _Closing:
    """A closing record that is not confirmed yet."""

    record: JobBackup
    holders: set[NodeId]
    """The peers that have not confirmed the record yet."""
    needs_witness: bool
    """Whether some live peer has yet to store the record, as a witness."""
    is_stored: bool = False
    """Whether any peer has the record, so that a recovery would find it."""
    attempts: int = 0
    due_at: float = 0.0


@dataclass(slots=True, kw_only=True, eq=False)
class BackupSender:
    """Sends, refreshes and closes the backups of this node's jobs.

    A *holder* is a peer that stores a job's spec. A *witness* is a peer that stores only the job's
    name, or only the record of its end. Each pass of `run` (`_send_batch`) closes the backups of
    jobs that are over, and backs up the jobs that are due. The local scheduler starts no job that
    `why_waiting` lists.
    """

    work: WorkloadManager
    peers: PeerAccess
    _sent: dict[JobId, _Sent] = field(default_factory=dict)
    _closing: dict[JobId, _Closing] = field(default_factory=dict)
    _woken: trio.Event = field(default_factory=trio.Event)
    _finished: trio.Event = field(default_factory=trio.Event)
    _wanted: tuple[object, Mapping[JobId, Job]] = (None, {})
    """The job table's revision, and the jobs to back up at that revision."""
    _settled: dict[JobId, Job] = field(default_factory=dict)
    """The jobs that were not due while `_settled_peers` were present."""
    _settled_peers: frozenset[NodeId] = frozenset()
    _settled_until: float = 0.0
    _avoided_until: dict[NodeId, float] = field(default_factory=dict)
    _unbatched_until: dict[NodeId, float] = field(default_factory=dict)
    """The peers that have failed to store many closing records at once."""
    _has_stop_timed_out: bool = False
    """Until a peer answers again, stops do not wait: each of a thousand would time out in turn."""

    async def run(self) -> None:
        """Maintain the backups until cancelled."""
        await self.work.started.wait()
        self._remember_earlier_jobs()
        while True:
            self._woken = trio.Event()
            if not await self._send_batch():
                with until_snapshot(_POLL_SECONDS):
                    await self._woken.wait()

    def wake(self) -> None:
        """Handle a change to a job."""
        self._woken.set()

    def why_waiting(self) -> dict[JobId, str]:
        """Return the queued jobs that must not start yet, with the reason."""
        if not self.peers.has_others():
            return {}
        waiting = {}
        for job in self.work.job_table.held(Phase.QUEUED):
            sent = self._current(job)
            # After a boot, the first search can precede the first contact with a peer.
            is_unsent = sent is None or (not sent.present and self._ranked_peers())
            if is_unsent and not _has_just_arrived(job):
                waiting[job.id] = "saving a copy of the job on another node"
            elif sent is not None and sent.reason == OUTDATED_JOURNAL:
                waiting[job.id] = sent.reason
        return waiting

    def status(self, job: Job) -> tuple[str, str]:
        """Return the name of the peer that holds a job's spec, or else why no peer does."""
        if not _needs_backup(job):
            return "", ""
        if not self.peers.has_others():
            return "", "the node has no peers"
        if job.phase is Phase.ENDED and job.id not in self._jobs_to_back_up():
            return "", f"the node has {backup_store.STOPPED_PER_NODE_MAX:,} newer failed jobs"
        if (sent := self._current(job)) is None:
            return "", BACKUP_PENDING
        return ("", sent.reason) if sent.holder is None else (self.peers.name_of(sent.holder), "")

    async def wait(self, job: Job) -> bool:
        """Wait briefly for a search for a holder. False if a recovery could use an earlier spec."""
        with trio.move_on_after(_WAIT_SECONDS):
            while self.peers.has_others():
                job = self.work.job_table.get(job.id) or job
                if not _needs_backup(job):
                    break
                if (sent := self._current(job)) is not None:
                    return sent.is_stored or self._stays_here(job)
                await self._finished.wait()
            return True
        return self._stays_here(job)

    def _stays_here(self, job: Job) -> bool:
        return job.spec is not None and bool(why_only_on(job.spec, *self._own_id_and_name()))

    async def confirm_stop(self, job: Job) -> bool:
        """Wait briefly until a recovery would not start the job; return whether that is so."""
        self.wake()
        with trio.move_on_after(0 if self._has_stop_timed_out else _STOP_WAIT_SECONDS):
            while self._is_end_unreported(self.work.job_table.get(job.id) or job):
                await self._finished.wait()
            return True
        self._has_stop_timed_out = True
        return False

    def _is_end_unreported(self, job: Job) -> bool:
        if not (_has_ended(job) and self.peers.has_others()):
            return False
        if (sent := self._sent.get(job.id)) is not None:
            is_announced = stopped_state(job) and _describes(sent.announced or sent.backup, job)
            if not is_announced:  # `_due_closings` has not seen the end yet
                return True
        closing = self._closing.get(job.id)
        return closing is not None and not closing.is_stored

    def _current(self, job: Job) -> _Sent | None:
        """Return the last search's result, unless it is for another epoch, run or state."""
        sent = self._sent.get(job.id)
        return sent if sent is not None and _describes(sent.backup, job) else None

    def _remember_earlier_jobs(self) -> None:
        """Prepare to close the backups from before a restart, whose holders are not known."""
        since = self.work.unix_now() - _RECENT_SECONDS
        if not self.peers.has_others():
            return
        for job in self.work.job_table.held(*OWNED_PHASES, Phase.UNREADABLE, Phase.ENDED):
            if job.phase is not Phase.ENDED or (job.ended_unix_seconds or 0.0) > since:
                record = JobBackup(
                    job=job.id, node="", epoch=job.epoch, resumes=job.resumes_count, is_closed=True
                )
                self._sent[job.id] = _Sent(backup=record)

    def _due_closings(self, present: frozenset[NodeId]) -> list[_Closing]:
        """Start closing the jobs that are over, and return the records to send now."""
        queued = {job.id for job in self.work.job_table.held(Phase.QUEUED)}
        wanted = self._jobs_to_back_up() if self._sent else {}
        for job_id in [job_id for job_id in self._sent if job_id not in queued]:
            sent = self._sent[job_id]
            job = self.work.job_table.get(job_id)
            has_ended = job is not None and _has_ended(job)
            if job is not None and job_id in wanted and stopped_state(job):
                if _describes(sent.announced or sent.backup, job):
                    continue
                # Every earlier holder must learn of the stop, or a recovery could start the job.
                record = self._backup_of(job, b"")
                self._sent[job_id] = replace(sent, announced=record, failures=0)
            elif job is None or has_ended or job.phase not in OPEN_PHASES:
                record = (sent.announced or sent.backup).closed(is_final=True)
                del self._sent[job_id]
            else:
                continue
            self._closing[job_id] = _Closing(
                record=record, holders=set(sent.informed), needs_witness=has_ended
            )

        # A node that has left needs no notice. Keep only the newest unfinished closings.
        members = {peer.node_id for peer in self.peers.others() if not peer.has_left}
        for closing in self._closing.values():
            closing.holders &= members
        pending = [
            (job, closing)
            for job, closing in self._closing.items()
            if closing.holders or closing.needs_witness
        ]
        self._closing = dict(pending[-_CLOSING_MAX:])

        # A closing is due only if a node that needs it is present. Any node can be the witness.
        due = [
            closing
            for closing in self._closing.values()
            if closing.due_at <= trio.current_time()
            and (present if closing.needs_witness else closing.holders & present)
        ]
        # A stop may be waiting for a record that no peer has yet.
        return sorted(due, key=lambda closing: closing.is_stored)[:_BATCH]

    async def _close_together(self, node: NodeId) -> None:
        """Tell a holder of a cancelled sweep in few requests, because the cancellation waits.

        `_close` still serves the witnesses, and every job of a request that fails.
        """
        closings = [
            closing
            for closing in self._closing.values()
            if node in closing.holders and closing.record.is_final and not closing.is_stored
        ]
        now = trio.current_time()
        if len(closings) <= _BATCH or self._unbatched_until.get(node, now) > now:
            return
        for first in range(0, len(closings), CLOSINGS_MAX):
            batch = closings[first : first + CLOSINGS_MAX]
            records = [closing.record for closing in batch]
            refusal = "no answer"
            with trio.move_on_after(_PEER_SECONDS), suppress(PeerRequestFailed):
                refusal = await CLOSINGS.ask(self.peers, node, records)
            if refusal:
                self._unbatched_until[node] = trio.current_time() + _AVOID_SECONDS
                return
            for closing in batch:
                closing.is_stored = True
                closing.holders.discard(node)
            self._has_stop_timed_out = False
            self._wake_waiters()

    async def _close(self, closing: _Closing, peers: Sequence[PeerNode]) -> None:
        """Tell a job's holders that it is over, and one more peer as a witness if that is needed.

        Each attempt picks the next peer as the witness. `_request` returns "" on success.
        """
        own = self.peers.own()
        # A faulty peer can count as live, and every stop would wait for its second attempt.
        now = trio.current_time()
        working = [peer for peer in peers if self._avoided_until.get(peer.node_id, now) <= now]
        witnesses = working or peers
        witness = witnesses[closing.attempts % len(witnesses)].node_id
        closing.attempts += 1
        closing.due_at = now + _POLL_SECONDS / 2
        if own is None:
            return
        record = msgspec.structs.replace(closing.record, node=own.node_id.hex())

        async def send(node: NodeId) -> None:
            refusal = await self._request(node, record)
            if refusal == ALREADY_ENDED:  # the peer has a later record
                refusal = ""
            if refusal:
                self._avoided_until[node] = trio.current_time() + _AVOID_SECONDS
            else:
                self._avoided_until.pop(node, None)
            # An older holder stores a stopped backup as a plain closing record.
            if not refusal or (refusal == _UNSUPPORTED and node in closing.holders):
                closing.is_stored = True
                self._has_stop_timed_out = False
                self._wake_waiters()
            if refusal in ("", _UNSUPPORTED):
                closing.holders.discard(node)
            has_tried_every_peer = len(peers) <= closing.attempts
            is_settled = not refusal or (refusal == _UNSUPPORTED and has_tried_every_peer)
            if node == witness and is_settled:
                closing.needs_witness = False

        async with trio.open_nursery() as nursery:
            for node in (peer.node_id for peer in peers):
                if node in closing.holders or (closing.needs_witness and node == witness):
                    nursery.start_soon(send, node)

    def _jobs_to_back_up(self) -> Mapping[JobId, Job]:
        """Of the failed jobs that will expire anyway, choose only as many as a peer holds."""
        table = self.work.job_table
        if self._wanted[0] != (revision := (table, table.revision)):
            jobs = {job.id: job for job in table if _needs_backup(job)}
            expiring = [job for job in jobs.values() if not (job.is_held or job.awaits_resume)]
            expiring.sort(key=lambda job: job.ended_unix_seconds or 0.0, reverse=True)
            for job in expiring[backup_store.STOPPED_PER_NODE_MAX :]:
                del jobs[job.id]
            self._wanted = revision, jobs
        return self._wanted[1]

    async def _send_batch(self) -> bool:
        """Send the most urgent backups; return whether there were any."""
        jobs = list(self._jobs_to_back_up().values()) if self.peers.has_others() else []
        if not (self._sent or self._closing or jobs):
            self._settled = {}
            self._wake_waiters()
            return False
        peers = self._ranked_peers()
        present = frozenset(peer.node_id for peer in peers)
        remote = frozenset(peer.node_id for peer in peers if self._is_remote(peer))
        due = self._due_jobs(jobs, present, remote)
        # Stopped jobs come last. Otherwise, jobs without a backup come first, and among them those
        # with the highest priority.
        due.sort(
            key=lambda job: (
                _has_ended(job),
                self._current(job) is not None,
                job.spec and -job.spec.priority,
                job.id,
            )
        )
        closings = self._due_closings(present)
        if len(closings) == _BATCH:
            async with trio.open_nursery() as nursery:
                for peer in peers:
                    nursery.start_soon(self._close_together, peer.node_id)
        results: dict[JobId, _Sent] = {}

        async def back_up(job: Job) -> None:
            results[job.id] = await self._back_up(job, peers)

        async with trio.open_nursery() as nursery:
            for closing in closings:
                nursery.start_soon(self._close, closing, peers)
            for job in due[:_BATCH]:
                nursery.start_soon(back_up, job)
        # Released together, so that response times do not reorder the queue.
        is_any_new = not all(sent and sent.present for sent in map(self._current, due[:_BATCH]))
        self._sent |= results
        if is_any_new and any(sent.backup.stopped_state for sent in results.values()):
            self._recheck_displaced({node for sent in results.values() for node in sent.informed})
        self._wake_waiters()
        if is_any_new:
            self.work.wake()
        return bool(due or closings)

    def _recheck_displaced(self, nodes: set[NodeId]) -> None:
        """A full peer drops its oldest stopped backups, so their jobs need another holder."""
        stopped = [sent for sent in self._sent.values() if sent.backup.stopped_state]
        stopped.sort(key=lambda sent: stop_time(sent.backup), reverse=True)
        limit = backup_store.STOPPED_PER_NODE_MAX
        for node in nodes:
            held = [sent for sent in stopped if node in sent.informed]
            for sent in held if len(held) > limit else ():
                if sent.holder == node and stop_time(sent.backup) <= stop_time(held[limit].backup):
                    self._sent[JobId(sent.backup.job)] = replace(sent, due_at=0.0)

    def _wake_waiters(self) -> None:
        finished = self._finished
        self._finished = trio.Event()
        finished.set()

    def _due_jobs(
        self, jobs: Sequence[Job], present: frozenset[NodeId], remote: frozenset[NodeId]
    ) -> list[Job]:
        """Return the jobs to back up now. Each stop calls this, so a long queue must be cheap."""
        now = trio.current_time()
        is_short = len(jobs) < LONG_QUEUE_COUNT
        if is_short or now >= self._settled_until or present != self._settled_peers:
            self._settled = {}
            self._settled_peers = present
            self._settled_until = now + _RESCAN_SECONDS
        due = []
        for job in jobs:
            if self._settled.get(job.id) is job:  # a change replaces the object
                continue
            if self._is_due(job, present, remote):
                due.append(job)
            else:
                self._settled[job.id] = job
        return due

    def _is_due(self, job: Job, present: frozenset[NodeId], remote: frozenset[NodeId]) -> bool:
        sent = self._current(job)
        if sent is not None and sent.reason == OUTDATED_JOURNAL:
            return False  # another peer would accept the backup, and let the job start
        if sent is None or sent.backup.attempts != job.history.attempts:
            return True
        if job.spec is not None and sent.backup.priority not in (None, job.spec.priority):
            return True
        if job.spec is not None and sent.time_limit_seconds not in (
            None,
            job.spec.time_limit_seconds,
        ):
            return True
        if sent.predecessor_count not in (None, len(predecessors_of(job.spec))):
            return True  # a recovered job must not wait for a job that has since expired
        has_new_peers = bool(present - sent.present)
        is_changed = sent.holder not in present if sent.holder else has_new_peers
        may_leave_rack = sent.holder not in remote and bool(remote - sent.present)
        return is_changed or may_leave_rack or trio.current_time() >= sent.due_at

    def _is_remote(self, peer: PeerNode) -> bool:
        own = self.peers.own()
        return own is not None and peer.rack != own.rack

    def _ranked_peers(self) -> list[PeerNode]:
        """Rank other racks first. The order is stable, so a node's backups share few holders."""
        own = self.peers.own()
        if own is None:
            return []
        return sorted(
            (peer for peer in self.peers.others() if peer.is_live),
            key=lambda peer: (
                not peer.is_healthy,
                peer.rack == own.rack,
                hashlib.sha256(own.node_id + peer.node_id).digest(),
            ),
        )

    def _by_preference(self, peers: Sequence[PeerNode]) -> list[list[PeerNode]]:
        """Return other racks' peers, this rack's, drained ones and unsupported ones.

        A drained peer may soon be off. A peer with an unsupported agent comes last, but is not left
        out, because a job without any backup would be lost with its node.
        """
        drained = self.peers.operator_commands().drained
        supported = [peer for peer in peers if not peer.why_unsupported]
        in_service = [peer for peer in supported if peer.node_id not in drained]
        return [
            [peer for peer in in_service if self._is_remote(peer)],
            [peer for peer in in_service if not self._is_remote(peer)],
            [peer for peer in supported if peer.node_id in drained],
            [peer for peer in peers if peer.why_unsupported],
        ]

    def _own_id_and_name(self) -> tuple[str, str]:
        own = self.peers.own()
        return ("", "") if own is None else (own.node_id.hex(), own.name)

    def _backup_of(self, job: Job, encoded_job: bytes) -> JobBackup:
        node, name = self._own_id_and_name()
        return backup_of(job, node, name, encoded_job)

    async def _back_up(self, job: Job, peers: Sequence[PeerNode]) -> _Sent:
        """Search for a holder, and inform a witness if no other rack holds the spec."""
        previous = self._sent.get(job.id)
        encoded_job, reason = await self._encode(job)

        backup = self._backup_of(job, encoded_job)
        if job.is_live:
            backup = msgspec.structs.replace(backup, running_unix_seconds=int(self.work.unix_now()))
        informed = set(previous.informed if previous else ())
        if job.from_node:
            informed.add(NodeId.parse(job.from_node))
        failures = previous.failures if previous else 0
        holder = None
        searches = previous.searches if previous else 0

        if encoded_job:
            assert job.spec is not None
            groups = [
                _candidates(job, group, informed, searches) for group in self._by_preference(peers)
            ]
            holder, reason = await self._find_holder(
                job.spec, backup, groups, previous.holder if previous else None
            )
            if peers and not any(groups):
                reason = "the job's placement.nodes or placement.racks allows no reachable peer"
        if previous is not None and previous.backup.update_count != backup.update_count:
            # An earlier holder drops the superseded spec, or a recovery could start that.
            for node in (informed & {peer.node_id for peer in peers}) - {holder}:
                await self._request(node, backup.public())
        is_stored = holder is not None
        if holder is not None:
            informed.add(holder)

        # The witness gets the record without the spec, and the reason why the job is unprotected.
        remote = [peer.node_id for peer in peers if self._is_remote(peer)]
        if (peers and holder is None) or (remote and holder not in remote):
            witnesses = remote or [peer.node_id for peer in peers]
            witness = next((node for node in witnesses if node in informed), witnesses[0])
            unprotected_reason = (
                f"it has no backup; the last attempt ended with: {reason}"
                if encoded_job
                else reason
            )
            if holder:
                unprotected_reason = f"its only backup was on {self.peers.name_of(holder)}"
            refusal = await self._request(witness, backup.public(unprotected_reason))
            is_stored |= not refusal
            if refusal == ALREADY_ENDED:
                reason = OUTDATED_JOURNAL
            informed.add(witness)

        # After a failure, retry with exponential backoff.
        queued_count = len(self.work.job_table.held(Phase.QUEUED))
        queued_seconds = max(_QUEUED_SECONDS, _SECONDS_PER_QUEUED_JOB * queued_count)
        interval = _RUNNING_SECONDS if job.is_live else queued_seconds
        if backup.stopped_state:
            interval = _STOPPED_SECONDS
        if holder is None and encoded_job:
            interval = min(_QUEUED_SECONDS, _POLL_SECONDS * 2.0 ** min(failures, 10))
        return _Sent(
            backup=backup.public(),
            time_limit_seconds=job.spec.time_limit_seconds if job.spec else None,
            predecessor_count=len(predecessors_of(job.spec)),
            holder=holder,
            reason=reason,
            is_stored=is_stored,
            informed=frozenset(informed),
            present=frozenset(peer.node_id for peer in peers),
            failures=0 if holder else failures + 1,
            searches=searches + 1,
            due_at=trio.current_time() + interval if peers else math.inf,
        )

    async def _encode(self, job: Job) -> tuple[bytes, str]:
        """Return the encoded job with its usage so far, or else why it cannot be backed up."""
        assert job.spec is not None
        if reason := why_only_on(job.spec, *self._own_id_and_name()):
            return b"", reason
        paths = None
        with files_deadline(_PEER_SECONDS):
            paths = await check_user_files(named_paths, job.spec)
        if paths is None:
            return b"", "checking the paths in the job's command timed out"

        # The stored totals lack the running attempt, so add its usage.
        usage = self.work.meter.use_of(job)
        if job.is_live and usage.energy_joules is not None:
            job = replace(job, energy_joules=(job.energy_joules or 0.0) + usage.energy_joules)
        if job.is_live and usage.tokens is not None:
            job = replace(job, tokens=(job.tokens or 0.0) + usage.tokens)
        try:
            return encode_job(job, self.work.unix_now(), paths), ""
        except JobTooLarge as error:
            return b"", str(error)

    async def _find_holder(
        self,
        spec: JobSpec,
        backup: JobBackup,
        groups: Sequence[Sequence[PeerNode]],
        holder: NodeId | None,
    ) -> tuple[NodeId | None, str]:
        """Try each group of candidates in turn, with a timeout of its own."""
        refusals = []
        for candidates in groups:
            with trio.move_on_after(_SEARCH_SECONDS):
                for peer in sorted(candidates, key=lambda peer: peer.node_id != holder):
                    node = peer.node_id
                    refusal = ""
                    if node != holder:
                        refusal = await self._request(node, backup, is_probe=True)
                    refusal = refusal or await self._request(node, backup)
                    if not refusal:
                        return node, ""
                    if refusal == ALREADY_ENDED:
                        return None, OUTDATED_JOURNAL
                    refusals.append(f"{peer.name}: {explain_refusal(refusal, spec)}")
        if not any(groups):
            return None, "no peer that could run the job is reachable"
        return None, f"no peer accepts the job ({refusals[0] if refusals else 'timed out'})"

    async def _request(self, node: NodeId, backup: JobBackup, *, is_probe: bool = False) -> str:
        """Return why a peer did not accept a backup; empty if it did."""
        refusal = "no answer"
        with trio.move_on_after(_PEER_SECONDS):
            try:
                refusal = await BACKUP.ask(self.peers, node, (backup, is_probe))
            except PeerRequestFailed as failed:
                refusal = _UNSUPPORTED if failed.is_refused else refusal
        if backup.stopped_state and not refusal:  # the peer saw only a closing record
            return _UNSUPPORTED
        return "" if refusal == STOPPED_ACCEPTED else public_refusal(refusal)


def _needs_backup(job: Job) -> bool:
    return (job.is_held and not _has_ended(job)) or bool(stopped_state(job))


def _describes(backup: JobBackup, job: Job) -> bool:
    """Return whether a backup is of the job's present epoch, run, spec and stopped state."""
    is_same_run = (backup.epoch, backup.resumes) == (job.epoch, job.resumes_count)
    is_same_spec = job.spec is None or backup.update_count == update_count(job.spec.environment)
    is_same_state = backup.is_unfinished and backup.stopped_state == stopped_state(job)
    return is_same_run and is_same_spec and is_same_state


def _has_ended(job: Job) -> bool:
    """Return whether the job has ended, or is being stopped for good."""
    is_final = job.stop is not None and job.stop.purpose in TERMINAL_PURPOSES
    return job.phase is Phase.ENDED or (job.phase is Phase.STOPPING and is_final)


def _has_just_arrived(job: Job) -> bool:
    """Return whether the job has yet to start after a migration; its source holds the spec."""
    return bool(job.from_node) and job.epoch == job.came_epoch and not job.attempt


def _candidates(
    job: Job, peers: Sequence[PeerNode], informed: set[NodeId], searches: int
) -> list[PeerNode]:
    """Return earlier holders, then a few other peers; each search moves on to the next."""
    spec = job.spec
    assert spec is not None
    allowed = [
        peer
        for peer in peers
        if (not spec.nodes or peer.name in spec.nodes or peer.node_id.hex() in spec.nodes)
        and (not spec.racks or peer.rack in spec.racks)
    ]
    others = [peer for peer in allowed if peer.node_id not in informed]
    first = searches * _PEERS_PER_SEARCH % max(1, len(others))
    known = [peer for peer in allowed if peer.node_id in informed]
    return known + (others[first:] + others[:first])[:_PEERS_PER_SEARCH]
