"""Migrates Slurm jobs and pods, for the commands that also take esnode jobs.

Such a job is known from the cluster's job listing, which has one row for each node on which the job
runs or ran. That row is called a *run* here.
"""

import json
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING

import click

from esnode.base.text import UNKNOWN
from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.forwarding import endpoint_for_node
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.text import echo, fitted
from esnode.model.documents.jobs import ListedJobRow
from esnode.model.documents.migrations import SchedulerMigration
from esnode.model.job_states import Phase
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.model.routes.migration import MIGRATE_SCHEDULER_JOB
from esnode.sdk.jobs.scheduler_runs import TIMEOUT_SECONDS, fetch_optional, fetch_scheduler
from esnode.views.text.text import table

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

POLL_SECONDS = 0.5
_MIGRATION_HEADER = ("JOB", "MIGRATION BEGAN", "CAUSE", "STEP", "DETAIL")


def migration_table(migrations: list[SchedulerMigration]) -> str:
    """Render migrations; empty if there are none."""
    rows = [
        [
            migration["job"],
            migration["began_at"] or UNKNOWN,
            migration["cause"],
            migration["step"],
            migration["detail"],
        ]
        for migration in migrations
    ]
    return fitted(table(_MIGRATION_HEADER, rows)) if rows else ""


def migrate_run(
    ctx: click.Context,
    endpoint: AgentEndpoint,
    runs: list[ListedJobRow],
    order: Mapping[str, object],
    *,
    waits: bool,
    as_json: bool,
) -> None:
    """Migrate a job of Slurm or Kubernetes. `runs` has one row for each node that it runs on.

    The request goes to one of those nodes: the local one if the job runs there, or else the first.
    A dry run's result has no `migration`.
    """
    from esnode.client.routes import fetch

    job = runs[0]["id"]
    nodes = [str(run.get("node") or "") for run in runs if run["phase"] != Phase.ENDED]
    if not nodes:
        fail(f"Job {job} is not running. See `esnode why {job}`.", code=EXIT_DEGRADED)
    if all(run["priority"] is None for run in runs):  # only telemetry knows the job
        fail(
            f"Job {job} cannot migrate: its node's agent is not connected to the scheduler. Set "
            f'`scheduler = "{runs[0]["scheduler"]}"` there, and check `esnode scheduler`.',
            code=EXIT_DEGRADED,
        )
    if nodes[0] and (cluster := fetch_optional(endpoint, CLUSTER_STATUS)):
        local_id = cluster["asked"]["id"]
        endpoint = endpoint_for_node(
            ctx, endpoint, via=local_id, to=local_id if local_id in nodes else nodes[0]
        )

    result = fetch(
        endpoint,
        MIGRATE_SCHEDULER_JOB,
        body={"job": job, **order},
        timeout_seconds=TIMEOUT_SECONDS,
    )
    migration = result["migration"]
    if migration and waits:
        with message_on_interrupt(f"Job {job} is still migrating; see `esnode why {job}`"):
            migration = _follow(endpoint, migration, shows_progress=not as_json)
    if as_json:
        echo(json.dumps(result | {"migration": migration}))
    elif migration:
        echo(_progress(migration))
    else:
        echo(f"Job {job} can migrate: {result['candidate']} has room. Nothing was changed.")
    if migration and migration["step"] == "failed":
        ctx.exit(EXIT_DEGRADED)


def _follow(
    endpoint: AgentEndpoint, migration: SchedulerMigration, *, shows_progress: bool
) -> SchedulerMigration:
    job = migration["job"]
    shown = ""
    error = None
    while migration["is_active"]:
        line = f"Waiting for the scheduler: {error}" if error else _progress(migration)
        if shows_progress and line != shown:
            shown = line
            echo(line, err=True)
        time.sleep(POLL_SECONDS)
        status = fetch_scheduler(endpoint)
        matches = [entry for entry in status["migrations"] if entry["job"] == job] if status else []
        if not (status and matches):
            fail(f"The agent has restarted; see `esnode why {job}`.", code=EXIT_DEGRADED)
        migration = matches[0]
        error = status["error"]
    return migration


def _progress(migration: SchedulerMigration) -> str:
    parts = (f"Job {migration['job']}", f"migration {migration['step']}", migration["detail"])
    return ": ".join(filter(None, parts))
