"""`esnode job where` and `reclaim`."""

import json

import click

from esnode.base.text import UNKNOWN
from esnode.cli.cluster.admission import operator_session, with_signing_options
from esnode.cli.jobs.routing import locate_job, with_routing
from esnode.cli.shared.context import EXIT_DEGRADED
from esnode.cli.shared.options import confirm, exits_on_error, note, with_yes
from esnode.cli.shared.plans import apply_plan
from esnode.cli.shared.text import echo
from esnode.model.documents.migrations import PeerJobState
from esnode.views.text.text import table

FOLLOW_SECONDS = 30.0


@click.command()
@click.argument("job")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")
@with_routing
@click.pass_context
@exits_on_error
def where(ctx: click.Context, job: str, socket_path: str | None, *, as_json: bool) -> None:
    """Show the state of JOB on every node of the cluster.

    \b
      esnode job where ticker
    """
    from esnode.sdk.jobs.reclaim import fetch_whereabouts

    located = locate_job(ctx, socket_path, job)
    # Any node that knows the job can query the others, also while the owner is down.
    reachable = [node for node in located.nodes if not node.is_unreachable]
    node = next((node for node in reachable if not node.is_remote), reachable[-1])
    document = fetch_whereabouts(node.endpoint, located.id)
    if as_json:
        echo(json.dumps(document))
        return
    moved = f"migrated to {document['to_name']}" if document["to_name"] else ""
    first_row = (node.name or "this node", document["phase"], str(document["epoch"]), moved)
    rows = [first_row, *map(_row, document["others"])]
    echo(table(("NODE", "STATE", "GENERATION", "REASON"), rows, right=(2,)))


@click.command()
@click.argument("job")
@click.option(
    "--powered-off",
    "off",
    multiple=True,
    metavar="NODE",
    help="Confirm that NODE, a name or ID, is powered off. Repeatable.",
)
@click.option("--evidence", default="", metavar="TEXT", help="How you verified it; logged.")
@with_signing_options
@with_yes
@click.pass_context
@exits_on_error
def reclaim(
    ctx: click.Context,
    /,
    job: str,
    off: tuple[str, ...],
    evidence: str,
    is_sure: bool,
    as_json: bool,
    **keys: str | None,
) -> None:
    """Recover JOB from a powered-off node and resume it here from the local checkpoint.

    An unresponsive node may still be running the job, so you must confirm that it is powered off.
    The command fails if any responding node owns the job. When the node returns, it learns of the
    reclaim before it starts any job. Run this on the node that sent JOB to the dead node;
    `esnode cluster recover` recovers all jobs of a dead node, and works on any node.

    \b
      esnode job where counter
      esnode job reclaim counter --powered-off gpu-07 --evidence "outlet 7 switched off"

    Exit codes: 0 queued on this node, 1 rejected, 2 usage error, 4 permission denied.
    """
    from esnode.sdk.jobs.reclaim import plan_reclaim

    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    plan = plan_reclaim(session, job, off, evidence)
    name = f"job {plan.command.job} ({plan.whereabouts['name']})"
    note(f"{name}: migrated to {plan.whereabouts['to_name']}; no responding node owns it")
    confirm(
        f"Confirm that {', '.join(off)} is powered off, and resume {name} here?", is_sure=is_sure
    )
    on_interrupt = f"the reclaim still applies; check `esnode job show {plan.command.job}`"
    is_reclaimed = apply_plan(
        session,
        plan,
        as_json=as_json,
        wait_seconds=FOLLOW_SECONDS,
        on_interrupt=on_interrupt,
        is_timeout_an_error=False,
    )
    if not is_reclaimed:
        ctx.exit(EXIT_DEGRADED)


def _row(entry: PeerJobState) -> tuple[str, ...]:
    """Format another node's answer. `trouble` is the reason why the node did not answer."""
    if entry["trouble"]:
        return (entry["name"], "no answer", UNKNOWN, entry["trouble"])
    if not entry["phase"]:
        return (entry["name"], "no record", UNKNOWN, "")
    return (entry["name"], entry["phase"], str(entry["epoch"]), "")
