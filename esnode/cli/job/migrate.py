"""``esnode migrate`` and ``esnode migrations``."""

import datetime
import json
import shlex
import time
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.job.client import PATH, find_job
from esnode.cli.job.placement_table import options_text
from esnode.cli.job.routing import locate_job, with_routing
from esnode.cli.job.trace import saying_where
from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.interrupts import saying_what_goes_on
from esnode.cli.shared.options import control_door, tells_errors_in_one_line, with_socket
from esnode.cli.shared.text import UNKNOWN, duration, say, size, table
from esnode.runtime.clock import monotonic_seconds, unix_seconds

if TYPE_CHECKING:
    from esnode.client import Door

MOVES_PATH = "/v1/migrations"
MOVES_SCHEMA = "esnode.migrations/"
OPTIONS_SCHEMA = "esnode.migration_options/"
PLACE_SECONDS = 60.0
"""The agent asks up to three nodes for a place, one after another, and bounds each."""
LOOK_SECONDS = 0.3
FOLLOW_SECONDS = 30.0
SHORT = 8
HELD_UP = {
    "reserving": "keeps no place yet", "stopping": "does not answer now",
    "staging": "does not fetch its data", "committing": "does not take it yet",
}  # fmt: skip
"""What the trouble with the other node means in each step."""
COPY_OVER = ("replaced", "given up")
"""The last stages of a second copy: as wanted, and not."""


@click.command()
@click.argument("job")
@click.option("--to", metavar="NODE", help="Where to; else the best node is looked for.")
@click.option("--dry-run", is_flag=True, help="Only show which nodes could take it, and why not.")
@click.option("--no-wait", is_flag=True, help="Do not wait until the other node has it.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")
@with_routing
@click.pass_context
@tells_errors_in_one_line
def migrate(
    ctx: click.Context,
    job: str,
    to: str | None,
    socket_path: str | None,
    *,
    dry_run: bool,
    no_wait: bool,
    as_json: bool,
) -> None:
    """Migrate JOB from its current node to another node.

    The destination reserves resources first. The job then checkpoints and stops, its checkpoint is
    copied, and ownership is transferred, so it never runs twice. If a step before the transfer
    fails, the job stays on its node.

    A model server with `engine.replicated: true` keeps serving until its replacement is healthy.

    \b
      esnode migrate ticker --dry-run
      esnode migrate ticker --to n2

    Exit codes: 0 migrated (or --no-wait), 1 not migrated or the job failed to write a checkpoint,
    2 usage, 3 agent unreachable, 4 not allowed.
    """
    from esnode.client import ask

    found = locate_job(ctx, socket_path, job)
    door, job_id = found.owner.door, found.id
    order = {"dry_run": dry_run, **({"to": to} if to else {})}
    send = partial(ask, door, f"{PATH}/{job_id}/move", order=order, timeout_seconds=PLACE_SECONDS)
    if dry_run:
        document = send(schema=OPTIONS_SCHEMA)
        say(json.dumps(document) if as_json else options_text(document))
        return
    again = f"esnode migrate {job_id}" + (f" --to {shlex.quote(to)}" if to else "")
    with saying_where(door, job_id, again, to=to):
        document = send(schema=MOVES_SCHEMA)
    trip = document["migrations"][0]
    with saying_what_goes_on(
        f"{trip['name']} goes on to {trip['to_name']}: `esnode migrations` shows how far"
    ):
        if not no_wait:
            # Of a server that goes on here until another copy answers, the steps are that copy's.
            trip = _follow(door, trip, is_shown=not as_json and trip["job"] == job_id)
        if trip["job"] != job_id:
            _end_of_copy(ctx, door, trip, is_waiting=not no_wait, as_json=as_json)
            return
    if as_json:
        say(json.dumps({"schema": document["schema"], "migrations": [trip]}))
    else:
        say(_ending(trip))
    if trip["outcome"] not in ("released", None) or trip.get("is_save_failed"):
        ctx.exit(EXIT_DEGRADED)


@click.command()
@click.argument("job", required=False)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")
@with_socket
@click.pass_context
@tells_errors_in_one_line
def migrations(
    ctx: click.Context, job: str | None, socket_path: str | None, *, as_json: bool
) -> None:
    """Show which jobs go, or went, from this node to others, and what is kept for jobs of others.

    \b
      esnode migrations
      esnode migrations ticker
    """
    from esnode.client import ask

    door = control_door(ctx, socket_path)
    document = ask(door, MOVES_PATH, schema=MOVES_SCHEMA)
    if job is not None:
        job_id = find_job(door, job)
        document["migrations"] = [one for one in document["migrations"] if one["job"] == job_id]
        for name in ("places", "held"):
            document[name] = [one for one in document[name] if one["job"] == job_id]
        document["replacements"] = [
            one for one in document.get("replacements", ()) if job_id in (one["job"], one["copy"])
        ]
    if as_json:
        say(json.dumps(document))
        return
    replacements = document.get("replacements", ())
    if not replacements and not any(document[one] for one in ("migrations", "places", "held")):
        say("no job goes, or went, from this node to another since the agent began")
        return
    if document["migrations"]:
        rows = [_row(one) for one in document["migrations"]]
        say(table(("JOB", "NAME", "TO", "STEP", "TOOK", "DATA", "WHY"), rows, right=(4, 5)))
    for one in replacements:
        say(_copy_line(one))
    for one in document["held"]:
        say(f"job {one['job'][-SHORT:]} should leave ({one['cause']}): {one['reason']}")
    for one in document["places"]:
        say(
            f"a place is kept for job {one['job'][-SHORT:]} of {one['from_name']}"
            f" (for {one['left_seconds']:.0f} s more)"
        )


def _follow(door: "Door", trip: dict[str, Any], *, is_shown: bool) -> dict[str, Any]:
    """Until it has ended; each step is told as it begins."""
    told = ""
    began: tuple[float, int] | None = None
    while True:
        line = _progress(trip)
        verified, now = trip["verified_bytes"], monotonic_seconds()
        if trip["step"] == "staging" and verified is not None and not trip["detail"]:
            began = began or (now, verified)
            line += _rate(verified - began[1], trip["checkpoint_bytes"] - verified, now - began[0])
        if is_shown and line != told:
            say(line, err=True)
            told = line
        if trip["outcome"] is not None:
            return trip
        time.sleep(LOOK_SECONDS)
        found = _look(door)["migrations"]
        same = [one for one in found if one["decision"] == trip["decision"]]
        if not same:
            fail(
                "the agent has restarted meanwhile; `esnode migrations` shows what goes on",
                code=EXIT_DEGRADED,
            )
        trip = same[0]


def _look(door: "Door") -> dict[str, Any]:
    """How far everything is; a busy agent that is late once does not end the watching."""
    from esnode.client import ask

    return ask(door, MOVES_PATH, schema=MOVES_SCHEMA, timeout_seconds=FOLLOW_SECONDS)


def _end_of_copy(
    ctx: click.Context, door: "Door", trip: dict[str, Any], *, is_waiting: bool, as_json: bool
) -> None:
    """Of a server that may serve twice: until its second copy has taken its place, or has not."""
    told = ""
    is_given = trip["outcome"] in ("released", None)
    while True:
        document = _look(door)
        found = [one for one in document.get("replacements", ()) if one["copy"] == trip["job"]]
        line = _copy_line(found[0]) if found else f"{trip['name']}: its second copy is placed"
        is_over = bool(found) and found[0]["stage"] in COPY_OVER
        if is_over or not is_given or not is_waiting:
            break
        if line != told and not as_json:
            say(line, err=True)
            told = line
        time.sleep(LOOK_SECONDS)
    if as_json:
        document = {"schema": document["schema"], "migrations": [trip], "replacements": found}
        say(json.dumps(document))
    else:
        say(line if is_given else f"{trip['name']} was not migrated: {trip['detail']}")
    if not is_given or (is_over and found[0]["stage"] != COPY_OVER[0]):
        ctx.exit(EXIT_DEGRADED)


def _copy_line(one: dict[str, Any]) -> str:
    """How far a second copy of a server is."""
    first, second = one["job"][-SHORT:], one["copy"][-SHORT:]
    at = f" at {one['to_name']}" if one["to_name"] else ""
    detail = f": {one['detail']}" if one["detail"] else ""
    match one["stage"]:
        case "replaced":
            return f"{one['name']}: job {second}{at} has taken the place of job {first}"
        case "given up":
            return f"{one['name']}: job {first} stays; its second copy {second}{at} failed{detail}"
        case "draining" | "stopping":
            return f"{one['name']}: job {second}{at} answers; job {first} is {one['stage']}{detail}"
        case _:
            pass
    return f"{one['name']}: job {first} serves on; its second copy {second}{at} starts{detail}"


def _progress(trip: dict[str, Any]) -> str:
    line = f"{trip['name']}: {trip['step']}"
    total, verified = trip["checkpoint_bytes"], trip["verified_bytes"]
    if trip["step"] == "staging" and total:
        share = "" if verified is None else f" {100 * verified / total:.0f} %"
        line += f"{share} of {size(total)}"
    if trip.get("waiting_for"):
        line += f": {trip['waiting_for']}"
    if trip["detail"] and trip["step"] in HELD_UP:
        line += f": {trip['to_name']} {HELD_UP[trip['step']]}: {trip['detail']}"
    return line


def _rate(done_bytes: int, left_bytes: int, seconds: float) -> str:
    """How fast it goes, and how long it will take; nothing before that can be said."""
    if seconds < 1.0 or done_bytes <= 0:
        return ""
    rate = done_bytes / seconds
    return f", {size(rate)}/s, {duration(left_bytes / rate)} left"


def _ending(trip: dict[str, Any]) -> str:
    job, to = f"job {trip['job']} ({trip['name']})", trip["to_name"]
    match trip["outcome"]:
        case "released":
            return f"{job} migrated to {to}{_loss(trip)}"
        case "reowned":
            return f"{job} was not migrated: {to} declined it: {trip['detail']}{_loss(trip)}"
        case "aborted":
            return f"{job} was not migrated: {trip['detail']}{_loss(trip)}"
        case _:
            pass
    return f"{job} is on its way to {to}; `esnode migrations` shows how far"


def _loss(trip: dict[str, Any]) -> str:
    """What its stop has cost the job; nothing where it had saved its state."""
    return f"; {trip['loss']}" if trip.get("loss") else ""


def _row(one: dict[str, Any]) -> tuple[str, ...]:
    took = sum(one["step_seconds"].values())  # of steps that are over
    if one["outcome"] is None and one["began_at"] is not None:
        began = datetime.datetime.fromisoformat(one["began_at"]).timestamp()
        took = max(0.0, unix_seconds() - began)
    data = UNKNOWN if one["checkpoint_bytes"] is None else size(one["checkpoint_bytes"])
    step = one["outcome"] or one["step"]
    why = one["reason"] + (f"; {one['detail']}" if one["detail"] else "") + _loss(one)
    return (one["job"][-SHORT:], one["name"], one["to_name"], step, duration(took), data, why)
