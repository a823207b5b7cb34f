"""Passes automatic migrations through the guardrails and the audit log.

The migration policy may want to move a job because its GPU is hot or failing, or its node is short
of power. The *guardrails* rate-limit such automatic actions. If they approve, they issue a
*ticket*, which stays open until the result is recorded. The caller gets a *permit* with the
ticket's ID or the reason for the refusal.

An operator's drain is audited but needs no authorization.
"""

from collections.abc import Callable, Iterable

from cluster.migration.effects import MigrationStep
from cluster.migration.policy import MigrationCause, MigrationProposal
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.types import (
    MIGRATION,
    ActionResult,
    Evidence,
    Execute,
    Proposal,
    Ticket,
)
from esnode.jobs.migration.outbound import OutboundMigration
from esnode.jobs.model.job import Job
from esnode.jobs.placement.decisions import JobActionPermit

_EVIDENCE_SOURCES = {MigrationCause.HOT: "thermal monitor", MigrationCause.SHORT: "rack power"}


class EvictionAuthorizer:
    """Authorizes evictions and records their results."""

    def __init__(
        self,
        executor: ActionExecutor,
        *,
        interval_seconds: float,
        on_heat_evacuation: Callable[[Iterable[str]], None] = lambda gpus: None,
    ) -> None:
        self._on_heat_evacuation = on_heat_evacuation
        self._executor = executor
        self._interval_seconds = interval_seconds
        self._tickets: dict[str, Ticket] = {}

    async def ask(self, migration: MigrationProposal, job: Job, to: str) -> JobActionPermit:
        """Request a permit to migrate the job to node `to`."""
        if migration.cause is MigrationCause.DRAIN:
            line = f"job {job.id} ({job.name}) is migrating to {to}: {migration.evidence}"
            await self._executor.audit_event(line, target=f"job {job.id}")
            return JobActionPermit()
        verdict = await self._executor.authorize(self._proposal(migration, job, to))
        if isinstance(verdict, Execute):
            self._tickets[verdict.ticket.id] = verdict.ticket
            if migration.cause is MigrationCause.HOT:
                self._on_heat_evacuation(job.gpus)
            return JobActionPermit(ticket=verdict.ticket.id)
        return JobActionPermit(
            refusal=self._executor.why_cannot_act(MIGRATION.name) or verdict.line
        )

    def would_refuse(self, migration: MigrationProposal) -> bool:
        """Whether `ask` would refuse a migration now. Records nothing."""
        if migration.cause is MigrationCause.DRAIN:
            return False
        executor = self._executor
        return bool(executor.error) or executor.guardrails.would_refuse(
            MIGRATION.name, migration.cause.word, f"job {migration.job}", executor.now
        )

    async def follow(
        self, permit: JobActionPermit, migration: OutboundMigration | None, why_not: str
    ) -> None:
        """Wait for the result and record it. `migration` is None if the migration never started."""
        if permit.ticket not in self._tickets:
            return
        if migration is None:
            ticket = self._tickets.pop(permit.ticket)
            await self._executor.record_result(ticket, ActionResult.FAILED, read_back=why_not)
            return
        await migration.decided.wait()
        has_moved = migration.departure.outcome is MigrationStep.RELEASED
        name = migration.destination_name
        outcome = (
            f"migrated to {name}" if has_moved else f"not migrated: {migration.departure.reason}"
        )
        await self.record(permit, outcome, has_moved=has_moved)

    async def record(self, permit: JobActionPermit, outcome: str, *, has_moved: bool) -> None:
        """Record the result of a move, to another node or to other GPUs."""
        if (ticket := self._tickets.pop(permit.ticket, None)) is not None:
            result = ActionResult.DONE if has_moved else ActionResult.FAILED
            await self._executor.record_result(
                ticket, result, read_back=outcome, has_effect=has_moved
            )

    def _proposal(self, proposal: MigrationProposal, job: Job, to: str) -> Proposal:
        evidence = Evidence(
            what=proposal.cause.word,
            value=proposal.evidence,
            age_seconds=0.0,
            interval_seconds=self._interval_seconds,
            source=_EVIDENCE_SOURCES.get(proposal.cause, "GPU telemetry"),
        )
        return Proposal(
            feature=MIGRATION.name,
            rule=proposal.cause.word,
            target=f"job {job.id}",
            action=f"checkpoint the job and migrate it to {to}",
            evidence=(evidence,),
            expects=f"{', '.join(job.gpus) or 'resources'} released",
            about=(job.name, to, *job.gpus),
        )
