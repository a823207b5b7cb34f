"""``esnode migrate`` and ``esnode migrations``.

A migration ends with one of three outcomes: ``released`` (the destination has the job), ``reowned``
(the destination declined it, and the source took it back) or ``aborted``. A replicated server is
not moved but *replaced* by a copy on the other node.

In the document of `migrations`, `places` lists this node's reservations for incoming jobs, and
`held` lists the jobs that should leave but cannot.
"""

import datetime
import json
import math
from typing import TYPE_CHECKING, Any, cast

import click

from cluster.migration.effects import MigrationStep
from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.base.text import UNKNOWN, duration, size
from esnode.cli.jobs.placement_table import options_text
from esnode.cli.jobs.routing import job_operator, locate_job, with_routing
from esnode.cli.jobs.scheduler_jobs import migrate_run, migration_table
from esnode.cli.shared.context import EXIT_DEGRADED
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.options import control_endpoint, exits_on_error, note, with_socket
from esnode.cli.shared.plans import final_document
from esnode.cli.shared.text import echo
from esnode.jobs.migration.step_names import step_text
from esnode.model.documents.migrations import (
    MigrationList,
    MigrationReport,
    MigrationRow,
    ReplacementRow,
)
from esnode.model.job_states import ReplacementStage
from esnode.model.routes.migration import MIGRATIONS
from esnode.sdk.base.progress import Progress
from esnode.sdk.jobs.found_jobs import LocatedJob
from esnode.sdk.jobs.scheduler_runs import find_runs
from esnode.views.text.text import table

if TYPE_CHECKING:
    from esnode.sdk.jobs.migration import MigrationPlan
    from esnode.sdk.operator import Operator

POLL_SECONDS = 0.3
SHORT = 8
"""The number of trailing characters of a job ID that are shown."""
STALL_MESSAGES: dict[str, str] = {
    MigrationStep.RESERVING: "has not reserved resources yet",
    MigrationStep.STOPPING: "is not responding",
    MigrationStep.STAGING: "is not fetching the checkpoint",
    MigrationStep.COMMITTING: "has not accepted the job yet",
}
"""Describes a stalled destination, by migration step."""


@click.command()
@click.argument("job")
@click.option("--to", metavar="NODE", help="Destination; default: the best-scoring node.")
@click.option("--dry-run", is_flag=True, help="Show candidate nodes without migrating.")
@click.option("--no-wait", is_flag=True, help="Do not wait for the migration to finish.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")
@with_routing
@click.pass_context
@exits_on_error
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

    JOB may also be a Slurm job id or NAMESPACE/POD that has opted in. Its scheduler restarts it,
    --to takes a Slurm node name, and a dry run exits 1 if the job cannot migrate.

    \b
      esnode job migrate ticker --dry-run
      esnode job migrate ticker --to n2

    Exit codes: 0 migrated (or --no-wait), 1 not migrated or the job failed to write a checkpoint,
    2 usage, 3 agent unreachable, 4 not allowed. A dry run exits 0 even if no node qualifies.
    """
    body = {"dry_run": dry_run, **({"to": to} if to else {})}
    local = control_endpoint(ctx, socket_path)
    if runs := find_runs(local, job):
        migrate_run(ctx, local, runs, body, waits=not no_wait, as_json=as_json)
        return
    operator = job_operator(ctx, socket_path)
    plan = operator.plan_migration(job, to=to)
    if dry_run:
        options = plan.fetch_options()
        echo(json.dumps(options) if as_json else options_text(options))
        return
    document = _apply(operator, plan, timeout_seconds=0)
    migration = document["migrations"][0]
    if not no_wait:
        printer = (lambda _: None) if as_json else _MigrationPrinter(plan.job.id)
        with message_on_interrupt(
            f"{migration['name']} is still migrating to {migration['to_name']}; "
            "see `esnode migrations`"
        ):
            document = _apply(
                operator,
                plan,
                timeout_seconds=math.inf,
                poll_seconds=POLL_SECONDS,
                on_progress=printer,
            )
        migration = document["migrations"][0]

    is_aborted = migration["outcome"] not in (MigrationStep.RELEASED, None)
    if "replacements" in document:
        if is_aborted:
            line = f"{migration['name']} was not migrated: {migration['detail']}"
        else:
            line = _replacement_line(document)
        is_failed = any(
            entry["stage"] == ReplacementStage.GIVEN_UP for entry in document["replacements"]
        )
    else:
        line = _outcome_line(migration)
        is_failed = bool(migration.get("is_save_failed"))
    echo(json.dumps(document) if as_json else line)
    if is_aborted or is_failed:
        ctx.exit(EXIT_DEGRADED)


@click.command()
@click.argument("job", required=False)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")
@with_socket
@click.pass_context
@exits_on_error
def migrations(
    ctx: click.Context, job: str | None, socket_path: str | None, *, as_json: bool
) -> None:
    """List migrations from this node, and reservations for incoming jobs.

    With JOB, list the migrations of that job, from every node that has had it.

    \b
      esnode migrations
      esnode migrations ticker
    """
    from esnode.client.routes import fetch

    endpoint = control_endpoint(ctx, socket_path)
    document = fetch(endpoint, MIGRATIONS)
    scheduled = document.get("scheduler_migrations", [])
    # In the document, `places` are the reservations for incoming jobs, and `held` are the jobs that
    # should leave but cannot.
    if job is not None:
        # The slice assignment also changes the document, which --json prints.
        scheduled[:] = [entry for entry in scheduled if entry["job"] == job]
        job_id = job
        if not scheduled:
            located = locate_job(ctx, socket_path, job, with_history=True)
            job_id = located.id
            _add_other_nodes(document, located)
        document["migrations"] = [
            migration for migration in document["migrations"] if migration["job"] == job_id
        ]
        document["places"] = [entry for entry in document["places"] if entry["job"] == job_id]
        document["held"] = [entry for entry in document["held"] if entry["job"] == job_id]
        document["replacements"] = [
            entry
            for entry in document.get("replacements", ())
            if job_id in (entry["job"], entry["copy"])
        ]
    if as_json:
        echo(json.dumps(document))
        return

    replacements = document.get("replacements", ())
    if scheduled:
        echo(migration_table(scheduled))
    elif not (replacements or document["migrations"] or document["places"] or document["held"]):
        echo(
            "no migrations of this job since the agents started"
            if job
            else "no migrations from this node since the agent started"
        )
        return
    if document["migrations"]:
        rows = [_row(migration) for migration in document["migrations"]]
        echo(table(("JOB", "NAME", "TO", "STEP", "TOOK", "DATA", "REASON"), rows, right=(4, 5)))
    for replacement in replacements:
        echo(_copy_line(replacement))
    for blocked in document["held"]:
        echo(
            f"job {blocked['job'][-SHORT:]} should leave ({blocked['cause']}): {blocked['reason']}"
        )
    for reservation in document["places"]:
        echo(
            f"resources are reserved for job {reservation['job'][-SHORT:]} "
            f"from {reservation['from_name']} (for {reservation['left_seconds']:.0f} s more)"
        )


def _add_other_nodes(document: MigrationList, job: LocatedJob) -> None:
    from esnode.client import AgentRefused, AgentUnreachable
    from esnode.client.routes import fetch

    if job.unreachable:
        note(f"note: no answer from {job.unreachable}")
    for node in job.nodes:
        if not node.is_remote or node.is_unreachable:
            continue
        try:
            other = fetch(node.endpoint, MIGRATIONS)
        except (AgentRefused, AgentUnreachable) as error:
            note(f"note: migrations from {node.name} are missing: {error}")
            continue
        document["migrations"] += other["migrations"]
        document["places"] += other["places"]
        document["held"] += other["held"]
        document.setdefault("replacements", []).extend(other.get("replacements", ()))


def _apply(operator: Operator, plan: MigrationPlan, **options: Any) -> MigrationReport:
    """Apply the plan, and return its document, also if the migration fails."""
    return cast("MigrationReport", final_document(operator, plan, **options))


class _MigrationPrinter:
    """Prints the progress of a migration, with its transfer rate."""

    def __init__(self, job_id: str) -> None:
        self._job_id = job_id
        self._printed = ""
        self._first: tuple[float, int] | None = None
        """The time and the verified bytes when the transfer was first seen."""

    def __call__(self, progress: Progress) -> None:
        document = progress.document
        if document is None:
            line = progress.message
        elif "replacements" in document:
            line = _replacement_line(cast("MigrationReport", document))
        elif (migration := cast("MigrationRow", document))["job"] == self._job_id:
            line = _progress(migration) + self._rate(migration)
        else:  # the steps of a replicated server's replacement
            return
        if line != self._printed:
            echo(line, err=True)
            self._printed = line

    def _rate(self, migration: MigrationRow) -> str:
        verified = migration["verified_bytes"]
        now = monotonic_seconds()
        if migration["step"] != MigrationStep.STAGING or verified is None or migration["detail"]:
            return ""
        self._first = self._first or (now, verified)
        began_at, first = self._first
        left_bytes = (migration["checkpoint_bytes"] or verified) - verified
        return _rate(verified - first, left_bytes, now - began_at)


def _replacement_line(document: MigrationReport) -> str:
    if document["replacements"]:
        return _copy_line(document["replacements"][0])
    return f"{document['migrations'][0]['name']}: its replacement is scheduled"


def _copy_line(replacement: ReplacementRow) -> str:
    """Format the progress of a replica replacement."""
    old = replacement["job"][-SHORT:]
    new = replacement["copy"][-SHORT:]
    place = f" at {replacement['to_name']}" if replacement["to_name"] else ""
    detail = f": {replacement['detail']}" if replacement["detail"] else ""
    match replacement["stage"]:
        case ReplacementStage.REPLACED:
            return f"{replacement['name']}: job {new}{place} has replaced job {old}"
        case ReplacementStage.GIVEN_UP:
            return (
                f"{replacement['name']}: job {old} stays; "
                f"its replacement {new}{place} failed{detail}"
            )
        case ReplacementStage.DRAINING | ReplacementStage.STOPPING:
            return (
                f"{replacement['name']}: job {new}{place} is healthy; "
                f"job {old} is {replacement['stage']}{detail}"
            )
        case _:
            pass
    return (
        f"{replacement['name']}: job {old} is still serving; its replacement {new}{place} is "
        f"starting{detail}"
    )


def _progress(migration: MigrationRow) -> str:
    line = f"{migration['name']}: {step_text(migration['step'])}"
    total = migration["checkpoint_bytes"]
    verified = migration["verified_bytes"]
    if migration["step"] == MigrationStep.STAGING and total:
        share = "" if verified is None else f" {100 * verified / total:.0f}%"
        line += f"{share} of {size(total)}"
    if migration.get("waiting_for"):
        line += f": {migration['waiting_for']}"
    if migration["detail"] and migration["step"] in STALL_MESSAGES:
        line += (
            f": {migration['to_name']} {STALL_MESSAGES[migration['step']]}: {migration['detail']}"
        )
    return line


def _rate(done_bytes: int, left_bytes: int, seconds: float) -> str:
    """Format the transfer rate and time left; empty until they can be estimated."""
    if seconds < 1.0 or done_bytes <= 0:
        return ""
    rate = done_bytes / seconds
    return f", {size(rate)}/s, {duration(left_bytes / rate)} left"


def _outcome_line(migration: MigrationRow) -> str:
    job = f"job {migration['job']} ({migration['name']})"
    to = migration["to_name"]
    match migration["outcome"]:
        case MigrationStep.RELEASED:
            return f"{job} migrated to {to}{_loss(migration)}"
        case MigrationStep.REOWNED:
            return (
                f"{job} was not migrated: {to} declined it: {migration['detail']}{_loss(migration)}"
            )
        case MigrationStep.ABORTED:
            return f"{job} was not migrated: {migration['detail']}{_loss(migration)}"
        case _:
            pass
    return f"{job} is migrating to {to}; see `esnode migrations`"


def _loss(migration: MigrationRow) -> str:
    """Describe lost progress; empty if the job checkpointed."""
    return f"; {migration['loss']}" if migration.get("loss") else ""


def _row(migration: MigrationRow) -> tuple[str, ...]:
    took = sum(migration["step_seconds"].values())  # completed steps only
    if migration["outcome"] is None and migration["began_at"] is not None:
        started_at = datetime.datetime.fromisoformat(migration["began_at"]).timestamp()
        took = max(0.0, unix_seconds() - started_at)
    data = UNKNOWN if migration["checkpoint_bytes"] is None else size(migration["checkpoint_bytes"])
    step = step_text(migration["outcome"] or migration["step"], migration.get("cause", ""))
    why = migration["reason"]
    if migration["detail"]:
        why += f"; {migration['detail']}"
    why += _loss(migration)
    return (
        migration["job"][-SHORT:],
        migration["name"],
        migration["to_name"],
        step,
        duration(took),
        data,
        why,
    )
