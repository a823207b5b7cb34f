"""Checks, persists and drives migrations. After a restart, each continues at its saved step.

These are migrations of Slurm jobs or pods, which the *back end* carries out through the scheduler.
An automatic migration needs a *ticket*: the authorization of the guardrails, which are the control
plane's rules for automatic actions. The ticket is closed with the migration's result.
"""

import trio

from cluster.migration.causes import Cause
from esnode.base.clock import unix_seconds
from esnode.base.state_file import StateFile
from esnode.control.guardrails.types import MIGRATION, POLICY, SCHEDULER, ActionResult, Ticket
from esnode.control.schedulers.decisions import cooldown_left_seconds, is_opted_in
from esnode.control.schedulers.dependencies import SchedulerDependencies
from esnode.control.schedulers.model import Migration, Reason, SchedulerError, Step
from esnode.jobs.inventory.scheduler_jobs import SchedulerJob
from esnode.model.readings.thermal_severity import ThermalLevel

FINISHED_MAX = 50
CONTROLLERS = {
    Cause.FAULT: MIGRATION.name,
    Cause.HEAT: MIGRATION.name,
    Cause.SHORTAGE: MIGRATION.name,
    Cause.POLICY: POLICY.name,
}
"""The controller that authorizes each automatic cause."""


class Migrator:
    """Owns the migrations away from this node.

    `start` persists a migration before anything happens to the job. Each call of `advance` lets the
    back end run one step, and saves the result. `outcome` waits for the last step.
    """

    def __init__(self, deps: SchedulerDependencies) -> None:
        self._deps = deps
        self.file = StateFile(deps.folder / "migrations.json", dict[str, Migration])
        self.migrations: dict[str, Migration] = {}
        """The latest of each job, oldest first."""
        self._tickets: dict[str, Ticket] = {}
        self._lock = trio.Condition()

    @property
    def active(self) -> list[Migration]:
        """The unfinished migrations."""
        return [migration for migration in self.migrations.values() if migration.is_active]

    def check(self, job: SchedulerJob, cause: Cause) -> None:
        """Raise `SchedulerError` if the job may not migrate. Does not ask the scheduler."""
        config = self._deps.config
        if any(migration.job == job.id for migration in self.active):
            raise SchedulerError("the job is already migrating")
        if job.obstacle:
            raise SchedulerError(job.obstacle)
        if not is_opted_in(job, config.scheduler_migrate):
            raise SchedulerError(f"the job has not opted in; {self._deps.backend.opt_in_advice}")
        cooldown = config.scheduler_migration_cooldown
        # A job does not wait out its cooldown at a critical temperature.
        if cause is Cause.HEAT and any(
            decision.level is ThermalLevel.CRITICAL
            for decision in self._deps.monitor.heat.decisions
        ):
            cooldown = 0.0
        if left_seconds := cooldown_left_seconds(job, cause, cooldown, unix_seconds()):
            raise SchedulerError(
                f"the job started recently and stays for another {left_seconds:.0f} s "
                "(scheduler_migration_cooldown)"
            )
        if blocked := self._deps.blocked():
            raise SchedulerError(blocked)

    async def start(
        self, job: SchedulerJob, reason: Reason, to: str = "", ticket: Ticket | None = None
    ) -> Migration:
        """Persist a new migration, or raise `SchedulerError`. Its outcome closes the ticket."""
        now = unix_seconds()
        migration = Migration(
            job=job.id,
            attempt=job.attempt,
            reason=reason,
            to=to,
            began_unix_seconds=now,
            expires_unix_seconds=now + self._deps.config.scheduler_migration_timeout,
        )
        try:
            async with self._lock:
                self.check(job, reason.cause)
                migrations = self._retained(without=job.id) | {job.id: migration}
                if not await self.file.save(migrations):
                    raise SchedulerError(self.file.error)
                self.migrations = migrations
        except SchedulerError as error:
            if ticket:
                await self._deps.executor.record_result(
                    ticket, ActionResult.FAILED, read_back=str(error)
                )
            raise
        if ticket:
            self._tickets[job.id] = ticket
        await self._report(migration)
        return migration

    async def outcome(self, job_id: str) -> Migration:
        """Wait until a job's migration has ended."""
        async with self._lock:
            while self.migrations[job_id].is_active:
                await self._lock.wait()
            return self.migrations[job_id]

    def _retained(self, without: str) -> dict[str, Migration]:
        """Return the active and the latest finished migrations, except that of one job."""
        finished = [job for job, migration in self.migrations.items() if not migration.is_active]
        dropped = {without, *finished[:-FINISHED_MAX]}
        return {job: migration for job, migration in self.migrations.items() if job not in dropped}

    async def advance(self) -> None:
        """Run one step of each active migration."""
        for before in self.active:
            after = await self._next(before)
            async with self._lock:
                self.migrations[after.job] = after
                await self.file.save(self.migrations)  # a full disk must not keep a job held
                self._lock.notify_all()
            if after.step is not before.step:
                await self._report(after)

    async def _next(self, migration: Migration) -> Migration:
        """Run one step. An error fails a migration that is preparing; later steps are retried."""
        deps = self._deps
        now = unix_seconds()
        controller = CONTROLLERS.get(migration.reason.cause, SCHEDULER.name)
        blocked = deps.blocked() or deps.executor.why_cannot_act(controller)
        if now > migration.expires_unix_seconds:
            blocked = "scheduler_migration_timeout has passed"
        try:
            return await deps.backend.advance(migration, now, blocked)
        except SchedulerError as error:
            if migration.step is Step.PREPARING:
                return migration.at(Step.FAILED, str(error))
            return migration.at(migration.step, f"retrying after: {error}")

    async def _report(self, migration: Migration) -> None:
        """Audit a step. Also publish the start and the end, and close the ticket at the end."""
        executor = self._deps.executor
        target = f"job {migration.job}"
        line = f"{target}: {migration.summary}"
        await executor.audit_event(line, feature=SCHEDULER.name, target=target)
        if migration.step is Step.PREPARING or not migration.is_active:
            self._deps.emit(line)
        if not migration.is_active and (ticket := self._tickets.pop(migration.job, None)):
            is_done = migration.step is Step.DONE
            result = ActionResult.DONE if is_done else ActionResult.FAILED
            await executor.record_result(
                ticket, result, read_back=migration.detail, has_effect=is_done
            )
