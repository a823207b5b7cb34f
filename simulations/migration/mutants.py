"""Nodes with deliberate protocol bugs that the migration checker must detect."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from cluster.base.structs import replace
from cluster.migration.commands import Reclaim
from cluster.migration.destination import InboundResponse
from cluster.migration.effects import MigrationStep, OutboundRecordKind, WritePersisted
from esnode.jobs.cluster.recovery.ownership_wire import PeerJobRecord
from esnode.jobs.migration.ownership import end_record
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.records import HandedOver
from esnode.model.job_states import Phase
from simulations.migration.node import MigrationNode
from simulations.migration.recovery_node import RecoveryNode
from simulations.migration.types import SentMessage, SimulatedMigration

PATIENCE_SECONDS = 20.0


@dataclass(slots=True, kw_only=True, eq=False)
class TimeoutRefundNode(MigrationNode):
    """Takes a job back when the destination times out."""

    _since: dict[int, float] = field(default_factory=dict)

    def pass_time(self, now: float) -> None:
        """Advance time and take back jobs whose commit timed out."""
        MigrationNode.pass_time(self, now)
        for migration in tuple(self.migrations.values()):
            if (
                migration.departure.step is not MigrationStep.COMMITTING
                or migration.writing is not None
            ):
                continue
            if now - self._since.setdefault(migration.number, now) < PATIENCE_SECONDS:
                continue
            plan = migration.departure.plan
            job = JobId(plan.job)
            held = self.job_table.get(job)
            if held is not None and held.phase is Phase.HANDED:
                self._put(
                    end_record(
                        OutboundRecordKind.REOWNED,
                        job,
                        plan.epoch,
                        "no answer",
                        now_unix_seconds=now,
                    )
                )
            del self.migrations[migration.number]


class EarlyReplyNode(MigrationNode):
    """Replies before persisting its decision."""

    __slots__ = ()

    def _answer(self, sent: SentMessage, answer: InboundResponse) -> None:
        MigrationNode._answer(self, sent, answer)
        if answer.record is not None:
            self._send(sent.sender, sent.migration_id, answer.reply)


class VolatileTransferNode(MigrationNode):
    """Does not persist ownership transfers."""

    __slots__ = ()

    def write(self, number: int) -> None:
        """Complete a pending write, but discard ownership transfer records."""
        migration = self.migrations.get(number)
        if migration is None or not isinstance(migration.writing, HandedOver):
            MigrationNode.write(self, number)
            return
        migration.writing = None
        self._turn(migration, WritePersisted(signed_token=migration.given))


class UnverifiedStopNode(MigrationNode):
    """Assumes that a job has exited as soon as it is asked to stop."""

    __slots__ = ()

    def _stop(self, migration: SimulatedMigration, reason: str) -> None:
        MigrationNode._stop(self, migration, reason)
        held = self.job_table.get(JobId(migration.departure.plan.job))
        if held is not None and held.phase is Phase.STOPPING:
            self.save(held.id)
            self.tend(held.id)


class UnconfirmedRecoveryNode(RecoveryNode):
    """Takes a reclaimed job without its peers' confirmation.

    Two copies then need a rare order of events, which the explorer finds and chaos runs do not.
    """

    __slots__ = ()

    def _is_confirmed(self, command: Reclaim, responses: Sequence[PeerJobRecord | None]) -> bool:
        return True


class _AnyHolderNode(UnconfirmedRecoveryNode):
    """Also takes a job that was reclaimed for another node."""

    __slots__ = ()

    def learn(self, command: Reclaim) -> None:
        """Read every reclaim as naming this node."""
        super().learn(replace(command, to_node=self.id))


MUTANTS: Mapping[str, type[MigrationNode]] = {
    "refund-on-time-out": TimeoutRefundNode,
    "answer-before-persist": EarlyReplyNode,
    "hand-over-not-durable": VolatileTransferNode,
    "stop-not-proved": UnverifiedStopNode,
    "recover-on-any-holder": _AnyHolderNode,
}
