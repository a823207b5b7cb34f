"""Routes of the Slurm or Kubernetes integration. Imported only if `scheduler` is set."""

import trio

from cluster.migration.causes import Cause
from esnode.agent.api.access.requests import set_subject, set_unchanged
from esnode.agent.api.request_body import BadRequest, json_body, optional_string, required_string
from esnode.agent.api.routes.jobs import authorize
from esnode.agent.api.web import App, Request, error_response
from esnode.control.schedulers import status
from esnode.control.schedulers.model import Reason, SchedulerError
from esnode.control.schedulers.service import SchedulerService
from esnode.jobs.model.job import Owner
from esnode.model.documents.migrations import SchedulerMigrationStart, SchedulerStatus
from esnode.model.routes.migration import MIGRATE_SCHEDULER_JOB, SCHEDULER

CHECK_SECONDS = 40.0
"""Shorter than the caller's timeout, so that no migration starts after the caller has given up."""


def add_scheduler_views(app: App, service: SchedulerService) -> None:
    """Add the public route."""

    @app.serve(SCHEDULER)
    async def scheduler(request: Request) -> SchedulerStatus:
        return status.describe(service)


def add_scheduler_controls(app: App, service: SchedulerService) -> None:
    """Add the route that migrates a job. The job's user may call it, as may root."""
    app.explain(
        SchedulerError, lambda error: error_response(f"Not migrated: {error}", 409, "not-moved")
    )

    @app.serve(MIGRATE_SCHEDULER_JOB)
    async def migrate(request: Request) -> SchedulerMigrationStart:
        body = await json_body(request)
        to = optional_string(body, "to") or ""
        is_dry_run = body.get("dry_run", False)
        if not isinstance(is_dry_run, bool):
            raise BadRequest("dry_run: must be true or false")
        job = service.find(required_string(body, "job"))
        caller = await authorize(request, Owner(uid=job.uid or 0, gid=0, user=job.user))
        with trio.move_on_after(CHECK_SECONDS) as deadline:
            await service.refresh_jobs(is_urgent=True)  # the job may have opted in just now
            job = service.find(job.id)
            candidate = await service.check_migration(job, Cause.OPERATOR, to)
        if deadline.cancelled_caught:
            raise SchedulerError(f"the scheduler did not answer within {CHECK_SECONDS:g} s")
        migration = None
        if is_dry_run:
            set_unchanged(request)
        else:
            set_subject(request, job.id, job.id)
            reason = Reason(Cause.OPERATOR, f"requested by {caller}")
            migration = status.describe_migration(await service.migrator.start(job, reason, to))
        return SchedulerMigrationStart(
            schema=MIGRATE_SCHEDULER_JOB.schema, candidate=candidate, migration=migration
        )
