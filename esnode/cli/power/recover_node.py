"""`esnode cluster recover`."""

import json
from collections.abc import Mapping, Sequence
from typing import cast

import click

from esnode.base.inputs.ranges import expand_names
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.options import (
    confirm,
    exits_on_error,
    note,
    with_operator_folder,
    with_socket,
    with_yes,
)
from esnode.cli.shared.plans import final_document, open_operator
from esnode.cli.shared.text import echo
from esnode.model.documents.migrations import RecoveredJob, RecoveryJob, RecoveryResult
from esnode.sdk.base.progress import Progress
from esnode.sdk.cluster.recovery import (
    KnownNode,
    has_no_start,
    job_action,
    resume_hints,
    stranded_job_notes,
)
from esnode.sdk.cluster.recovery_power import PowerRecovery
from esnode.views.text.text import one_line

_REPLACEMENT_NOTE = "until the new node confirms its cap, the budget shows as not enforced"


@click.command()
@click.argument("nodes", nargs=-1, required=True, metavar="NODE...")
@click.option("--powered-off", is_flag=True, help="Confirm that NODE is powered off.")
@click.option(
    "--replace-with",
    metavar="NEW",
    help="Node that takes the power slot; default: a new node with the same name.",
)
@click.option(
    "--also-off",
    multiple=True,
    metavar="OTHER",
    help="Confirm that OTHER is powered off too, but keep it as a member. Repeatable.",
)
@click.option("--evidence", default="", metavar="TEXT", help="How you verified it; logged.")
@click.option("--dry-run", is_flag=True, help="Preview only; change nothing.")
@click.option(
    "--timeout", default="60s", show_default=True, metavar="TIME", help="Limit for each step."
)
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.recovery/1).")
@with_socket
@with_operator_folder
@with_yes
@click.pass_context
@exits_on_error
def recover(
    ctx: click.Context,
    /,
    *,
    nodes: tuple[str, ...],
    powered_off: bool,
    replace_with: str | None,
    also_off: tuple[str, ...],
    evidence: str,
    dry_run: bool,
    timeout: str,
    as_json: bool,
    is_sure: bool,
    **keys: str | None,
) -> None:
    """Free the watts and the name of a dead NODE, and resume its jobs on other nodes.

    Stopped and failed jobs are recovered too, but not started.

    An unreachable node may still draw power and run its jobs. Verify at its BMC or outlet that it
    is off. NODE is a name or an ID; of two machines with one name, the unreachable one is meant.
    The command works on any node, shows a preview, and can be repeated after an interruption.

    \b
    esnode cluster recover gpu-07 --dry-run
    esnode cluster recover gpu-07 --powered-off --evidence "outlet 7 switched off"
    esnode cluster recover gpu-07 --powered-off --replace-with gpu-17

    Exit codes: 0 recovered, 1 a job or the watts were not recovered, 2 usage error, 3 agent
    unreachable, 4 permission denied.
    """
    seconds = seconds_of("--timeout", timeout)
    if not (powered_off or dry_run):
        fail(
            f"{', '.join(nodes)} may draw power and run jobs even if it is unreachable. Verify at "
            "its BMC or outlet that it is off, then pass --powered-off",
            code=EXIT_USAGE,
        )
    operator = open_operator(ctx, keys)
    if not dry_run:
        operator.require_permission()
    plan = operator.plan_recovery(
        powered_off=expand_names(nodes),
        also_off=expand_names(also_off),
        replace_with=replace_with,
        evidence=evidence,
        timeout_seconds=seconds,
    )
    echo(
        recovery_preview(plan.known, plan.power, plan.jobs, plan.missing, plan.usage.kept),
        err=as_json or not dry_run,
    )
    document = plan.preview
    for text in stranded_job_notes(document):
        note(f"note: {one_line(text)}")
    for text in plan.usage.warnings:
        note(f"warning: {one_line(text)}")
    if not dry_run:
        names = ", ".join(node.label for node in plan.known if node.id in plan.off)
        confirm(f"Confirm that {names} is powered off, and recover?", is_sure=is_sure)
        with message_on_interrupt("the recovery is incomplete; run the command again"):
            done = final_document(operator, plan, timeout_seconds=seconds, on_progress=_print)
            document = cast("RecoveryResult", done)
    jobs = document["jobs"]
    errors = document["power_errors"]
    if as_json:
        echo(json.dumps(document, indent=2))
    elif not dry_run:
        echo(recovery_outcome(list(plan.power), jobs, errors, plan.missing))
    # A preview succeeds if each job has a node to go to.
    is_done = all(job["to_node"] if dry_run else job["is_recovered"] for job in jobs)
    if errors or plan.missing or not is_done:
        ctx.exit(EXIT_DEGRADED)


def recovery_preview(
    known: Sequence[KnownNode],
    power: Mapping[KnownNode, Sequence[PowerRecovery]],
    jobs: Sequence[RecoveryJob],
    lost: Mapping[str, str],
    usage: Mapping[str, str] | None = None,
) -> str:
    """Describe what happens to each dead node, which is a key of `power`.

    `known` lists all nodes, so that a replacement with the same name can be pointed out. `lost`
    gives, by node id, the reason why a node's jobs are unknown, and `usage` where its usage stays.
    """
    lines = []
    for node, steps in power.items():
        lines.append(f"RECOVER {node.name}, ID {node.id}")
        lines += [
            f"  machine  {node.id[:8]} is the old {node.name}; {other.id[:8]} is the new one"
            for other in known
            if other.name == node.name and other.is_responding
        ]
        lines += [f"  power    {step.line}" for step in steps] or ["  power    nothing to free"]
        if any(step.replacement for step in steps):
            lines.append(f"  note     {_REPLACEMENT_NOTE}")
        member = "remove from the cluster and free the name" if node.serial else "already removed"
        lines.append(f"  member   {member}")
        if usage and node.id in usage:
            lines.append(f"  usage    {usage[node.id]}")
        job_lines = [
            f"  job      {_job_label(job)}: {one_line(job_action(job))}"
            for job in jobs
            if job["from_node"] == node.id
        ]
        if node.id in lost:
            job_lines.append(f"  jobs     {lost[node.id]}")
        lines += job_lines or ["  jobs     no queued, running or stopped job is known"]
    return "\n".join(lines)


def _job_label(job: RecoveryJob) -> str:
    return one_line(f"{job['name']} ({job['id']}, {job['user']})")


def recovery_outcome(
    dead: Sequence[KnownNode],
    jobs: Sequence[RecoveredJob],
    errors: Sequence[str],
    lost: Mapping[str, str],
) -> str:
    """Describe what a recovery did to the nodes, their power and their jobs."""
    lines = [f"{node.label} is removed and no longer holds its name" for node in dead]
    lines += [f"power was NOT recovered: {error}" for error in errors]
    lines += [f"jobs of {node.name}: {lost[node.id]}" for node in dead if node.id in lost]
    for job in jobs:
        if not job["is_recovered"]:
            lines.append(f"job {_job_label(job)} was NOT recovered: {one_line(job['reason'])}")
            if job["to_node"] is None and not job["may_have_ended"]:
                lines.append(
                    f"  if it must run again: esnode job cancel {job['id']}, then submit it to "
                    "another node"
                )
        elif result := job.get("recovered_as"):
            how = "To start it over: esnode job resume --restart"
            if job["resumes_from"] == "checkpoint":
                how = "To resume it from its checkpoint: esnode job resume"
            lines.append(
                f"job {_job_label(job)} is on {job['to_name']}, {result}. {how} {job['id']}"
            )
        elif has_no_start(job):
            lines.append(f"job {_job_label(job)} is on {job['to_name']}, interrupted")
        elif job["resumes_from"] == "interrupted":
            lines.append(
                f"job {_job_label(job)} is on {job['to_name']}, interrupted. To run it again: "
                f"esnode job resume --restart {job['id']}"
            )
        elif job.get("is_queued"):
            reason = one_line(job["wait_reason"]) or "it starts when its resources are free"
            lines.append(
                f"job {_job_label(job)} was recovered on {job['to_name']} and is queued, not "
                f"running yet: {reason}"
            )
        else:
            lines.append(f"job {_job_label(job)} was recovered on {job['to_name']}")
    lines += map(one_line, resume_hints([job for job in jobs if job["is_recovered"]]))
    return "\n".join(lines)


def _print(progress: Progress) -> None:
    note(f"note: {progress}" if progress.kind == "note" else progress.message)
