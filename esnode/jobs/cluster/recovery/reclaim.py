"""Queries job ownership across the cluster and applies operator reclaims.

A *reclaim* is an operator's signed command that gives the job of a powered-off node to a *target*
node, at a higher *epoch*. The record of a job with the highest epoch names its owner.

Invariant: a job never runs twice. Two rules keep it:

- After a reboot, a node starts none of its earlier jobs until a peer confirms that they were not
  reclaimed.
- A target takes a reclaimed job only once every peer knows of the reclaim and none has the job.

Reclaims are distributed in the *operator log*, the replicated list of signed commands, which
`peers.operator_commands()` returns. A job in phase `HANDED` is being migrated away, one in `GONE`
has left, and the phases in `OWNED_PHASES` are those of a job that this node owns and that has not
ended.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import field
from pathlib import Path

import structlog
import trio

from cluster.base.durable import StorageError
from cluster.base.files import CredentialsError, replace_file
from cluster.base.ids import NodeId
from cluster.base.rows import printable
from cluster.base.structs import dataclass, replace
from cluster.identity.chains import NodeIdentity
from cluster.migration.cancellation import is_cancellation
from cluster.migration.commands import Reclaim
from cluster.migration.messages import REASON_CHARACTERS_MAX
from esnode.base.beat import next_snapshot
from esnode.federation.peers import PeerAccess, PeerNode, PeerRequestFailed
from esnode.jobs.cluster.recovery.backups import JobBackup, recovery_records
from esnode.jobs.cluster.recovery.outdated import OUTDATED_JOURNAL
from esnode.jobs.cluster.recovery.ownership_wire import (
    ASKED_JOBS_MAX,
    OWNERSHIP,
    OwnershipReply,
    OwnershipRequest,
    PeerJobRecord,
)
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.caller import update_count
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition, Job
from esnode.jobs.model.records import AnyRecord, ReclaimedByPeer, Result
from esnode.model.job_states import OPEN_PHASES, OWNED_PHASES, Phase
from esnode.model.uncoded_text import limit_reason

log = structlog.get_logger("esnode.jobs")

POLL_SECONDS = 1.0
RECORD_SECONDS = 120.0
"""How long to wait for a reported reclaim record; operator logs sync every 20 s."""
BOOT = "boot"
"""File in the jobs directory with the boot id at which ownership was last confirmed."""
_RETRY_SECONDS_MAX = 30.0


def has_superseded(record: PeerJobRecord, command: Reclaim) -> bool:
    """Return whether a peer has or had the job at the reclaim's epoch or later."""
    if record.phase in (*OWNED_PHASES, Phase.ENDED, Phase.HANDED):
        return record.epoch >= command.epoch
    return record.phase == Phase.GONE and record.epoch > command.epoch


def must_give_up(job: Job, command: Reclaim | None, local_node: NodeId | None) -> bool:
    """Return whether a reclaim has voided this node's ownership of a job.

    Such a job must not start. The node may have reported that it has no copy while it was still
    persisting the job's arrival, and the reclaim's target relies on that report.
    """
    return command is not None and command.epoch > job.epoch and command.to_node != local_node


def may_take(command: Reclaim, records: Iterable[PeerJobRecord | None]) -> bool:
    """Return whether a reclaim's target may take the job, given every peer's record of it.

    Concurrent reclaims can name different targets. Each target needs the other to report the same
    reclaim and no copy, which at most one of them can observe. None stands for no record.
    """
    return all(
        record is not None
        and record.reclaimed_epoch == command.epoch
        and record.reclaimed_to in ("", command.to_node.hex())
        and record.phase not in (*OPEN_PHASES, Phase.ENDED)
        and not record.is_busy
        and not has_superseded(record, command)
        for record in records
    )


@dataclass(slots=True, kw_only=True, eq=False)
class OwnershipMonitor:
    """Confirms job ownership after a reboot and applies reclaims.

    Each pass of `run` gives up the jobs that were reclaimed from this node, confirms ownership if
    that is still open, and takes the jobs that were reclaimed for this node. The local scheduler
    starts no job that `why_waiting` lists. `answer` serves this node's records to peers, and
    `records_of`, `ask` and `whereabouts` fetch theirs.
    """

    work: WorkloadManager
    peers: PeerAccess
    unix_clock: Callable[[], float]
    notify: Callable[[str, JobId, str], None]
    """Emits a job event, given its kind, the job and a message."""
    cleared: trio.Event = field(default_factory=trio.Event)
    """Set once ownership of the jobs found at startup is confirmed."""
    _jobs_at_startup: dict[JobId, None] | None = None
    """Jobs found at startup; None until the journal is loaded."""
    _reclaim_reported_at: dict[NodeId, float] = field(default_factory=dict)
    """When each peer first reported a reclaim. Monotonic: wall clocks often step after boot."""
    _killed: set[JobId] = field(default_factory=set)
    """The unreadable jobs whose processes were killed for a reclaim."""
    backup_of: Callable[[str], JobBackup | None] = lambda job: None
    """Returns this node's latest backup of a job."""
    roster: Callable[[], Sequence[PeerNode]] | None = None
    """Returns the peers that must agree to a reclaim; by default those that may run jobs."""
    is_state_outdated: Callable[[], bool] = lambda: False
    """Whether the power ledger has shown that the state directory is an old copy."""
    waiting: dict[str, str] = field(default_factory=dict)
    """Why this node has not yet taken each job that was reclaimed for it."""
    _busy: set[str] = field(default_factory=set)
    """The jobs whose takeover is being written to the journal."""
    _superseded: set[tuple[str, int]] = field(default_factory=set)
    """The jobs and epochs of reclaims that another node has overtaken."""
    _retry: tuple[object, float, float] = (None, 0.0, 0.0)
    """The reclaims of the last unsuccessful check, when they were first checked, and when last."""

    async def run(self) -> None:
        """Confirm ownership and apply reclaims until cancelled."""
        await self.work.started.wait()
        self._jobs_at_startup = {job.id: None for job in self.work.job_table}
        while True:
            await self._give_up_reclaimed()
            if not self.cleared.is_set() and await self._confirm_ownership():
                self.cleared.set()
                self.work.wake()
            await self._take_reclaimed()
            await next_snapshot(POLL_SECONDS)

    def why_waiting(self) -> dict[JobId, str]:
        """Return queued jobs that are reclaimed or await confirmation, with the reason."""
        reclaimed = {
            job.id: "an operator reassigned the job to another node"
            for job, _ in self._reclaimed_away()
            if job.phase is Phase.QUEUED
        }
        is_outdated = self.is_state_outdated()
        if self.cleared.is_set() and not is_outdated:
            return reclaimed
        unconfirmed = (
            "the job's node rebooted and is waiting for a peer to confirm that its jobs were not "
            "reclaimed; remove permanently offline nodes with `esnode cluster recover`"
        )
        return {
            job.id: OUTDATED_JOURNAL if is_outdated else unconfirmed
            for job in self.work.job_table.held(Phase.QUEUED)
            if self._jobs_at_startup is None or job.id in self._jobs_at_startup
        } | reclaimed

    def answer(self, peer: NodeIdentity, request: OwnershipRequest) -> OwnershipReply:
        """Serve this node's records of the requested jobs."""
        return OwnershipReply(self.own_records(request.jobs))

    def own_records(self, jobs: Sequence[str]) -> list[PeerJobRecord]:
        """Return this node's records of the jobs, also outside a cluster."""
        # The reasons of many jobs would overflow a response.
        records = (self._record_of(job, with_reason=len(jobs) == 1) for job in jobs)
        return [record for record in records if record is not None]

    def _record_of(self, name: str, *, with_reason: bool) -> PeerJobRecord | None:
        job = self.work.job_table.get(JobId(name))
        command = self.peers.operator_commands().reclaimed.get(name)
        if job is None and command is None:
            return None
        record = PeerJobRecord(
            job=name,
            epoch=0,
            phase="",
            reclaimed_epoch=0 if command is None else command.epoch,
            reclaimed_to="" if command is None else command.to_node.hex(),
            is_busy=command is not None and self._is_busy(name, job),
        )
        if job is None:
            return record
        is_stopped = job.result is Result.STOPPED and job.is_resumable
        return replace(
            record,
            epoch=job.epoch,
            phase=str(job.phase),
            to_node=job.to_node,
            result="" if job.result is None else str(job.result),
            reason=printable(job.public_reason[:REASON_CHARACTERS_MAX]) if with_reason else "",
            is_cancelled=job.is_cancelled,
            is_final=not job.is_cancelled and _is_stopped_for_good(job),
            is_at_limit=is_stopped and limit_reason(job.reason) is not None,
            update_count=update_count(job.spec.environment) if job.spec else 0,
        )

    def _is_busy(self, name: str, job: Job | None) -> bool:
        if name in self._busy or (job is not None and job.id in self.work.runners):
            return True
        return self._jobs_at_startup is None  # the journal is not loaded yet

    async def records_of(
        self, peers: Sequence[PeerNode], jobs: Sequence[str]
    ) -> dict[NodeId, dict[str, PeerJobRecord] | PeerRequestFailed]:
        """Return these peers' and this node's records of the jobs, or each peer's RPC error."""
        local_node = self.peers.own()
        own = [] if local_node is None else [local_node.node_id]
        found: dict[NodeId, dict[str, PeerJobRecord] | PeerRequestFailed] = {
            node: {} for node in (*own, *(peer.node_id for peer in peers))
        }
        for first in range(0, len(jobs), ASKED_JOBS_MAX):
            batch = jobs[first : first + ASKED_JOBS_MAX]
            results = await OWNERSHIP.ask_each(self.peers, peers, OwnershipRequest(batch))
            results |= dict.fromkeys(own, OwnershipReply(self.own_records(batch)))
            for node, reply in results.items():
                if isinstance(reply, PeerRequestFailed):
                    found[node] = reply
                elif isinstance(records := found[node], dict):
                    records |= {record.job: record for record in reply.records}
        return found

    async def ask(self, node: PeerNode, jobs: Sequence[JobId]) -> tuple[PeerJobRecord, ...]:
        """Fetch a peer's records of these jobs. Raises `PeerRequestFailed`."""
        records: list[PeerJobRecord] = []
        for first in range(0, len(jobs), ASKED_JOBS_MAX):
            request = OwnershipRequest(jobs[first : first + ASKED_JOBS_MAX])
            records += (await OWNERSHIP.ask(self.peers, node.node_id, request)).records
        return tuple(records)

    async def whereabouts(self, job: JobId) -> dict[NodeId, PeerJobRecord | str]:
        """Return each peer's record of a job, or its RPC error."""
        # A reclaim relies on silence, so ask every peer, even one declared failed, without haste.
        peers = [replace(peer, is_live=True) for peer in self.peers.others()]
        unknown = PeerJobRecord(job=job, epoch=0, phase="", reclaimed_epoch=0)
        results = await OWNERSHIP.ask_each(
            self.peers,
            peers,
            OwnershipRequest([job]),
            node_seconds=math.inf,
            all_seconds=math.inf,
            concurrency=len(peers),
        )
        return {
            node: str(result)
            if isinstance(result, PeerRequestFailed)
            else next(iter(result.records), unknown)
            for node, result in sorted(results.items())
        }

    async def _confirm_ownership(self) -> bool:
        """Return whether the ownership recorded in the journal can be trusted."""
        boot_id = self.work.read_boot_id()
        path = self.work.journal.folder / BOOT
        jobs = [job for job in self.work.job_table if job.phase in OPEN_PHASES or job.is_resumable]
        is_new_boot = await trio.to_thread.run_sync(_read_stored_boot_id, path) != boot_id
        if jobs and is_new_boot and not await self._is_confirmed_by_peer(jobs):
            return False
        try:
            await trio.to_thread.run_sync(replace_file, path, f"{boot_id}\n".encode())
        except CredentialsError as unusable:
            log.warning("boot_not_kept", detail=str(unusable))
        return True

    async def _is_confirmed_by_peer(self, jobs: Sequence[Job]) -> bool:
        """Return whether a peer confirmed ownership; always True in a single-node cluster.

        One answer suffices, unless a trusted peer reports that one of the jobs was reclaimed. Peers
        that do not answer are skipped.
        """
        if not self.peers.has_others():
            return True
        live_peers = [peer for peer in self.peers.others() if peer.is_live]
        has_answer = False
        for peer in live_peers:
            try:
                rows = await self.ask(peer, [job.id for job in jobs])
            except PeerRequestFailed:
                continue
            has_answer = True
            for row in rows:
                job = self.work.job_table.get(JobId(row.job))
                if (
                    job is not None
                    and row.reclaimed_epoch > job.epoch
                    and self._honors_reclaim_report(peer)
                ):
                    log.warning("job_reclaimed", job=row.job, by=peer.name)
                    return False  # wait for the signed record and apply it first
        return has_answer

    def _honors_reclaim_report(self, member: PeerNode) -> bool:
        """Honor an unsigned reclaim report for a limited time, so it cannot block forever."""
        now = trio.current_time()
        if now - self._reclaim_reported_at.setdefault(member.node_id, now) < RECORD_SECONDS:
            return True
        log.warning("reclaim_without_record", by=member.name)
        return False

    def _reclaimed_away(self) -> Iterator[tuple[Job, Reclaim]]:
        local_node = self.peers.own()  # None once this node is removed from the cluster
        local_id = None if local_node is None else local_node.node_id
        for command in self.peers.operator_commands().reclaimed.values():
            job = self.work.job_table.get(JobId(command.job))
            if job is not None and must_give_up(job, command, local_id):
                yield job, command

    async def _give_up_reclaimed(self) -> None:
        for job, command in self._reclaimed_away():
            if job.phase is not Phase.UNREADABLE:
                await self._give_up(job, command)
            elif job.id not in self._killed:  # the later release will record the reclaim
                await self.work.kill(job)
                self._killed.add(job.id)

    async def _take_reclaimed(self) -> None:
        """Take over the jobs that an operator has reclaimed to this node.

        The peers are asked for their records first. `waiting` receives the reason for each job that
        cannot be taken yet.
        """
        local_node = self.peers.own()
        operator_commands = self.peers.operator_commands()
        commands = [
            command
            for command in operator_commands.reclaimed.values()
            if local_node
            and command.to_node == local_node.node_id
            and self._takeover_records(command)
        ]
        if local_node is None or not commands:
            self.waiting = {}
            return
        if not self._start_check_if_due((commands, operator_commands.powered_off)):
            return
        peers = [peer for peer in (self.roster or self.peers.others)() if not peer.has_left]
        found = await self.records_of(peers, [command.job for command in commands])
        del found[local_node.node_id]
        waiting = {}
        for command in commands:
            # A reclaim itself declares that the job's previous node is off.
            powered_off = operator_commands.powered_off.get(command.job, frozenset()) | {
                command.from_node
            }
            if reason := await self._take(command, found, powered_off):
                waiting[command.job] = reason
        self.waiting = waiting

    def _start_check_if_due(self, reclaims: object) -> bool:
        """Return whether to check the reclaims now, and if so record the time of the check.

        Each check asks every peer, so unchanged reclaims are checked less and less often: the
        interval is a tenth of the time since the first check.
        """
        now = trio.current_time()
        previous, first_checked_at, last_checked_at = self._retry
        if reclaims != previous:
            first_checked_at = now
        elif now - last_checked_at < min(_RETRY_SECONDS_MAX, (now - first_checked_at) / 10):
            return False
        self._retry = reclaims, first_checked_at, now
        return True

    def _takeover_records(self, command: Reclaim) -> list[AnyRecord]:
        """Return the journal records that take a reclaimed job; none if it cannot be taken."""
        job = self.work.job_table.get(JobId(command.job))
        if (command.job, command.epoch) in self._superseded:
            return []
        backup = self.backup_of(command.job)
        reason = self._reason(command)
        return recovery_records(job, backup, command.epoch, reason, self.unix_clock())

    def _reason(self, command: Reclaim) -> str:
        evidence = f" ({command.evidence})" if command.evidence else ""
        return f"reclaimed from {self.peers.name_of(command.from_node)}, which is off{evidence}"

    async def _take(
        self,
        command: Reclaim,
        records_by_node: Mapping[NodeId, Mapping[str, PeerJobRecord] | PeerRequestFailed],
        powered_off: frozenset[NodeId],
    ) -> str:
        """Take a reclaimed job if the peers' records allow it; return why it must wait.

        The result is empty if there is nothing to wait for: the job was taken, or the reclaim is
        obsolete.
        """
        job_id = JobId(command.job)
        blocking = []
        for node, records in records_by_node.items():
            if isinstance(records, PeerRequestFailed):
                if node not in powered_off:  # a silent node may be running the job
                    blocking.append(node)
                continue
            record = records.get(job_id)
            if record is not None and has_superseded(record, command):
                self._superseded.add((job_id, command.epoch))
                if (job := self.work.job_table.get(job_id)) and job.phase is Phase.HANDED:
                    await self._give_up(job, replace(command, to_node=node))
                return ""
            if not may_take(command, [record]):
                blocking.append(node)
        if blocking:
            names = ", ".join(map(self.peers.name_of, blocking))
            return f"waiting for {names} to confirm the reclaim"
        if self.peers.operator_commands().reclaimed.get(job_id) != command:
            return ""  # a concurrent reclaim arrived during the requests
        self._busy.add(job_id)
        try:
            is_taken = await self._persist(*self._takeover_records(command))
        finally:
            self._busy.discard(job_id)
        if not is_taken:
            return "cannot write the job journal"
        self.notify("reclaimed", job_id, self._reason(command))
        self.work.wake()
        return ""

    async def _give_up(self, job: Job, command: Reclaim) -> None:
        """Persist that another node reclaimed the job, then kill its local processes."""
        name = self.peers.name_of(command.to_node)
        action = (
            "cancelled the job" if is_cancellation(command) else f"reassigned the job to {name}"
        )
        record = ReclaimedByPeer(
            job=job.id,
            epoch=command.epoch,
            at_unix_seconds=self.unix_clock(),
            to_node=command.to_node.hex(),
            to_name=name,
            reason=f"an operator {action} while its node was off",
        )
        if await self._persist(record):
            await self.work.kill(job)
            self.notify("overtaken", job.id, record.reason)
            self.work.wake()

    async def _persist(self, *records: AnyRecord) -> bool:
        try:
            await self.work.journal.add(*records)
        except StorageError as failed:
            log.warning("reclaim_not_kept", job=records[0].job, detail=str(failed))
            return False
        except InvalidJobTransition:
            return False
        return True


def _is_stopped_for_good(job: Job) -> bool:
    return job.phase is Phase.ENDED and job.result is not Result.SUCCEEDED and not job.is_resumable


def _read_stored_boot_id(path: Path) -> str:
    try:
        return path.read_text().strip()
    except OSError, ValueError:
        return ""
