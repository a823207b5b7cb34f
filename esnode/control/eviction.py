"""Passes automatic migrations through the guardrails and the audit log.

An operator's drain is audited but needs no authorization.
"""

from collections.abc import Callable, Iterable

from cluster.rack.migration.effects import MigrationStep
from cluster.rack.migration.policy import MigrationCause, MigrationProposal
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.types import (
    MIGRATION,
    ActionResult,
    Evidence,
    Execute,
    Proposal,
    Ticket,
)
from esnode.migration.outbound import OutboundMigration
from esnode.workloads.decisions import JobActionPermit
from esnode.workloads.job import Job


class EvictionAuthorizer:
    """Authorizes evictions and records their results."""

    def __init__(
        self,
        acting: ActionExecutor,
        *,
        interval_seconds: float,
        on_heat_evacuation: Callable[[Iterable[str]], None] = lambda gpus: None,
    ) -> None:
        self._on_heat_evacuation = on_heat_evacuation
        self._executor = acting
        self._interval_seconds = interval_seconds
        self._tickets: dict[str, Ticket] = {}

    async def ask(self, wish: MigrationProposal, job: Job, to: str) -> JobActionPermit:
        """Request a permit to migrate the job to node `to`."""
        if wish.cause is MigrationCause.DRAIN:
            line = f"job {job.id} ({job.name}) is migrating to {to}: {wish.evidence}"
            await self._executor.note(line, target=f"job {job.id}")
            return JobActionPermit()
        verdict = await self._executor.authorize(self._proposal(wish, job, to))
        if isinstance(verdict, Execute):
            self._tickets[verdict.ticket.id] = verdict.ticket
            if wish.cause is MigrationCause.HOT:
                self._on_heat_evacuation(job.gpus)
            return JobActionPermit(ticket=verdict.ticket.id)
        return JobActionPermit(why_not=self._executor.rules_line(MIGRATION.name) or verdict.line)

    async def follow(
        self, leave: JobActionPermit, trip: OutboundMigration | None, why_not: str
    ) -> None:
        """Wait for the result and record it. `trip` is None if the migration never started."""
        ticket = self._tickets.pop(leave.ticket, None)
        if ticket is None:
            return
        if trip is None:
            await self._executor.done(ticket, ActionResult.FAILED, read_back=why_not)
            return
        await trip.decided.wait()
        is_gone = trip.departure.outcome is MigrationStep.RELEASED
        name = trip.deps.peers.name_of(trip.departure.plan.to)
        await self._executor.done(
            ticket,
            ActionResult.DONE if is_gone else ActionResult.FAILED,
            read_back=f"migrated to {name}"
            if is_gone
            else f"not migrated: {trip.departure.reason}",
            has_effect=is_gone,
        )

    def _proposal(self, proposal: MigrationProposal, job: Job, to: str) -> Proposal:
        evidence = Evidence(
            what=proposal.cause.word,
            value=proposal.evidence,
            age_seconds=0.0,
            interval_seconds=self._interval_seconds,
            source={MigrationCause.HOT: "thermal monitor", MigrationCause.SHORT: "rack power"}.get(
                proposal.cause, "GPU telemetry"
            ),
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
