"""Stores the backups of other nodes' jobs, and closes each backup when its job is over.

The files are outside the job journal, which an older agent must still be able to read.

A *backup* is a copy of a job's spec, from which an operator can recover the job if its node dies.
The job's node is the backup's *owner*. To *close* a backup is to replace it with a short record
that the job has ended or moved on, which overrules older copies on other nodes. A job's *epoch*
increases with each change of owner, and a *reclaim* is an operator's command that reassigns the job
of a powered-off node. A *stopped backup* keeps the spec of a job that its user can resume.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import field
from pathlib import Path

import msgspec
import structlog
import trio

from cluster.base.errors import Malformed, PeerFault
from cluster.base.files import CredentialsError, atomic_write, replace_file, sync_folder
from cluster.base.structs import dataclass
from cluster.identity.chains import NodeIdentity
from esnode.base.beat import next_snapshot
from esnode.base.thread_pools import thread_pool
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.recovery.backups import (
    CLOSINGS_MAX,
    STOPPED_ACCEPTED,
    JobBackup,
    backup_of,
    decode_backup,
    encode_backup,
    merged,
    public_refusal,
    stop_time,
)
from esnode.jobs.cluster.recovery.outdated import ALREADY_ENDED
from esnode.jobs.cluster.recovery.ownership_wire import PeerJobRecord
from esnode.jobs.cluster.recovery.reclaim import OwnershipMonitor
from esnode.jobs.cluster.recovery.sent_jobs import archive_sent_jobs
from esnode.jobs.migration.admission import JobAdmission
from esnode.jobs.migration.job_wire import JobTooLarge, encode_job
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job, Owner
from esnode.model.job_states import OWNED_PHASES, Phase

log = structlog.get_logger("esnode.jobs")

_FOLDER = "backups"
_POLL_SECONDS = 30.0
_APPEARANCE_SECONDS = 2.0
"""How often to look for owners that have become reachable."""
_ORPHAN_SECONDS = 7 * 86_400.0
"""How long a backup outlives the removal of its node, or the node's record of the job."""
_OPEN_PER_NODE_MAX = 5000
STOPPED_PER_NODE_MAX = 1000
"""Counted apart, so that stopped jobs never take the place of queued or running ones."""
_CLOSED_MAX = 2000


@dataclass(slots=True, kw_only=True, eq=False)
class BackupStore:
    """The backups that this node holds. A node can write only the backups of its own jobs.

    `answer` persists what a peer sends, one file for each job and owner. An owner's closing record
    can be lost, so `run` also compares the open backups with the nodes' own records (`_reconcile`).
    A backup that no node knows is an *orphan*, and is closed after `_ORPHAN_SECONDS` unless an
    operator can still recover its job.
    """

    ownership: OwnershipMonitor
    admission: JobAdmission
    roster: Callable[[], Sequence[PeerNode]]
    """Returns the cluster's other members, including those that are down."""
    loaded: trio.Event = field(default_factory=trio.Event)
    """Set once the stored backups have been read from disk."""
    _backups: dict[str, dict[str, JobBackup]] = field(default_factory=dict)
    """By job and node; the job with the oldest change comes first."""
    _orphaned_at: dict[tuple[str, str], float] = field(default_factory=dict)
    """When each (job, owner) was first found to be an orphan."""
    _reconciled: set[str] = field(default_factory=set)
    """The nodes that have answered since they last became reachable."""
    _writing: trio.Lock = field(default_factory=trio.Lock)
    _nursery: trio.Nursery | None = None

    def __iter__(self) -> Iterator[JobBackup]:
        return (backup for by_node in self._backups.values() for backup in by_node.values())

    def latest(self, job: str) -> JobBackup | None:
        """Return the latest backup of a job."""
        backups = self._backups.get(job, {}).values()
        return max(backups, key=lambda backup: backup.version, default=None)

    async def run(self) -> None:
        """Load the backups, then compare them with their nodes' records until cancelled."""
        await self.ownership.work.started.wait()
        for backup in await trio.to_thread.run_sync(
            _load, self._folder, abandon_on_cancel=True, limiter=thread_pool(__name__)
        ):
            self._backups.setdefault(backup.job, {})[backup.node] = backup
        self.loaded.set()
        async with trio.open_nursery() as self._nursery:
            due_at = trio.current_time() + _POLL_SECONDS
            while True:
                with contextlib.suppress(CredentialsError, OSError):  # retried at the next poll
                    await self._reconcile_appeared()
                    if trio.current_time() >= due_at:
                        due_at = trio.current_time() + _POLL_SECONDS
                        orphans = await self._reconcile(list(self))
                        now = trio.current_time()
                        self._orphaned_at = {
                            key: self._orphaned_at.get(key, now) for key in orphans
                        }
                        await self._expire()
                        await archive_sent_jobs(self.ownership, self.latest)
                await next_snapshot(_APPEARANCE_SECONDS)

    async def answer(self, peer: NodeIdentity, request: tuple[JobBackup, bool]) -> str:
        """Persist a peer's backup; return why it is refused. Raises `PeerFault`.

        The response that accepts a backup is empty, or `STOPPED_ACCEPTED` for a stopped backup.
        """
        backup, is_probe = request
        sender = peer.node_id
        if backup.node != sender.hex():
            raise PeerFault("a node can back up only its own jobs")
        if not self.loaded.is_set():
            return "its agent is starting"

        stored = self._backups.get(backup.job, {}).get(backup.node)
        is_overruled = stored is not None and stored.version > backup.version
        if stored and is_overruled and (backup.stopped_state or _reopens(backup, stored)):
            return ALREADY_ENDED
        accepted = STOPPED_ACCEPTED if backup.stopped_state else ""
        # A probe only asks whether this node could run the owner's jobs. Nothing is stored.
        if is_probe:
            await self.admission.resolve_user(backup.uid)
            owner = Owner(uid=backup.uid, gid=0, user=backup.user)
            return self.admission.why_not_as(owner) or accepted
        # Hold a spec only if this node could run the job.
        if backup.work:
            await self.admission.check_files(backup.work)
            if refusal := self.admission.why_never(sender, backup.work):
                return public_refusal(refusal)

        if backup.stopped_state:
            is_new = stored is None or not stored.stopped_state
            if is_new and not await self._make_room(backup):
                if backup.work:
                    limit = STOPPED_PER_NODE_MAX
                    return f"it already holds {limit} stopped jobs of this node"
                # The job's end must be recorded even so, or a recovery would start the job.
                backup = backup.closed()
                accepted = ""
        elif (
            backup.job not in self._backups and self._open_count(backup.node) >= _OPEN_PER_NODE_MAX
        ):
            return f"it already holds {_OPEN_PER_NODE_MAX} backups of this node"
        if backup.is_closed and self._is_reclaimed(backup):
            return ""  # the old node gave the job up, and the new node may still need the spec
        try:
            await self._put(backup)
        except (CredentialsError, OSError) as error:
            log.warning("job_backup_not_stored", job=backup.job, detail=str(error))
            return "it cannot write the backup"
        return accepted

    async def answer_closings(self, peer: NodeIdentity, records: list[JobBackup]) -> str:
        """Persist the ends of many jobs; return why not, if so. Raises `PeerFault`."""
        sender = peer.node_id
        if len(records) > CLOSINGS_MAX or any(record.node != sender.hex() for record in records):
            raise PeerFault(f"a node can close only its own jobs, {CLOSINGS_MAX} at a time")
        async with self._writing:
            closed = []
            for record in records:
                if (stored := self._backups.get(record.job, {}).get(record.node)) is None:
                    return "it lacks one of the backups"
                if not self._is_reclaimed(record):  # as in `answer`
                    closed.append(merged(stored, record.closed(is_final=True)))
            files = {self._path(backup): encode_backup(backup) for backup in closed}
            try:
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(_write_all, self._folder, files)
            except CredentialsError, OSError:  # each job's own request logs the cause
                return "it cannot write the backups"
            for backup in closed:
                self._backups[backup.job] = self._backups.pop(backup.job) | {backup.node: backup}
        return ""

    def keep_migrated(self, job_id: JobId) -> None:
        """Back up a job that has just left this node, so that its destination need not wait."""
        job = self.ownership.work.job_table.get(job_id)
        backup = None if job is None else sent_backup(job)
        if backup is not None and self._nursery is not None:
            self._nursery.start_soon(self._put_or_log, backup)

    async def _put_or_log(self, backup: JobBackup) -> None:
        try:
            await self._put(backup)
        except (CredentialsError, OSError) as error:
            log.warning("job_backup_not_stored", job=backup.job, detail=str(error))

    @property
    def _folder(self) -> Path:
        return self.ownership.work.journal.folder / _FOLDER

    def _path(self, backup: JobBackup) -> Path:
        return self._folder / f"{backup.job}.{backup.node}"

    def _open_count(self, node: str) -> int:
        return sum(not backup.is_closed for backup in self if backup.node == node)

    async def _make_room(self, new: JobBackup) -> bool:
        """Return whether a stopped backup fits, if necessary in place of the oldest one.

        Stopped jobs never expire, so forgotten ones would otherwise keep out all later ones.
        """
        async with self._writing:
            held = [backup for backup in self if backup.node == new.node and backup.stopped_state]
            if len(held) < STOPPED_PER_NODE_MAX:
                return True
            held.sort(key=stop_time)
            # Concurrent requests can exceed the limit, so more than one may have to go.
            for oldest in held[: len(held) - STOPPED_PER_NODE_MAX + 1]:
                if stop_time(oldest) >= stop_time(new):
                    return False
                closed = oldest.closed()  # not final, so the backup can return when there is room
                try:
                    with trio.CancelScope(shield=True):
                        await trio.to_thread.run_sync(
                            _write, self._path(closed), encode_backup(closed)
                        )
                except CredentialsError, OSError:
                    return False
                self._backups[closed.job][closed.node] = closed
        return True

    def _is_reclaimed(self, backup: JobBackup) -> bool:
        command = self.ownership.peers.operator_commands().reclaimed.get(backup.job)
        return command is not None and command.epoch > backup.epoch

    async def _put(self, new: JobBackup) -> None:
        async with self._writing:
            stored = self._backups.get(new.job, {}).get(new.node)
            if (backup := merged(stored, new)) == stored:
                return
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(_write, self._path(backup), encode_backup(backup))
            self._backups[new.job] = self._backups.pop(new.job, {}) | {new.node: backup}

    async def _close(self, backup: JobBackup) -> None:
        """Close a backup on this node's own evidence. The owner may still send a stopped backup."""
        await self._put(backup.closed(is_final=bool(backup.stopped_state)))

    async def _drop_if_superseded(self, backup: JobBackup, record: PeerJobRecord) -> None:
        """Keep only the job's name if this node has missed an update of its spec."""
        if record.update_count > backup.update_count:
            named = backup.public("its only reachable backup was older than its last update")
            await self._put(msgspec.structs.replace(named, updates=record.update_count))

    async def _reconcile_appeared(self) -> None:
        """Ask the owners that were out of reach at once, because they may fail before a poll."""
        if backups := [backup for backup in self if backup.is_unfinished]:
            present = {peer.node_id.hex() for peer in self.ownership.peers.others() if peer.is_live}
            self._reconciled &= present
            appeared = present - self._reconciled
            if due := [
                backup
                for backup in backups
                if backup.node in appeared and not self._is_reclaimed(backup)
            ]:
                await self._reconcile(due)

    async def _reconcile(self, held: Sequence[JobBackup]) -> set[tuple[str, str]]:
        """Close the backups whose end this node missed, and drop superseded specs.

        Return the job and the node of each backup whose node is no longer a member, or no longer
        knows the job.
        """
        if not any(backup.is_unfinished for backup in held):
            return set()
        peers = {peer.node_id.hex(): peer for peer in self.roster()}
        present = [peer for peer in peers.values() if peer.is_live]
        # The backups whose owner cannot be asked are grouped under the empty key.
        by_node: dict[str, list[JobBackup]] = {}
        orphans: set[tuple[str, str]] = set()
        for backup in (backup for backup in held if backup.is_unfinished):
            peer = peers.get(backup.node)
            is_reclaimed = self._is_reclaimed(backup)
            if peer is not None and peer.is_live and not is_reclaimed:
                by_node.setdefault(backup.node, []).append(backup)
            elif is_reclaimed or not backup.stopped_state:
                by_node.setdefault("", []).append(backup)
            elif peer is None:  # a stopped job does not move, so no other node needs to be asked
                orphans.add((backup.job, backup.node))
        for node, backups in by_node.items():
            # The job of an absent node may have moved to any other.
            asked = [peers[node]] if node else present
            replies = await self.ownership.records_of(asked, [backup.job for backup in backups])
            answers = {
                peer.hex(): records
                for peer, records in replies.items()
                if not isinstance(records, PeerRequestFailed)
            }
            for backup in backups:
                records = {
                    node_id: rows[backup.job]
                    for node_id, rows in answers.items()
                    if backup.job in rows
                }
                if any(_closes(backup, node_id, record) for node_id, record in records.items()):
                    await self._close(backup)
                elif backup.node not in peers or backup.node in answers.keys() - records.keys():
                    orphans.add((backup.job, backup.node))
                elif backup.node in records:
                    await self._drop_if_superseded(backup, records[backup.node])
            # Note that this owner has answered.
            self._reconciled |= answers.keys() & {node}
        return orphans

    def _awaits_recovery(self, backup: JobBackup) -> bool:
        """Whether this is the spec of a removed node's job, and neither recovered nor cancelled."""
        is_member = any(peer.node_id.hex() == backup.node for peer in self.roster())
        return bool(backup.work) and not is_member and not self._is_reclaimed(backup)

    async def _expire(self) -> None:
        now = trio.current_time()
        jobs = self.ownership.work.job_table
        for (job, node), since in self._orphaned_at.items():
            backup = self._backups[job][node]
            if now - since > _ORPHAN_SECONDS and not self._awaits_recovery(backup):
                await self._close(backup)
        async with self._writing:
            # The journal's record of a migrated job says nothing about its end.
            closed = [
                backup
                for backup in self
                if not backup.is_unfinished and jobs.get(JobId(backup.job)) is None
            ]
            for backup in closed[:-_CLOSED_MAX]:
                await trio.Path(self._path(backup)).unlink(missing_ok=True)
                del self._backups[backup.job][backup.node]
                if not self._backups[backup.job]:
                    del self._backups[backup.job]


def sent_backup(job: Job) -> JobBackup | None:
    """Return the backup that a source can derive from its record of a migrated job."""
    if job.spec is None or job.phase not in (Phase.HANDED, Phase.GONE) or job.is_over_for_good:
        return None
    try:
        work = job.handed_work.encode() or encode_job(job, job.ended_unix_seconds or 0.0)
    except JobTooLarge:
        return None
    return backup_of(job, job.to_node, job.to_name, work)


def _reopens(backup: JobBackup, stored: JobBackup) -> bool:
    return stored.is_closed and not backup.is_closed


def _closes(backup: JobBackup, node: str, record: PeerJobRecord) -> bool:
    """Return whether a node's record shows that the job has ended or has a later owner."""
    if node != backup.node:
        return record.epoch > backup.epoch and record.phase in (*OWNED_PHASES, Phase.ENDED)
    if record.epoch < backup.epoch or record.reclaimed_epoch > backup.epoch:
        return False
    if backup.stopped_state and record.phase == Phase.ENDED:
        return record.is_closed
    return record.phase in (Phase.ENDED, Phase.GONE, Phase.DECLINED)


def _write(path: Path, data: bytes) -> None:
    if not path.parent.exists():
        path.parent.mkdir(mode=0o700)
        sync_folder(path.parent.parent)
    replace_file(path, data)


def _write_all(folder: Path, files: dict[Path, bytes]) -> None:
    for path, data in files.items():
        atomic_write(path, data)
    sync_folder(folder)


def _load(folder: Path) -> list[JobBackup]:
    backups = []
    for path in sorted(folder.glob("[0-9a-z]*")):
        try:
            backups.append(decode_backup(path.read_bytes())[0])
        except (OSError, Malformed) as error:
            log.warning("job_backup_unreadable", path=str(path), detail=str(error))
    return backups
