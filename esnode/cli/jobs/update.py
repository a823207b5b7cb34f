"""``esnode job update``."""

import copy
import json
import os
import sys
from typing import TYPE_CHECKING, Any, Unpack, cast

import click

from esnode.cli.jobs.routing import job_operator, with_routing
from esnode.cli.jobs.submit.secrets import without_values
from esnode.cli.jobs.submit.submission import is_of_this_machine
from esnode.cli.jobs.submit.submit_options import SubmitOptions
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import exits_on_error, note
from esnode.cli.shared.text import echo
from esnode.model.documents.jobs import JobDocument
from esnode.model.job_states import JobState, Phase
from esnode.views.text.text import one_line

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint
    from esnode.jobs.model.spec import JobSpec
    from esnode.model.documents.job_spec import SpecDocument
    from esnode.sdk.base.session import Session


@click.command()
@click.argument("job")
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]")
@click.option("--gpus", "-G", type=click.IntRange(0, 16), metavar="N", help="Number of GPUs.")
@click.option("--gpu-memory", metavar="SIZE", help="Least GPU memory, or a shared job's share.")
@click.option("--gpu-model", multiple=True, metavar="TEXT", help="GPU models to use. Repeatable.")
@click.option("--cpus", "-c", type=click.IntRange(0, 4096), metavar="N", help="CPU cores.")
@click.option("--mem", "memory", metavar="SIZE", help="Memory to reserve and limit to.")
@click.option("--time", "-t", "time_limit", metavar="DURATION", help="Time limit.")
@click.option("--retries", type=click.IntRange(0, 100), metavar="N", help="Restarts left.")
@click.option(
    "--env",
    "-e",
    multiple=True,
    metavar="NAME[=VALUE]",
    help="Set a variable, or pass on your own. Repeatable.",
)
@click.option("--unset", multiple=True, metavar="NAME", help="Remove a variable. Repeatable.")
@click.option("--restart", is_flag=True, help="Let a training start over with its new command.")
@click.option("--force", "is_forced", is_flag=True, help="Update even if no node can run the job.")
@click.option("--json", "as_json", is_flag=True, help="Print the job as JSON.")
@with_routing
@click.pass_context
@exits_on_error
def update(
    ctx: click.Context,
    /,
    job: str,
    command: tuple[str, ...],
    socket_path: str | None,
    *,
    unset: tuple[str, ...],
    restart: bool,
    as_json: bool,
    **given: Unpack[SubmitOptions],
) -> None:
    """Correct the command, variables, resources or time limit of your queued or stopped job.

    The job keeps its ID, log and checkpoint, and the jobs that wait for it still do. Whatever you
    do not name stays as it is. A stopped or failed job then needs `esnode job resume`.

    \b
      esnode job update train --mem 64G
      esnode job update train --env HF_TOKEN
      esnode job update sweep-3 -- python run.py --batch 64
    """
    from esnode.sdk.jobs.job_search import locate_for_change
    from esnode.sdk.jobs.job_update import plan_update, present_spec
    from esnode.sdk.operator import session_of

    if command and "--" not in sys.argv:
        raise click.UsageError("give one job, and put a new command after --.")
    named = (value for name, value in given.items() if name != "is_forced")
    if not (command or unset or any(value not in (None, ()) for value in named)):
        raise click.UsageError("nothing to change. Give an option, or a new command after --.")
    operator = job_operator(ctx, socket_path)
    session = session_of(operator)
    located = locate_for_change(session, job)
    changes = _changes(present_spec(located), command, unset, given, operator.agent.endpoint)
    if not changes:
        echo(f"job {located.id} already has these values")
        return
    plan = plan_update(located, changes, restart=restart, force=given.get("is_forced", False))
    document = cast("JobDocument", operator.apply(plan).document)
    for line in filter(None, (*plan.warnings, document.get("stop_warning"))):
        note(one_line(f"warning: {line}"))
    if as_json:
        echo(json.dumps(without_values(document)))
        return
    echo(one_line(f"job {document['id']} ({document['name']}) is updated"))
    if document["phase"] == Phase.ENDED:
        echo(one_line(f"To continue: {_resume_command(session, document)}"))


def _changes(
    spec: JobSpec,
    command: tuple[str, ...],
    unset: tuple[str, ...],
    given: SubmitOptions,
    endpoint: AgentEndpoint,
) -> dict[str, Any]:
    """Return the fields that the options change."""
    from esnode.cli.jobs.submit.options import (
        apply_resources,
        named_variables,
        refuse_certain_failures,
    )
    from esnode.jobs.model.batches import differences
    from esnode.jobs.model.spec_parser import document_of
    from esnode.jobs.model.variable_names import with_encoded_names

    before = document_of(spec)
    after = copy.deepcopy(before)
    if given["gpus"] == 0:
        after.pop("devices", None)
    apply_resources(after, given)
    variables: dict[str, str | None] = dict(named_variables(given))
    for name in with_encoded_names(dict.fromkeys(unset, "")):
        if name not in before.get("environment", {}):
            fail(f"--unset: the job has no variable {one_line(name)}.", code=EXIT_USAGE)
        variables[name] = None
    is_local = is_of_this_machine(click.get_current_context())
    if command:
        after["command"] = list(command)
        if not given.get("is_forced"):
            _refuse_other_kind(spec, command)
            refuse_certain_failures(after, is_local=is_local)
        if is_local:
            variables = {**_asked_for_by_container(spec, command), **variables}
            variables |= _present_files(spec, after, endpoint)
    changes = differences(before, after) | ({"command": list(command)} if command else {})
    return changes | ({"environment": variables} if variables else {})


def _refuse_other_kind(old: JobSpec, command: tuple[str, ...]) -> None:
    """A container would get the shell's variables, and any other command would lack them."""
    from esnode.jobs.model.container_command import container_command

    if (container_command(old.command) is None) != (container_command(command) is None):
        fail(
            "Only one of the old and the new command runs a container, so the job has the wrong "
            "variables for the new command. Submit a new job, or add --force to keep them.",
            code=EXIT_USAGE,
        )


def _asked_for_by_container(old: JobSpec, command: tuple[str, ...]) -> dict[str, str]:
    """Return the caller's variables that the command names with `-e NAME`, and the job lacks."""
    from esnode.cli.jobs.submit.caller_environment import caller_environment
    from esnode.jobs.model.container_command import container_command

    if (container := container_command(command)) is None:
        return {}
    lacking = set(container.values("-e", "--env")) - dict(old.environment).keys()
    passed = caller_environment(command).passed
    return {name: value for name, value in passed.items() if name in lacking}


def _present_files(old: JobSpec, document: SpecDocument, endpoint: AgentEndpoint) -> dict[str, str]:
    """Record the new command's files as a submission does, and return the variables for that."""
    from esnode.cli.jobs.submit.caller_process import add_caller_process
    from esnode.cli.jobs.submit.kept_projects import Draft, with_kept_projects
    from esnode.jobs.model.caller import COMMAND_VARIABLES, caller_process
    from esnode.jobs.model.project import project_of
    from esnode.jobs.model.spec_parser import SpecRefused, spec_of

    caller = caller_process(dict(old.environment))
    project = project_of(caller.project)
    if project and project.needs_marker and not os.path.exists(project.marker):
        advice = "Run this command on a node that has the job's own folder"
        fail(
            f"{project.folder} is not the folder of the submission here. {advice}.", code=EXIT_USAGE
        )
    has_live_files = bool(caller.files) and not (caller.scripts or project)
    variables = document.get("environment", {}).items()
    document = document | {
        "environment": {name: value for name, value in variables if name not in COMMAND_VARIABLES}
    }
    files = add_caller_process(document, cast("SubmitOptions", {"live_files": has_live_files}))
    try:
        draft = Draft(spec_of(document), None if has_live_files else files)
    except SpecRefused as refused:
        fail(*refused.lines, code=EXIT_USAGE)
    (spec,), notes = with_kept_projects([draft], endpoint)
    for line in notes:
        note(one_line(f"note: {line}"))
    return {name: value for name, value in spec.environment if name in COMMAND_VARIABLES}


def _resume_command(session: Session, job: JobDocument) -> str:
    """Return the command that resumes a job, and the jobs that have failed for lack of it."""
    from esnode.jobs.model.spec_parser import spec_of
    from esnode.sdk.jobs.job_selection import select_own_with_ended

    rows = [one.row for one in select_own_with_ended(session).jobs]
    failed = [row for row in rows if row["state"] == JobState.FAILED and row.get("is_resumable")]
    job_ids = [job["id"]]
    for job_id in job_ids:  # grows; a successor's reason names the job that it needs
        job_ids += (
            row["id"]
            for row in failed
            if job_id in str(row.get("reason")) and row["id"] not in job_ids
        )
    needs_restart = job["attempt"] and not spec_of(job["spec"]).may_run_again
    return " ".join(("esnode job resume", *["--restart"] * bool(needs_restart), *job_ids))
