"""``esnode job stop``, ``cancel`` and ``resume``."""

import dataclasses
import json
import math
import secrets
from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

import click

from esnode.base.inputs.errors import shortened_list
from esnode.cli.jobs.many import Selector, all_or_none, cancel_many, state_option, with_selection
from esnode.cli.jobs.routing import job_operator, with_routing
from esnode.cli.jobs.submit.secrets import without_values
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_UNREACHABLE, fail
from esnode.cli.shared.exits import exit_code
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.options import exits_on_error, note
from esnode.cli.shared.text import echo
from esnode.jobs.model.name_patterns import is_pattern
from esnode.model.documents.jobs import JobDocument
from esnode.sdk.base.errors import EsnodeError, InvalidRequest
from esnode.views.text.jobs.table import job_state
from esnode.views.text.text import one_line

if TYPE_CHECKING:
    from collections.abc import Sequence

    from esnode.sdk.jobs.found_jobs import LocatedJob
    from esnode.sdk.jobs.job_control import ResumePlan, StopPlan
    from esnode.sdk.operator import Operator


POLL_SECONDS = 0.3

_jobs = click.argument("jobs", nargs=-1, required=True, metavar="JOB...")
_reason = click.option("--reason", metavar="TEXT", help="Recorded with the job.")
_json = click.option("--json", "as_json", is_flag=True, help="Print one JSON document per job.")


@click.command()
@_jobs
@click.option("--requeue", "is_requeued", is_flag=True, help="Queue the job again afterwards.")
@click.option(
    "--wait/--no-wait",
    default=None,
    help="Wait until the job has stopped. Default: wait for jobs that checkpoint, unless --json.",
)
@_reason
@_json
@with_routing
@click.pass_context
@exits_on_error
def stop(
    ctx: click.Context,
    jobs: tuple[str, ...],
    socket_path: str | None,
    reason: str | None,
    *,
    is_requeued: bool,
    as_json: bool,
    wait: bool | None = None,
) -> None:
    """Stop jobs gracefully, on any node. `esnode job resume` continues them.

    A model server is drained and a checkpointing job saves. The job then gets its stop signal, and
    SIGKILL after `stop.grace`. Lost progress is reported. A stopped job keeps its backup on a peer,
    but a checkpoint that is not on shared storage exists only on the job's node.

    \b
      esnode job stop train
      esnode job stop --requeue train
    """
    operator = job_operator(ctx, socket_path)
    with all_or_none(jobs, "stopped"):
        plans = [
            operator.plan_job_stop(job, requeue=is_requeued, reason=reason or "") for job in jobs
        ]
    if as_json and wait is None:
        wait = False
    _apply_all(ctx, operator, plans, as_json=as_json, wait=wait)


@click.command()
@click.argument("jobs", nargs=-1, metavar="[JOB]...")
@with_selection
@state_option
@click.option(
    "--delete-files",
    is_flag=True,
    help="Also delete the job's private directory and logs, even if the job has already ended.",
)
@_reason
@_json
@with_routing
@click.pass_context
@exits_on_error
def cancel(
    ctx: click.Context,
    jobs: tuple[str, ...],
    socket_path: str | None,
    reason: str | None,
    *,
    as_json: bool,
    delete_files: bool = False,
    users: tuple[str, ...] = (),
    is_own: bool = False,
    state: str | None = None,
    dry_run: bool = False,
) -> None:
    """Cancel jobs, on any node, without draining or a checkpoint. They cannot be resumed.

    JOB may be a pattern. A pattern or --state selects among your own jobs, unless --user is given.
    A job that waits for `job resume` needs its exact name, its ID or --state stopped.

    \b
      esnode job cancel train
      esnode job cancel 'sweep*'
      esnode job cancel --me --state queued
      esnode job cancel --delete-files train
    """
    selector = Selector(jobs, users, is_own, state, dry_run)
    if selector.is_bulk or dry_run or not jobs:
        if delete_files and (selector.is_bulk or dry_run):
            raise click.UsageError("--delete-files takes only exact names or IDs, and no --dry-run")
        cancel_many(ctx, socket_path, selector, reason or "cancelled", as_json=as_json)
        return
    operator = job_operator(ctx, socket_path)
    with all_or_none(jobs, "cancelled"):
        plans = [
            operator.plan_job_cancellation(
                job, reason=reason or "cancelled", delete_files=delete_files
            )
            for job in jobs
        ]
    suffix = "; its files are deleted" if delete_files else ""
    _apply_all(ctx, operator, plans, as_json=as_json, wait=delete_files, suffix=suffix)


@click.command()
@_jobs
@click.option("--restart", is_flag=True, help="Allow a job without a checkpoint to start over.")
@click.option("--dry-run", is_flag=True, help="List the jobs, and change nothing.")
@_json
@with_routing
@click.pass_context
@exits_on_error
def resume(
    ctx: click.Context,
    jobs: tuple[str, ...],
    socket_path: str | None,
    *,
    restart: bool,
    as_json: bool,
    dry_run: bool = False,
) -> None:
    """Queue stopped or failed jobs again, on any node.

    A job keeps its id, logs and working directory, and continues from its checkpoint. A job that
    checkpoints can be resumed even if it has succeeded. A stopped job is kept until it is
    cancelled.

    The job takes your present code and configuration. After a time limit it keeps the submitted
    files, unless you add --restart. A job that was held for a missing file always keeps them, once
    you have restored that file.

    A pattern selects your jobs that failed, were stopped or were interrupted. It leaves out the
    same jobs as `esnode job wait`: those that you have cancelled or corrected, and old ones.

    \b
      esnode job resume train
      esnode job resume --restart 'sweep*'
    """
    from esnode.sdk.jobs.job_control import resume_plan

    operator = job_operator(ctx, socket_path)
    with all_or_none(jobs, "resumed"):
        plans = [
            operator.plan_job_resume(job, restart=restart) for job in jobs if not is_pattern(job)
        ]
    matching, code = _resumable_jobs(operator, list(filter(is_pattern, jobs)))
    named_ids = {plan.job.id for plan in plans}
    plans += [resume_plan(job, restart=restart) for job in matching if job.id not in named_ids]
    if not plans:
        problem = f"you have no failed or stopped job named {' or '.join(map(repr, jobs))}"
        where = " on the nodes that answered" if code else ""
        fail(f"{problem}{where}. See `esnode jobs --me --all`.", code=code or EXIT_DEGRADED)
    if dry_run:
        for plan in plans:
            job_id, name = plan.job.id, plan.job.owner.record["name"]
            line = f"job {job_id} ({name}) would be resumed"
            echo(json.dumps({"id": job_id, "name": name}) if as_json else one_line(line))
        ctx.exit(code)
    batch = secrets.token_hex(8)
    plans = [dataclasses.replace(plan, batch=batch) for plan in plans]
    _apply_all(ctx, operator, plans, as_json=as_json, code=code, is_resume=True)


def _resumable_jobs(operator: Operator, patterns: list[str]) -> tuple[list[LocatedJob], int]:
    """Return the patterns' jobs, and the exit code that applies even if all of them resume."""
    from esnode.sdk.jobs.resume_selection import select_for_resume
    from esnode.sdk.operator import session_of

    if not patterns:
        return [], 0
    selection = select_for_resume(session_of(operator), patterns)
    for line in selection.notes:
        note(one_line(line))
    if selection.unreachable:
        note(f"esnode: jobs on {', '.join(selection.unreachable)} are left out: no answer")
    return selection.jobs, EXIT_UNREACHABLE if selection.unreachable else 0


def _apply_all(
    ctx: click.Context,
    operator: Operator,
    plans: Sequence[StopPlan | ResumePlan],
    *,
    as_json: bool,
    wait: bool | None = False,
    suffix: str = "",
    code: int = 0,
    is_resume: bool = False,
) -> None:
    """Send a request for every job, even if one fails, and print the results.

    With `wait` as None, wait only for the jobs that checkpoint. `suffix` ends each job's line.
    `code` is the exit code if no request fails.
    """

    def apply(plan: StopPlan | ResumePlan, seconds: float) -> JobDocument:
        job_id = plan.job.id
        with message_on_interrupt(
            f"Job {job_id} is still stopping; see `esnode job show {job_id}`."
        ):
            outcome = operator.apply(
                plan,
                timeout_seconds=seconds,
                step_timeout_seconds=math.inf,
                poll_seconds=POLL_SECONDS,
            )
            # A `CancelledJob` lacks the keys that are read with `get`.
            return cast("JobDocument", outcome.document)

    accepted = []
    # Send all requests without waiting first, so that the jobs stop in parallel.
    for plan in plans:
        try:
            accepted.append((plan, apply(plan, 0)))
        except EsnodeError as error:
            note(f"esnode: {error}")
            code = EXIT_DEGRADED if isinstance(error, InvalidRequest) else exit_code(error)

    # After a stop or a cancellation, `changed_files` describes the job's last attempt.
    resumed = [job for _, job in accepted if is_resume]
    for line in dict.fromkeys(line for job in resumed for line in _file_notes(job)):
        note(one_line(line))
    for plan, accepted_state in accepted:
        spec = accepted_state.get("spec")
        has_app_checkpoint = spec is not None and spec.get("checkpoint", {}).get("class") == "app"
        job = plan.job
        if warning := accepted_state.get("stop_warning"):
            note(f"warning: job {job.id}: {one_line(warning)}")
        final_state = (
            apply(plan, math.inf)
            if wait or (wait is None and has_app_checkpoint)
            else accepted_state
        )
        line = f"job {job.id} ({final_state['name']}) is {job_state(final_state)}"
        if job.owner.is_remote:
            line += f" on {job.owner.name}"
        if final_state.get("trouble"):
            line += f": {final_state['trouble']}"
        # Mention lost progress only if it was lost while this command waited.
        if final_state.get("progress_lost_at") != accepted_state.get("progress_lost_at"):
            line += f"; {final_state['progress_lost']}"
        echo(json.dumps(without_values(final_state)) if as_json else one_line(line + suffix))
    ctx.exit(code)


def _file_notes(job: JobDocument) -> Iterator[str]:
    """Say which files a resume has changed for the job."""
    if changed := job.get("changed_files"):
        paths = shortened_list(changed, is_literal=True)
        yield f"note: the resume takes the present version of {paths}"
    if warning := job.get("files_warning"):
        yield f"warning: {warning}"
