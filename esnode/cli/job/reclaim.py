"""`esnode job where` and `reclaim`: who has a job, and taking it back from a machine that is off.

Its own file because a job that was given away must never run twice: whoever wants it back shows
that nobody who answers has it, and vouches for everybody who does not. It must not know how a job
is started again.
"""

import json
import time
from typing import Any

import click

from esnode.cli.cluster.admission import speaker, tell, with_orders
from esnode.cli.job.client import PATH, fetch_job, find_job
from esnode.cli.job.routing import locate_job, with_routing
from esnode.cli.job.trace import TIMEOUT_SECONDS
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.options import ask_first, note, tells_errors_in_one_line, with_yes
from esnode.cli.shared.text import UNKNOWN, say, table
from esnode.runtime.clock import monotonic_seconds

SCHEMA = "esnode.job_whereabouts/"
EPOCHS_AHEAD = 1000
"""Beyond every epoch that is known: whoever is off can have given it on a few times."""
FOLLOW_SECONDS = 10.0
HAVING = ("queued", "running", "stopping", "handed")


@click.command()
@click.argument("job")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")
@with_routing
@click.pass_context
@tells_errors_in_one_line
def where(ctx: click.Context, job: str, socket_path: str | None, *, as_json: bool) -> None:
    """Show the state of JOB on every node of the cluster.

    \b
      esnode job where ticker
    """
    from esnode.client import ask

    found = locate_job(ctx, socket_path, job)
    # Any node that knows the job can query the others, also while the owner is down.
    reachable = [node for node in found.nodes if not node.record.get("is_unreachable")]
    node = next((node for node in reachable if not node.is_remote), reachable[-1])
    path = f"{PATH}/{found.id}/whereabouts"
    document = ask(node.door, path, schema=SCHEMA, timeout_seconds=TIMEOUT_SECONDS)
    if as_json:
        say(json.dumps(document))
        return
    moved = f"migrated to {document['to_name']}" if document["to_name"] else ""
    own = (node.name or "this node", document["phase"], str(document["epoch"]), moved)
    rows = [own, *map(_row, document["others"])]
    say(table(("NODE", "STATE", "EPOCH", "WHY"), rows, right=(2,)))


@click.command()
@click.argument("job")
@click.option(
    "--powered-off",
    "off",
    multiple=True,
    metavar="NODE",
    help="Your word that the machine of NODE is off. May be given several times.",
)
@click.option("--evidence", default="", metavar="TEXT", help="How you know; kept in the log.")
@with_orders
@with_yes
@click.pass_context
@tells_errors_in_one_line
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
    """Take back JOB from a node that is off; it goes on here, from what is saved here.

    A node that is silent may still run it: only your word that its machine is off sets the job
    free. Every other node is asked first, and none that answers may have it. When the machine is
    back, it hears of this before it starts anything.

    \b
      esnode job where counter
      esnode job reclaim counter --powered-off gpu-07 --evidence "outlet 7 switched off"

    Exit codes: 0 it is queued here, 1 refused, 2 wrong usage, 4 not allowed.
    """
    from cluster.base.ids import NodeId
    from cluster.identity.operator_records import Other
    from cluster.rack.migration.commands import Reclaim, encode_decree
    from esnode.client import ask

    speaks = speaker(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    job_id = find_job(speaks.door, job)
    document = ask(
        speaks.door, f"{PATH}/{job_id}/whereabouts", schema=SCHEMA, timeout_seconds=TIMEOUT_SECONDS
    )
    _check(document, off)
    name = f"job {job_id} ({document['name']})"
    epochs = [one[key] or 0 for one in document["others"] for key in ("epoch", "reclaimed_epoch")]
    epoch = max(document["epoch"], *epochs) + EPOCHS_AHEAD
    note(f"{name}: given to {document['to_name']} as epoch {document['epoch']}; no node has it")
    ask_first(f"Is {', '.join(off)} off, and shall {name} go on here?", is_sure=is_sure)
    decree = Reclaim(
        job=job_id,
        epoch=epoch,
        from_node=NodeId.parse(document["to_node"]),
        to_node=NodeId.parse(document["node"]),
        evidence=evidence,
    )
    kind, body = encode_decree(decree)
    tell(speaks.say(Other(kind=kind, body=body)), as_json=as_json)
    ends = monotonic_seconds() + FOLLOW_SECONDS
    while monotonic_seconds() < ends:
        if fetch_job(speaks.door, job_id)["epoch"] >= epoch:
            note(f"{name} is this node's, as epoch {epoch}")
            return
        time.sleep(0.2)
    note(f"{name}: this node has not obeyed yet; `esnode job show {job_id}` says how it is")
    ctx.exit(EXIT_DEGRADED)


def _check(document: dict[str, Any], off: tuple[str, ...]) -> None:
    """Whether nobody can have the job but those who are off."""
    if document["phase"] not in ("handed", "gone"):
        fail(f"this node has the job: it is {document['phase']} here", code=EXIT_DEGRADED)
    if not document["is_spec_known"]:
        fail("this node does not know what the job is", code=EXIT_DEGRADED)
    others = document["others"]
    names = [one["name"] for one in others] + [document["to_name"]]
    for name in off:
        if name not in names:
            fail(f"no node {name!r}; `esnode cluster members` lists them", code=EXIT_USAGE)
    for one in others:
        if one["phase"] in HAVING:
            line = f"{one['name']} has it: it is {one['phase']} there, as epoch {one['epoch']}"
            fail(f"{line}; nothing is to be reclaimed", code=EXIT_DEGRADED)
        if one["phase"] == "ended":
            fail(f"it has ended at {one['name']}; nothing is to be reclaimed", code=EXIT_DEGRADED)
    to = next((one for one in others if one["node"] == document["to_node"]), None)
    if to is not None and not to["trouble"] and document["to_name"] not in off:
        fail(
            f"{to['name']} was given it, and it is {to['phase'] or 'not known'} there: "
            f"`esnode job where` on {to['name']} says more",
            code=EXIT_DEGRADED,
        )
    alive = [one["name"] for one in others if not one["trouble"] and one["name"] in off]
    if alive:
        fail(f"{', '.join(alive)} answers: it is not off", code=EXIT_DEGRADED)
    silent = [one["name"] for one in others if one["trouble"] and one["name"] not in off]
    if document["to_name"] not in off and document["to_name"] not in silent:
        silent = [document["to_name"], *silent]
    if silent:
        fail(
            f"{', '.join(silent)} does not answer, and may have the job: is the machine off? Look "
            "at its BMC or its outlet, and say --powered-off NODE; silence proves nothing",
            code=EXIT_USAGE,
        )


def _row(one: dict[str, Any]) -> tuple[str, ...]:
    if one["trouble"]:
        return (one["name"], "no answer", UNKNOWN, one["trouble"])
    if not one["phase"]:
        return (one["name"], "never had it", UNKNOWN, "")
    return (one["name"], one["phase"], str(one["epoch"]), "")
