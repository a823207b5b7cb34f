"""Migration chaos run in which one host is destroyed and its jobs are recovered from backups.

Backups and reclaims are lost, delayed and repeated like other messages. Two operators run the
recovery at once, on different nodes, and repeat it until the end of the run.
"""

from collections.abc import Callable
from functools import partial
from typing import cast

from cluster.migration.source import SETTLE_SECONDS
from esnode.jobs.cluster.recovery.backups import JobBackup
from esnode.jobs.model.ids import JobId
from esnode.model.job_states import OWNED_PHASES, Phase
from simulations.checkers import Violation
from simulations.migration.chaos import FaultRates, MigrationChaos, MigrationHost
from simulations.migration.recovery_node import RecoveryNode, recovery_plan

_RECOVER_SECONDS = 10.0
_REFUSAL_RATIO = 0.5
"""Fraction of holders that cannot run a job when asked, so that concurrent plans differ."""


class RecoveryChaos(MigrationChaos):
    """Every job that was ever backed up must end the run on exactly one surviving host."""

    def __init__(self, nodes: int, seed: int, *, make: type[RecoveryNode] = RecoveryNode) -> None:
        super().__init__(nodes, seed, FaultRates(death_ratio=0.0), make=make)
        self._peers = {key: cast("RecoveryNode", host.node) for key, host in self.hosts.items()}
        self._sent: dict[tuple[RecoveryNode, JobId], tuple[JobBackup, RecoveryNode]] = {}
        """The latest confirmed backup of each node's jobs, and its holder."""
        self._protected: dict[JobId, None] = {}
        self.figures["recovered"] = 0

    def play(self) -> None:
        """Run the fault phase, with the destruction in its first half, then the recovery phase."""
        self.world.after(self._chance.uniform(0, self.fault_rates.storm_seconds / 2), self._destroy)
        super().play()
        owned = {job.id for node in self._nodes for job in node.job_table.held(*OWNED_PHASES)}
        self.checker.violations += [
            Violation(at_seconds=self.world.now, node=job, what="backed up, but never recovered")
            for job in self._protected
            if job not in owned
        ]

    def _destroy(self) -> None:
        host = self._chance.choice(list(self.hosts.values()))
        node = self._peers[host.node.id]
        self.checker.recovering |= {job.id for job in node.job_table}
        self.die(host)
        node.destroy()
        self._nodes[self._nodes.index(node)] = RecoveryNode(id=node.id, signer=node.signer)
        self.world.after(_RECOVER_SECONDS, self._recover)

    def _recover(self) -> None:
        self.world.after(_RECOVER_SECONDS, self._recover)
        nodes = list(self._peers.values())
        survivors = [node for node in nodes if not node.is_destroyed]
        if not all(node.is_up for node in survivors):
            return  # the command refuses
        jobs = {job.id for node in survivors for job in node.job_table} | self._protected.keys()
        for node in self._chance.sample(survivors, min(2, len(survivors))):
            for job in sorted(jobs):
                refusing = [peer.id for peer in survivors if self._falls(_REFUSAL_RATIO)]
                node.recover(recovery_plan(job, nodes, node, refusing))
                self.checker.recovering |= node.reclaims.keys()
        self.figures["reclaims"] = sum(node.recoveries_total for node in nodes)

    def _reclaim_all(self) -> None:
        """Leave the destroyed host off, and let the migrations that settle with it time out."""
        if any(node.migrations for node in self._nodes):
            self.world.run_until(self.world.now + SETTLE_SECONDS, self.check_invariants)

    def _obey(self, host: MigrationHost) -> None:
        node = self._peers[host.node.id]
        others = [peer for peer in self._peers.values() if peer is not node]
        peer = self._chance.choice(others)
        self._back_up(node, peer)
        for command in node.reclaims.values():
            job = JobId(command.job)
            self._request(node, peer, partial(peer.learn, command))
            node.give_up(job)
            if node.is_taking(job):
                self._request(node, peer, partial(node.ask, job, peer))
                if node.take(job, [other.id for other in others if not other.is_destroyed]):
                    self.figures["recovered"] += 1
                    self.checker.excuse(job)

    def _back_up(self, node: RecoveryNode, peer: RecoveryNode) -> None:
        """Offer new backups to a peer, and close the backups of jobs that have left."""
        for job in node.job_table:
            sent, holder = self._sent.get((node, job.id), (None, peer))
            is_stale = sent is None or sent.epoch != job.epoch or holder.is_destroyed
            if job.is_held and is_stale:
                self._request(node, peer, partial(self._store, node, peer, node.backup(job)))
            elif job.phase is Phase.GONE and sent is not None and not sent.is_closed:
                self._request(node, holder, partial(self._store, node, holder, sent.closed()))

    def _store(self, node: RecoveryNode, holder: RecoveryNode, backup: JobBackup) -> None:
        command = holder.reclaims.get(backup.job)
        if not (backup.is_closed and command is not None and command.epoch > backup.epoch):
            holder.store(backup)
        self._sent[node, JobId(backup.job)] = backup, holder
        self._protected[JobId(backup.job)] = None

    def _request(self, node: RecoveryNode, peer: RecoveryNode, effect: Callable[[], None]) -> None:
        """Apply an RPC's effect unless the network loses the request or an agent is down."""

        def arrive() -> None:
            if node.is_up and peer.is_up:
                effect()

        for delay in self.network.delays(self.hosts[node.id].address, self.hosts[peer.id].address):
            self.world.after(delay, arrive)
