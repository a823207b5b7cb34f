"""Finds, explains and migrates Slurm jobs and pods, for the commands that also take esnode jobs.

Such a job is known from the cluster's job listing, which has one row for each node on which the job
runs or ran. That row is called a *run* here.
"""

import json
import re
import time
from typing import TYPE_CHECKING

import click

from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.forwarding import endpoint_for_node
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.text import duration, echo, fitted, table
from esnode.display.columns import Row
from esnode.display.efficiency import joules_text

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

PATH = "/v1/scheduler"
TIMEOUT_SECONDS = 60.0
POLL_SECONDS = 0.5
_MIGRATION_HEADER = ("JOB", "MIGRATION BEGAN", "CAUSE", "STEP", "DETAIL")
_JOB_ID = re.compile(r"\d+([_+]\d+)?|[a-z0-9-]+/[a-z0-9.-]+")
"""Matches a Slurm job ID (123, 123_4, 123+0) or a pod (NAMESPACE/POD)."""


def _fetch(endpoint: "AgentEndpoint", path: str, schema: str) -> Row | None:
    from esnode.client import AgentRefused, request_document

    try:
        return request_document(endpoint, path, schema=schema, timeout_seconds=TIMEOUT_SECONDS)
    except AgentRefused as refused:
        if refused.status == 404 or refused.code == "no-cluster":
            return None
        raise


def fetch_scheduler(endpoint: "AgentEndpoint") -> Row | None:
    """Fetch a node's scheduler status; None if it has no scheduler."""
    return _fetch(endpoint, PATH, "esnode.scheduler/")


def find_runs(endpoint: "AgentEndpoint", text: str) -> list[Row]:
    """Return a row for each node on which the job runs or recently ran, oldest first."""
    if not _JOB_ID.fullmatch(text):
        return []
    listing = _fetch(endpoint, "/v1/cluster/jobs?all=1", "esnode.cluster_jobs/")
    jobs = (listing or fetch_scheduler(endpoint) or {}).get("jobs", ())
    runs = [job for job in jobs if job.get("scheduler") and job["id"] == text]
    return sorted(runs, key=lambda job: job["started_at"] or "")


def run_line(run: Row) -> str:
    """Describe one run of a job."""
    kind = "Pod" if run["scheduler"] == "kubernetes" else "Slurm job"
    facts = [run["state"]]
    if run["priority"] is not None:
        facts.append(f"power priority {run['priority']}")
    if run["energy_joules"] is not None:
        facts.append(f"GPU energy {joules_text(run['energy_joules'])}")
    if run["capped_seconds"] is not None:
        facts.append(f"power-capped for {duration(run['capped_seconds'])}")
    line = f"{kind} {run['id']} on {run.get('node_name', 'this node')}: {', '.join(facts)}"
    return f"{line}; {run['why']}" if run["why"] else line


def migration_table(migrations: list[Row]) -> str:
    """Render migrations; empty if there are none."""
    rows = [
        [migration[key] for key in ("job", "began_at", "cause", "step", "detail")]
        for migration in migrations
    ]
    return fitted(table(_MIGRATION_HEADER, rows)) if rows else ""


def migrate_run(
    ctx: click.Context,
    endpoint: "AgentEndpoint",
    runs: list[Row],
    order: Row,
    *,
    waits: bool,
    as_json: bool,
) -> None:
    """Migrate a job of Slurm or Kubernetes. `runs` has one row for each node that it runs on.

    The request goes to one of those nodes: the local one if the job runs there, or else the first.
    A dry run's result has no `migration`.
    """
    from esnode.client import request_document

    job = runs[0]["id"]
    nodes = [run.get("node", "") for run in runs if run["phase"] != "ended"]
    if not nodes:
        fail(f"Job {job} is not running. See `esnode why {job}`.", code=EXIT_DEGRADED)
    if all(run["priority"] is None for run in runs):  # only telemetry knows the job
        fail(
            f"Job {job} cannot migrate: its node's agent is not connected to the scheduler. Set "
            f'`scheduler = "{runs[0]["scheduler"]}"` there, and check `esnode scheduler`.',
            code=EXIT_DEGRADED,
        )
    if nodes[0] and (cluster := _fetch(endpoint, "/v1/cluster", "esnode.cluster_status/")):
        local_id = cluster["asked"]["id"]
        endpoint = endpoint_for_node(
            ctx, endpoint, via=local_id, to=local_id if local_id in nodes else nodes[0]
        )

    result = request_document(
        endpoint,
        f"{PATH}/migrate",
        schema="esnode.scheduler_migration/",
        order={"job": job, **order},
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


def _follow(endpoint: "AgentEndpoint", migration: Row, *, shows_progress: bool) -> Row:
    job = migration["job"]
    shown = ""
    error = None
    while migration["is_active"]:
        line = f"Waiting for the scheduler: {error}" if error else _progress(migration)
        if shows_progress and line != shown:
            shown = line
            echo(line, err=True)
        time.sleep(POLL_SECONDS)
        status = fetch_scheduler(endpoint) or {}
        matches = [entry for entry in status.get("migrations", ()) if entry["job"] == job]
        if not matches:
            fail(f"The agent has restarted; see `esnode why {job}`.", code=EXIT_DEGRADED)
        migration = matches[0]
        error = status["error"]
    return migration


def _progress(migration: Row) -> str:
    parts = (f"Job {migration['job']}", f"migration {migration['step']}", migration["detail"])
    return ": ".join(filter(None, parts))
