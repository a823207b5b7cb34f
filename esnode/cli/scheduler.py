"""`esnode scheduler`: the state of the Slurm or Kubernetes integration."""

import json
from collections.abc import Iterator

import click

from esnode.base.text import UNKNOWN
from esnode.cli.jobs.cluster_jobs import job_table
from esnode.cli.jobs.scheduler_jobs import migration_table
from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.options import exits_on_error, query_endpoint
from esnode.cli.shared.text import echo, fitted
from esnode.model.documents.migrations import SchedulerStatus
from esnode.model.job_states import Phase
from esnode.sdk.base.errors import parsing_response
from esnode.sdk.jobs.scheduler_runs import fetch_scheduler
from esnode.views.text.text import labelled


@click.command()
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.scheduler/1).")
@click.pass_context
@exits_on_error
def scheduler(ctx: click.Context, *, as_json: bool) -> None:
    """Show this node's state in Slurm or Kubernetes.

    Lists the node's drain, power headroom, jobs and recent migrations, and the reason for any
    action that was not taken.

    \b
      esnode scheduler

    Exit codes: 0 healthy, 1 the scheduler is unavailable or not configured, 3 agent unreachable.
    """
    endpoint = query_endpoint(ctx)
    document = fetch_scheduler(endpoint)
    if document is None:
        advice = 'Set scheduler = "slurm" or "kubernetes" and restart the agent.'
        fail(f"No scheduler is configured. {advice}", code=EXIT_DEGRADED)
    with parsing_response(endpoint.shown):
        text = "\n\n".join(filter(None, _sections(document)))
    echo(json.dumps(document, indent=2) if as_json else text)
    if document["error"]:
        ctx.exit(EXIT_DEGRADED)


def _sections(document: SchedulerStatus) -> Iterator[str]:
    gang = f", gang {document['gang']}" if document["gang"] else ""
    yield labelled(
        [
            ("Scheduler", f"{document['scheduler']} ({document['mode']})"),
            ("Last poll", document["polled_at"] or "never"),
            ("Node", f"{document['node']}, {_state(document)}" if document["node"] else UNKNOWN),
            ("Power headroom", document["headroom"] or "no rack budget"),
            ("Power priority", f"{document['power_priority']} (0 is highest){gang}"),
        ]
    )
    yield "\n".join(fitted(condition["text"]) for condition in document["conditions"])
    yield job_table([job for job in document["jobs"] if job["phase"] != Phase.ENDED])
    yield migration_table(document["migrations"])


def _state(document: SchedulerStatus) -> str:
    if document["error"]:
        return "state unknown"
    if document["foreign_drain"]:
        return f"out of service, not by esnode ({document['foreign_drain']})"
    return "drained by esnode" if document["drain"] else "in service"
