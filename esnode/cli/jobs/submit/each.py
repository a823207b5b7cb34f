"""``esnode job submit --each``: checks every command of a file, then submits one job for each."""

import contextlib
import io
import math
import secrets
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import PurePath
from typing import TYPE_CHECKING, cast

import click

from esnode.base.inputs.errors import BadDocument
from esnode.base.text import counted
from esnode.cli.jobs.client import fetch_job
from esnode.cli.jobs.submit.command_list import ListedCommand, read_commands
from esnode.cli.jobs.submit.kept_projects import Draft, with_kept_projects
from esnode.cli.jobs.submit.store_pruning import prune_stores
from esnode.cli.jobs.submit.submission import (
    agent_warnings,
    draft_of_command,
    result_warnings,
    shell_notes,
)
from esnode.cli.jobs.submit.submit_options import SubmitOptions
from esnode.cli.jobs.submit.summary import summary_line, waiting_line
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.forwarding import forwarding_session
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.plans import open_operator
from esnode.cli.shared.text import echo
from esnode.jobs.model.caller import SWEEP_VARIABLE, Sweep, caller_process
from esnode.jobs.model.conflicts import checkpoint_directory
from esnode.jobs.model.program import default_name
from esnode.jobs.model.spec import JobSpec
from esnode.model.documents.jobs import JobDocument
from esnode.model.job_states import JobState
from esnode.sdk.base.errors import Rejected
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.job_batches import JobBatchPlan
from esnode.sdk.jobs.job_control import JobPlan
from esnode.sdk.jobs.waiting import JobWatch, ended_jobs
from esnode.views.text.jobs.table import format_state
from esnode.views.text.text import one_line

if TYPE_CHECKING:
    from esnode.sdk.operator import Operator

_NONE_SUBMITTED = "No job was submitted."
_STEM_CHARACTERS_MAX = 58
"""Leaves room in a name for the job's number."""


def check_options(given: SubmitOptions, *, has_job: bool, as_json: bool) -> None:
    """Exit with a usage error if the rest of the command line does not suit many jobs."""
    if has_job:
        advice = "Each line of its file is a whole command, so give no other command or job file"
        fail(f"--each takes only options. {advice}.", code=EXIT_USAGE)
    if given.get("interactive"):
        fail("--each cannot be combined with --interactive. Remove one.", code=EXIT_USAGE)
    if as_json:
        fail("--each prints no JSON. Use --parsable for the jobs' IDs.", code=EXIT_USAGE)


def submit_each(
    ctx: click.Context,
    file: str,
    given: SubmitOptions,
    socket_path: str | None,
    *,
    is_waiting: bool,
    is_parsable: bool,
) -> None:
    """Submit the commands of a file, with the same options and numbered names."""
    source = "standard input" if file == "-" else file
    try:
        commands = read_commands(file)
    except BadDocument as error:
        fail(f"{source}: {error}. {_NONE_SUBMITTED}", code=EXIT_USAGE)
    stem = given["name"] or default_name("job" if file == "-" else PurePath(file).stem)
    if not given["name"]:
        stem = stem[:_STEM_CHARACTERS_MAX]
    drafts = _build_drafts(source, commands, stem, given)
    operator = open_operator(ctx, {"socket_path": socket_path})
    specs, project_notes = with_kept_projects(drafts, operator.agent.endpoint)
    batch = _plan(operator, source, commands, specs, force=given.get("is_forced", False))
    document = _submit(operator, source, commands, batch, is_parsable=is_parsable)

    plans, endpoint = batch.jobs, operator.agent.endpoint
    first = plans[0]
    _print_once(
        f"{'note' if line in plan.notes else 'warning'}: {line}"
        for plan in plans
        for line in plan.warnings
    )
    notes = [*shell_notes(ctx, first.spec, given), *project_notes]
    _print_once(f"note: {line}" for line in notes)
    warnings = [*result_warnings(ctx, first.spec), *agent_warnings(document)]
    _print_once(f"warning: {line}" for line in warnings)
    has_chosen_gpus = given["gpus"] is not None
    _print_once([summary_line(first.spec, document, has_chosen_gpus=has_chosen_gpus)])
    if first.predecessor_names:
        _print_once([waiting_line("each job", first.predecessor_names)])
    names = " to ".join(dict.fromkeys((specs[0].name, specs[-1].name)))
    echo(f"submitted {counted(len(specs), 'job')}: {names}", err=is_parsable)
    prune_stores(forwarding_session(ctx, endpoint), specs)
    if is_waiting:
        with message_on_interrupt(f"the jobs continue; see `esnode job wait '{stem}-*'`"):
            _wait(forwarding_session(ctx, endpoint), plans, is_parsable=is_parsable)


def _print_once(lines: Iterable[str]) -> None:
    for line in dict.fromkeys(lines):
        echo(one_line(line), err=True)


def _build_drafts(
    source: str, commands: Sequence[ListedCommand], stem: str, given: SubmitOptions
) -> list[Draft]:
    """Exit at the first invalid command. Print the notes, which most commands share, only once."""
    drafts = []
    notes: list[str] = []
    shared: SubmitOptions = {**given, "is_sweep": True}
    if given.get("notify") and len(commands) > 1:
        sweep = Sweep(secrets.token_hex(8), len(commands))
        shared["env"] = (*given.get("env", ()), f"{SWEEP_VARIABLE}={sweep}")
    for number, command in enumerate(commands, 1):
        where = f"{source}, line {command.line_number}"
        if problem := _syntax_error(command.shell_text):
            fail(f"{where}: {problem}. {_NONE_SUBMITTED}", code=EXIT_USAGE)
        printed = io.StringIO()
        try:
            with contextlib.redirect_stderr(printed):
                drafts.append(
                    draft_of_command(command.words, {**shared, "name": f"{stem}-{number}"})
                )
        except SystemExit:
            _print_once([*printed.getvalue().splitlines(), f"That is {where}. {_NONE_SUBMITTED}"])
            raise
        notes += printed.getvalue().splitlines()
    first = drafts[0].spec
    needs_own = caller_process(dict(first.environment)).needs_own_checkpoint
    if len(drafts) > 1 and needs_own and (directory := checkpoint_directory(first)):
        advice = "Add --private-workdir, or `--workdir .` if each run has its own files in it"
        fail(f"--each: all jobs would resume from {directory}. {advice}.", code=EXIT_USAGE)
    _print_once(notes)
    return drafts


def _syntax_error(shell_text: str) -> str:
    """Let bash parse a command without running it; return its complaint, if any."""
    if not shell_text or not (bash := shutil.which("bash")):
        return ""
    parsed = subprocess.run(
        [bash, "-n"], input=shell_text, capture_output=True, text=True, check=False
    )
    return parsed.stderr.partition("\n")[0].rpartition(": ")[2] if parsed.returncode else ""


def _plan(
    operator: Operator,
    source: str,
    commands: Sequence[ListedCommand],
    specs: Sequence[JobSpec],
    *,
    force: bool,
) -> JobBatchPlan:
    """Plan every job, and name the line of one that is refused."""
    line_number = 0

    def in_turn() -> Iterator[JobSpec]:
        nonlocal line_number
        for command, spec in zip(commands, specs, strict=True):
            line_number = command.line_number
            yield spec

    try:
        return operator.plan_jobs(in_turn(), force=force)
    except Rejected:
        echo(f"{source}, line {line_number} is refused. {_NONE_SUBMITTED}", err=True)
        raise


def _submit(
    operator: Operator,
    source: str,
    commands: Sequence[ListedCommand],
    batch: JobBatchPlan,
    *,
    is_parsable: bool,
) -> JobDocument:
    """Return the first job. After an error, say from which line the user must continue."""
    try:
        with message_on_interrupt("the submission was interrupted"):
            return cast("JobDocument", operator.apply(batch).document)
    finally:
        if is_parsable and batch.submitted_ids:
            echo("\n".join(batch.submitted_ids))
        _print_once(_progress_lines(source, commands, batch))


def _progress_lines(
    source: str, commands: Sequence[ListedCommand], batch: JobBatchPlan
) -> Iterator[str]:
    """Say what has become of each line, unless the agent has taken all or none."""
    count = len(batch.submitted_ids)
    end = count + len(batch.uncertain_ids)
    if 0 < count < len(commands):
        done = f"{'' if end > count else 'Only '}{count:,} of {len(commands):,} jobs were submitted"
        yield f"{done}: those before line {commands[count].line_number} of {source}."
    if end > count:
        first, last = commands[count].line_number, commands[end - 1].line_number
        names = " to ".join(dict.fromkeys(batch.jobs[at].spec.name for at in (count, end - 1)))
        jobs = f"job of line {first}" if first == last else f"jobs of lines {first} to {last}"
        yield (
            f"The {jobs} may have been submitted. Look for {names} in `esnode jobs --all` before "
            "you submit again."
        )
        if end < len(commands):
            yield f"The jobs from line {commands[end].line_number} on were not submitted."


def _wait(session: Session, plans: Sequence[JobPlan], *, is_parsable: bool) -> None:
    endpoint = session.endpoint
    jobs = (fetch_job(endpoint, plan.job_id) for plan in plans)
    watches = [JobWatch(session, endpoint, job, fetch_job) for job in jobs]
    have_all_succeeded = True
    for job in ended_jobs(watches, math.inf, lambda watch: None):
        outcome = one_line(format_state(job, "{}, {}"))
        echo(f"{job['name']} ({job['id']}): {outcome}", err=is_parsable)
        have_all_succeeded &= job["result"] == JobState.SUCCEEDED
    if not have_all_succeeded:
        sys.exit(EXIT_DEGRADED)
