"""`esnode job where` and `reclaim`.

A job must never run twice. Reclaiming requires that no responding node owns it, and that the
operator confirms that every unresponsive node is powered off.
"""

import json
import time
from typing import Any

import click

from esnode.cli.cluster.admission import operator_session, print_accepted, with_signing_options
from esnode.cli.job.client import PATH, fetch_job, find_job
from esnode.cli.job.routing import locate_job, with_routing
from esnode.cli.job.trace import TIMEOUT_SECONDS
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.options import confirm, exits_on_error, note, with_yes
from esnode.cli.shared.text import UNKNOWN, echo, table
from esnode.runtime.clock import monotonic_seconds

SCHEMA = "esnode.job_whereabouts/"
EPOCHS_AHEAD = 1000
"""Added to the highest known epoch, in case offline nodes migrated the job further."""
FOLLOW_SECONDS = 10.0
OWNING_PHASES = ("queued", "running", "stopping", "handed")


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
    from esnode.client import request_document

    found = locate_job(ctx, socket_path, job)
    # Any node that knows the job can query the others, also while the owner is down.
    reachable = [node for node in found.nodes if not node.record.get("is_unreachable")]
    node = next((node for node in reachable if not node.is_remote), reachable[-1])
    path = f"{PATH}/{found.id}/whereabouts"
    document = request_document(node.endpoint, path, schema=SCHEMA, timeout_seconds=TIMEOUT_SECONDS)
    if as_json:
        echo(json.dumps(document))
        return
    moved = f"migrated to {document['to_name']}" if document["to_name"] else ""
    own = (node.name or "this node", document["phase"], str(document["epoch"]), moved)
    rows = [own, *map(_row, document["others"])]
    echo(table(("NODE", "STATE", "EPOCH", "REASON"), rows, right=(2,)))


@click.command()
@click.argument("job")
@click.option(
    "--powered-off",
    "off",
    multiple=True,
    metavar="NODE",
    help="Confirm that NODE is powered off. Repeatable.",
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
    reclaim before it starts any job.

    \b
      esnode job where counter
      esnode job reclaim counter --powered-off gpu-07 --evidence "outlet 7 switched off"

    Exit codes: 0 queued on this node, 1 rejected, 2 usage error, 4 permission denied.
    """
    from cluster.base.ids import NodeId
    from cluster.identity.operator_records import OpaqueCommand
    from cluster.rack.migration.commands import Reclaim, encode_workload_command
    from esnode.client import request_document

    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    job_id = find_job(session.endpoint, job)
    document = request_document(
        session.endpoint,
        f"{PATH}/{job_id}/whereabouts",
        schema=SCHEMA,
        timeout_seconds=TIMEOUT_SECONDS,
    )
    _check(document, off)
    name = f"job {job_id} ({document['name']})"
    epochs = [
        other[key] or 0 for other in document["others"] for key in ("epoch", "reclaimed_epoch")
    ]
    epoch = max(document["epoch"], *epochs) + EPOCHS_AHEAD
    note(
        f"{name}: migrated to {document['to_name']} as epoch {document['epoch']}; no "
        "responding node owns it"
    )
    confirm(
        f"Confirm that {', '.join(off)} is powered off, and resume {name} here?", is_sure=is_sure
    )
    command = Reclaim(
        job=job_id,
        epoch=epoch,
        from_node=NodeId.parse(document["to_node"]),
        to_node=NodeId.parse(document["node"]),
        evidence=evidence,
    )
    kind, body = encode_workload_command(command)
    print_accepted(session.submit(OpaqueCommand(kind=kind, body=body)), as_json=as_json)
    ends = monotonic_seconds() + FOLLOW_SECONDS
    while monotonic_seconds() < ends:
        if fetch_job(session.endpoint, job_id)["epoch"] >= epoch:
            note(f"{name} was reclaimed by this node, as epoch {epoch}")
            return
        time.sleep(0.2)
    note(f"{name}: the reclaim has not been applied yet; check `esnode job show {job_id}`")
    ctx.exit(EXIT_DEGRADED)


def _check(document: dict[str, Any], off: tuple[str, ...]) -> None:
    """Exit unless every possible owner of the job is confirmed to be powered off."""
    if document["phase"] not in ("handed", "gone"):
        fail(f"this node has the job: it is {document['phase']} here", code=EXIT_DEGRADED)
    if not document["is_spec_known"]:
        fail("cannot reclaim the job: this node does not have its spec", code=EXIT_DEGRADED)
    others = document["others"]
    names = [other["name"] for other in others] + [document["to_name"]]
    for name in off:
        if name not in names:
            fail(f"no node {name!r}; `esnode cluster members` lists them", code=EXIT_USAGE)
    for other in others:
        if other["phase"] in OWNING_PHASES:
            line = f"{other['name']} owns the job ({other['phase']}, epoch {other['epoch']})"
            fail(f"{line}; nothing to reclaim", code=EXIT_DEGRADED)
        if other["phase"] == "ended":
            fail(f"the job ended on {other['name']}; nothing to reclaim", code=EXIT_DEGRADED)
    to = next((other for other in others if other["node"] == document["to_node"]), None)
    if to is not None and not to["trouble"] and document["to_name"] not in off:
        fail(
            f"the job migrated to {to['name']}, where it is {to['phase'] or 'not known'}: run "
            f"`esnode job where` on {to['name']}",
            code=EXIT_DEGRADED,
        )
    alive = [other["name"] for other in others if not other["trouble"] and other["name"] in off]
    if alive:
        fail(f"{', '.join(alive)} is responding, so it is not powered off", code=EXIT_DEGRADED)
    silent = [other["name"] for other in others if other["trouble"] and other["name"] not in off]
    if document["to_name"] not in off and document["to_name"] not in silent:
        silent = [document["to_name"], *silent]
    if silent:
        fail(
            f"{', '.join(silent)} is unreachable and may still be running the job. Verify at its "
            "BMC or outlet that it is off, then pass --powered-off NODE",
            code=EXIT_USAGE,
        )


def _row(entry: dict[str, Any]) -> tuple[str, ...]:
    if entry["trouble"]:
        return (entry["name"], "no answer", UNKNOWN, entry["trouble"])
    if not entry["phase"]:
        return (entry["name"], "no record", UNKNOWN, "")
    return (entry["name"], entry["phase"], str(entry["epoch"]), "")
