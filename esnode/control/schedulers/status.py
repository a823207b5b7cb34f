"""Reports of the scheduler integration: its status document, job rows and node conditions."""

from cluster.base.rows import printable
from cluster.base.structs import replace
from cluster.migration.causes import Cause
from esnode.base.clock import unix_seconds
from esnode.base.times import optional_utc_text
from esnode.control.schedulers.model import Migration, SchedulerError, Step
from esnode.control.schedulers.service import SchedulerService
from esnode.jobs.cluster.evacuation.drain_plan import DrainStep
from esnode.jobs.cluster.queries.listing_wire import ListedJob, describe_listed
from esnode.jobs.inventory.scheduler_jobs import TrackedJob
from esnode.jobs.inventory.workloads import Workload, tracked_workload
from esnode.model.documents.migrations import SchedulerMigration, SchedulerStatus
from esnode.model.job_states import JobState, Phase
from esnode.model.readings.snapshot import Snapshot
from esnode.model.routes.migration import SCHEDULER


def describe(service: SchedulerService) -> SchedulerStatus:
    """Return the document of `GET /v1/scheduler`."""
    config = service.deps.config
    node = service.publisher.node
    priority, gang = service.power_class()
    return {
        "schema": SCHEDULER.schema,
        "scheduler": config.scheduler,
        "mode": config.control_scheduler,
        "error": service.error or None,
        "polled_at": optional_utc_text(service.polled_unix_seconds),
        "node": node.name or None,
        "drain": node.drain or None,
        "foreign_drain": node.foreign_drain or None,
        "headroom": service.health.headroom,
        "power_priority": priority,
        "gang": gang or None,
        "conditions": [condition.describe() for condition in service.conditions()],
        "jobs": [describe_listed(job) for job in listed_jobs(service, True)],
        "migrations": describe_migrations(service),
    }


def describe_migrations(service: SchedulerService) -> list[SchedulerMigration]:
    """Describe the recent migrations, newest first."""
    return [
        describe_migration(migration)
        for migration in reversed(service.migrator.migrations.values())
    ]


def describe_migration(migration: Migration) -> SchedulerMigration:
    """Describe one migration."""
    return {
        "job": migration.job,
        "step": migration.step,
        "is_active": migration.is_active,
        "cause": migration.reason.cause,
        "reason": str(migration.reason),
        "detail": migration.detail,
        "began_at": optional_utc_text(migration.began_unix_seconds),
    }


async def plan_drain(service: SchedulerService) -> tuple[list[DrainStep], set[str]]:
    """Return what `cluster drain` would do with the scheduler's jobs, and the jobs' GPUs."""
    name = service.kind.title()
    entries = list(service.jobs.running.values())
    steps = [DrainStep(name=name, detail=service.error)] if service.error else []
    for entry in entries:
        try:
            destination = await service.check_migration(entry.job, Cause.DRAIN)
            detail = f"{name} restarts it, and may choose another node"
        except SchedulerError as error:
            destination = ""
            detail = str(error)
        job = f"{name} job {entry.job.id}"
        steps.append(DrainStep(name=job, destination=destination, detail=detail))
    return steps, {gpu for entry in entries for gpu in entry.gpus}


def scheduled_workloads(snapshot: Snapshot, scheduler: SchedulerService) -> list[Workload]:
    """Return the scheduler's GPU jobs, for the node's list of workloads."""
    kind = scheduler.kind
    polled_at = scheduler.polled_unix_seconds
    # Whole minutes, because every change rebuilds the list.
    age = None if polled_at is None else (unix_seconds() - polled_at) // 60 * 60
    return [
        replace(tracked_workload(entry, kind, snapshot), listed_age_seconds=age)
        for entry in scheduler.jobs.running.values()
        if entry.gpus
    ]


def listed_jobs(service: SchedulerService, is_all: bool) -> list[ListedJob]:
    """Return the running and migrating jobs; with `is_all`, also those that have left."""
    entries = (*service.jobs.running.values(), *reversed(service.jobs.ended))
    rows = [_listed(service, entry) for entry in entries]
    return [row for row in rows if is_all or row.phase != Phase.ENDED]


def _listed(service: SchedulerService, entry: TrackedJob) -> ListedJob:
    """Return a job's row. A migration of this run overrides the state that the scheduler gives."""
    job = entry.job
    phase = Phase.RUNNING.value
    state = job.state
    reason = service.evacuator.blocked.get(job.id, "")
    if entry.ended_unix_seconds is not None:
        phase = Phase.ENDED.value
        state = JobState.ENDED.value
        reason = ""
    elif service.error:
        state = JobState.UNKNOWN.value
        reason = service.error
    migration = service.migrator.migrations.get(job.id)
    if migration and migration.attempt == job.attempt:
        reason = reason or migration.summary
        if migration.is_active:
            phase = Phase.STOPPING.value
            state = JobState.MIGRATING.value
        elif migration.step is Step.DONE:
            phase = Phase.ENDED.value
            state = JobState.MIGRATED.value
    if entry.ended_unix_seconds is None:
        reason = "; ".join(filter(None, (reason, service.describe_own_limit(job.id))))
    return ListedJob(
        job=job.id,
        epoch=1,
        phase=phase,
        state=state,
        name=printable(job.name[:128]),
        user=printable(job.user),
        priority=service.priority_of(job),
        gpu_count=len(entry.gpus) or job.gpu_count,
        submitted_unix_seconds=None,
        started_unix_seconds=_rounded(job.started_unix_seconds),
        ended_unix_seconds=_rounded(entry.ended_unix_seconds),
        why=printable(reason[:500]),
        scheduler=service.kind,
        energy_joules=_rounded(entry.energy_joules),
        capped_seconds=_rounded(entry.capped_seconds),
        gpu_uuids=() if phase == Phase.ENDED else tuple(entry.gpus),
    )


def _rounded(value: float | None) -> int | None:
    return None if value is None else round(value)
