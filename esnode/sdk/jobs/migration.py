"""Migrates a job to another node, and follows the migration.

The job's node carries out the migration; this module only requests it and polls. The outcome
``released`` means success: the source has given up the job. A replicated server is not moved but
*replaced*: a copy starts on the other node, and takes over when it is ready.
"""

import shlex
import time
from dataclasses import dataclass

from cluster.migration.effects import MigrationStep
from esnode.base.clock import monotonic_seconds
from esnode.client import AgentEndpoint
from esnode.client.routes import fetch
from esnode.jobs.migration.step_names import step_text
from esnode.model.documents.migrations import (
    MigrationList,
    MigrationOptions,
    MigrationReport,
    MigrationRow,
    StartedMigrations,
)
from esnode.model.job_states import ReplacementStage
from esnode.model.routes.migration import MIGRATE_JOB, MIGRATIONS, PREVIEW_MIGRATION
from esnode.model.routes.route import Route
from esnode.sdk.base.errors import Incomplete, Rejected, TimedOut
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.found_jobs import LocatedJob
from esnode.sdk.jobs.job_search import locate_for_change
from esnode.sdk.jobs.jobs import explain_if_migrated

MOVES_SCHEMA = "esnode.migrations/"
OPTIONS_SCHEMA = "esnode.migration_options/"
PLACE_SECONDS = 60.0
"""The agent tries up to three destinations in turn, each with a timeout."""
FOLLOW_SECONDS = 30.0
COPY_OVER = (ReplacementStage.REPLACED, ReplacementStage.GIVEN_UP)
"""Final stages of a replica replacement: success, then failure."""


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class MigrationPlan(Plan):
    """The migration of a job."""

    job: LocatedJob
    to: str | None

    def fetch_options(self) -> MigrationOptions:
        """Ask the job's node for the possible destinations."""
        return self._send(PREVIEW_MIGRATION, dry_run=True)

    def _send[Document](self, route: Route[Document], *, dry_run: bool) -> Document:
        body = {"dry_run": dry_run, **({"to": self.to} if self.to else {})}
        return fetch(
            self.job.owner.endpoint, route, self.job.id, body=body, timeout_seconds=PLACE_SECONDS
        )

    def _start(self) -> StartedMigrations:
        command = f"esnode job migrate {self.job.id}"
        if self.to:
            command += f" --to {shlex.quote(self.to)}"
        with explain_if_migrated(self.job.owner.endpoint, self.job.id, command, to=self.to):
            return self._send(MIGRATE_JOB, dry_run=False)

    def _execute(self, run: Run) -> bool:
        started = run.once("move", self._start)
        run.job_id = self.job.id
        deadline = monotonic_seconds() + run.timeout_seconds
        migration = started["migrations"][0]
        if run.timeout_seconds:
            migration = self._follow(run, migration, deadline)
        run.document = MigrationReport(schema=started["schema"], migrations=[migration])
        is_aborted = migration["outcome"] not in (MigrationStep.RELEASED, None)
        is_done = migration["outcome"] == MigrationStep.RELEASED
        # For a replicated server, the migration steps belong to the replacement job.
        if migration["job"] != self.job.id:
            is_done = self._follow_replacement(
                run, migration, deadline, waits=bool(run.timeout_seconds) and not is_aborted
            )
        if is_aborted:
            raise Incomplete(f"job {self.job.id} was not migrated: {migration['detail']}")
        if migration.get("is_save_failed"):
            raise Incomplete(f"job {self.job.id} failed to write a checkpoint: {migration['loss']}")
        return is_done

    def _follow(self, run: Run, migration: MigrationRow, deadline: float) -> MigrationRow:
        reported = None
        while True:
            if migration != reported:
                line = f"{migration['name']}: {step_text(migration['step'])}"
                reported = migration
                run.session.report("waiting", line, migration)
            if migration["outcome"] is not None:
                return migration
            self._pause(run, deadline)
            listed = _fetch_migrations(self.job.owner.endpoint)["migrations"]
            same = [entry for entry in listed if entry["decision"] == migration["decision"]]
            if not same:
                raise Rejected(
                    "the agent restarted during the migration; check `esnode migrations`"
                )
            migration = same[0]

    def _follow_replacement(
        self, run: Run, migration: MigrationRow, deadline: float, *, waits: bool
    ) -> bool:
        """Wait until the replacement of a replicated server takes over; return whether it has."""
        succeeded, failed = COPY_OVER
        reported = None
        while True:
            listed = _fetch_migrations(self.job.owner.endpoint).get("replacements", ())
            matches = [entry for entry in listed if entry["copy"] == migration["job"]]
            run.document = {**run.document, "replacements": matches}
            stage = matches[0]["stage"] if matches else "scheduled"
            if stage == failed:
                raise Incomplete(
                    f"job {self.job.id} stays; its replacement failed: {matches[0]['detail']}"
                )
            if stage == succeeded or not waits:
                return stage == succeeded
            if matches != reported:
                run.session.report(
                    "waiting", f"{migration['name']}: replacement {stage}", run.document
                )
                reported = matches
            self._pause(run, deadline)

    def _pause(self, run: Run, deadline: float) -> None:
        if monotonic_seconds() >= deadline:
            raise TimedOut(f"job {self.job.id} is still migrating; see `esnode migrations`")
        time.sleep(run.poll_seconds)


def plan_migration(session: Session, text: str, to: str | None) -> MigrationPlan:
    """Plan the migration of a job to a node, or to the best-scoring one."""
    job = locate_for_change(session, text)
    return MigrationPlan(
        steps=(f"migrate {job.label} to {to or 'the best-scoring node'}",), job=job, to=to
    )


def _fetch_migrations(endpoint: AgentEndpoint) -> MigrationList:
    """Fetch the migrations, with a long timeout in case the agent is busy."""
    return fetch(endpoint, MIGRATIONS, timeout_seconds=FOLLOW_SECONDS)
