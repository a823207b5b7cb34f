"""A simulated node that also holds job backups and applies reclaims with the agent's own rules."""

import contextlib
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.migration.commands import Reclaim
from esnode.jobs.cluster.recovery.backup_store import sent_backup
from esnode.jobs.cluster.recovery.backups import JobBackup, backup_of, merged, recovery_records
from esnode.jobs.cluster.recovery.ownership_wire import PeerJobRecord
from esnode.jobs.cluster.recovery.reclaim import has_superseded, may_take, must_give_up
from esnode.jobs.cluster.recovery.recovery import HeldBackup, JobRecovery, plan_recovery
from esnode.jobs.migration.job_wire import encode_job
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition, Job
from esnode.jobs.model.records import AnyRecord, ReclaimedByPeer, Released
from esnode.model.job_states import Phase
from simulations.migration.node import MigrationNode


@dataclass(slots=True, kw_only=True, eq=False)
class RecoveryNode(MigrationNode):
    """A migration node that holds backups, answers recovery requests and obeys reclaims.

    A recovery begins with `recover` on one node, and its reclaim spreads through `learn`. The
    target then uses `ask` and `take`, and every other node `give_up`.

    The mappings are replaced, never modified, so copies of the node can share them.
    """

    backups: Mapping[tuple[str, str], JobBackup] = field(default_factory=dict)
    """Persisted backups by job and owner."""
    reclaims: Mapping[str, Reclaim] = field(default_factory=dict)
    """The reclaim of each job in this node's operator log."""
    confirmations: Mapping[tuple[str, NodeId], PeerJobRecord] = field(default_factory=dict)
    """Peers' records of the jobs that were reclaimed for this node. They may be stale."""
    recoveries_total: int = 0
    is_destroyed: bool = False

    def destroy(self) -> None:
        """Power the host off for good."""
        self.reboot()
        self.is_destroyed = True

    def crash(self) -> None:
        """Crash the agent, which forgets its peers' responses."""
        MigrationNode.crash(self)
        self.confirmations = {}

    def backup(self, job: Job) -> JobBackup:
        """Return the backup of a job that this node owns."""
        return backup_of(job, self.id.hex(), "", encode_job(job, self.now))

    def store(self, backup: JobBackup) -> None:
        """Persist a backup."""
        key = backup.job, backup.node
        self.backups = {**self.backups, key: merged(self.backups.get(key), backup)}

    def held_backups(self, job: JobId, off: Collection[str]) -> list[HeldBackup]:
        """Respond to `job-backups`."""
        found = [
            (backup, True)
            for backup in self.backups.values()
            if backup.job == job and backup.node in (*off, self.id.hex())
        ]
        own = self.job_table.get(job)
        stored = self._latest(job)
        is_unstored = own is not None and (stored is None or stored.epoch < own.epoch)
        if own is not None and own.to_node in off and is_unstored and (sent := sent_backup(own)):
            found.append((sent, own.phase is Phase.HANDED))
        return [
            HeldBackup(backup=backup.public(), has_spec=bool(backup.work), is_confirmed=is_sure)
            for backup, is_sure in found
        ]

    def record(self, job: JobId) -> PeerJobRecord:
        """Respond to `job-standing`."""
        own = self.job_table.get(job)
        command = self.reclaims.get(job)
        return PeerJobRecord(
            job=job,
            epoch=0 if own is None else own.epoch,
            phase="" if own is None else own.phase,
            to_node="" if own is None else own.to_node,
            reclaimed_epoch=0 if command is None else command.epoch,
            reclaimed_to="" if command is None else command.to_node.hex(),
        )

    def recover(self, plan: JobRecovery | None) -> None:
        """Sign the reclaim that a plan calls for, as `esnode cluster recover` does."""
        if plan is not None and plan.to_node is not None and not plan.is_signed:
            self.recoveries_total += 1
            backup = plan.backup
            self.learn(
                Reclaim(
                    job=backup.job,
                    epoch=plan.epoch,
                    from_node=NodeId.parse(backup.node),
                    to_node=plan.to_node,
                    evidence="",
                )
            )

    def learn(self, command: Reclaim) -> None:
        """Add a reclaim to the operator log. The target's ID stands in for the log order."""
        known = self.reclaims.get(command.job)
        if known is None or (command.epoch, command.to_node) > (known.epoch, known.to_node):
            self.reclaims = {**self.reclaims, command.job: command}
            self.confirmations = {}

    def decreed_epoch(self, job: str) -> int:
        """Return the epoch at which the job was reclaimed for another node, or 0."""
        command = self.reclaims.get(job)
        return 0 if command is None or command.to_node == self.id else command.epoch

    def may_start(self, job: Job) -> bool:
        """Return whether this node would start a job now."""
        is_void = must_give_up(job, self.reclaims.get(job.id), self.id)
        return MigrationNode.may_start(self, job) and not is_void

    def give_up(self, job: JobId) -> None:
        """Drop a job that was reclaimed for another node."""
        own = self.job_table.get(job)
        if own is not None and must_give_up(own, self.reclaims.get(job), self.id):
            self._give_up(self.reclaims[job], self.reclaims[job].to_node)

    def is_taking(self, job: JobId) -> bool:
        """Return whether the job was reclaimed for this node, which has yet to take it."""
        return bool(self._records(job))

    def ask(self, job: JobId, peer: RecoveryNode) -> None:
        """Fetch a peer's record of a job."""
        self.confirmations = {**self.confirmations, (job, peer.id): peer.record(job)}

    def take(self, job: JobId, peers: Sequence[NodeId]) -> bool:
        """Take a reclaimed job if the peers' responses allow it; return whether they did."""
        command = self.reclaims[job]
        responses = [self.confirmations.get((job, peer)) for peer in peers]
        for peer, record in zip(peers, responses, strict=True):
            if record is not None and has_superseded(record, command):
                if (own := self.job_table.get(job)) and own.phase is Phase.HANDED:
                    self._give_up(command, peer)
                return False
        if not self._is_confirmed(command, responses):
            return False
        for journal_record in self._records(job):
            self.obey(journal_record)
        return True

    def _is_confirmed(self, command: Reclaim, responses: Sequence[PeerJobRecord | None]) -> bool:
        return may_take(command, responses)

    def _records(self, job: JobId) -> list[AnyRecord]:
        command = self.reclaims.get(job)
        if command is None or command.to_node != self.id:
            return []
        own = self.job_table.get(job)
        return recovery_records(own, self._latest(job), command.epoch, "", self.now)

    def _latest(self, job: JobId) -> JobBackup | None:
        backups = [backup for backup in self.backups.values() if backup.job == job]
        return max(backups, key=lambda backup: backup.version, default=None)

    def _give_up(self, command: Reclaim, to: NodeId) -> None:
        record = ReclaimedByPeer(
            job=JobId(command.job), epoch=command.epoch, at_unix_seconds=self.now, to_node=to.hex()
        )
        with contextlib.suppress(InvalidJobTransition):  # the node has no copy
            self.obey(record)

    def _put(self, record: AnyRecord) -> None:
        job = self.job_table.apply(record)
        if isinstance(record, Released) and job is not None and (backup := sent_backup(job)):
            self.store(backup)


def recovery_plan(
    job: JobId, nodes: Sequence[RecoveryNode], on: RecoveryNode, refusing: Collection[NodeId] = ()
) -> JobRecovery | None:
    """Plan a job's recovery on one node. The holders in `refusing` cannot run the job just now."""
    off = [node.id.hex() for node in nodes if node.is_destroyed]
    survivors = [node for node in nodes if not node.is_destroyed]
    held = [
        (node.id, replace(backup, refusal="refused") if node.id in refusing else backup)
        for node in survivors
        for backup in node.held_backups(job, off)
    ]
    records = {node.id: node.record(job) for node in survivors}
    return plan_recovery(held, records, on.reclaims.get(job), off) if held else None
