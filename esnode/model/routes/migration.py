"""The routes that move jobs, also those of Slurm and Kubernetes."""

from esnode.model.documents.migrations import (
    JobRecoveryPlan,
    JobTrace,
    JobWhereabouts,
    MigrationList,
    MigrationOptions,
    NodeDrainPlan,
    SchedulerMigrationStart,
    SchedulerStatus,
    StartedMigrations,
    StayingJobList,
)
from esnode.model.routes.route import NO_QUERY, Role, Route, public_read

MIGRATIONS = public_read(
    "/v1/migrations", "esnode.migrations/1", MigrationList, peer_query=NO_QUERY, is_forwarded=True
)
MIGRATE_JOB = Route(
    "POST /v1/jobs/{job}/move",
    "esnode.migrations/1",
    StartedMigrations,
    Role.JOB_OWNER,
    forwarded_role=Role.JOB_OWNER,
    change="requested the migration of job",
)
PREVIEW_MIGRATION = MIGRATE_JOB.answered_with("esnode.migration_options/1", MigrationOptions)
MIGRATION_OPTIONS = Route(
    "GET /v1/jobs/{job}/options",
    "esnode.migration_options/1",
    MigrationOptions,
    Role.JOB_USER,
    forwarded_role=Role.JOB_OWNER,
)
JOB_WHEREABOUTS = Route(
    "GET /v1/jobs/{job}/whereabouts",
    "esnode.job_whereabouts/1",
    JobWhereabouts,
    Role.JOB_USER,
    forwarded_role=Role.READER,
)
JOB_TRACE = Route(
    "GET /v1/jobs/{job}/trace",
    "esnode.job_trace/1",
    JobTrace,
    Role.JOB_OWNER,
    forwarded_role=Role.JOB_OWNER,
)
JOBS_THAT_STAY = Route(
    "GET /v1/migrations/held/{node}", "esnode.jobs_that_stay/1", StayingJobList, Role.JOB_USER
)
RECOVERY_PLAN = Route(
    "GET /v1/cluster/recovery-plan", "esnode.recovery_plan/1", JobRecoveryPlan, Role.JOB_USER
)
DRAIN_PLAN = Route(
    "GET /v1/cluster/drain-plan/{node}", "esnode.drain_plan/1", NodeDrainPlan, Role.JOB_USER
)
GPU_DRAIN_PLAN = Route(
    "GET /v1/cluster/drain-plan/{node}/{gpu}", "esnode.drain_plan/1", NodeDrainPlan, Role.JOB_USER
)
SCHEDULER = public_read(
    "/v1/scheduler", "esnode.scheduler/1", SchedulerStatus, peer_query=NO_QUERY, is_forwarded=True
)
MIGRATE_SCHEDULER_JOB = Route(
    "POST /v1/scheduler/migrate",
    "esnode.scheduler_migration/1",
    SchedulerMigrationStart,
    Role.JOB_OWNER,
    forwarded_role=Role.OPERATOR_KEY,
    change="requested the migration of job",
)
