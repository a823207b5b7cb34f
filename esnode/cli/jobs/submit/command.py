"""``esnode job submit`` and ``lint``."""

import json
import math
import os
import re
import shlex
import shutil
import sys
from functools import partial
from typing import TYPE_CHECKING, Any, Unpack, cast

import click

from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import read_file
from esnode.cli.jobs.client import fetch_job
from esnode.cli.jobs.submit.secrets import HIDDEN, without_values
from esnode.cli.jobs.submit.submission import (
    agent_warnings,
    build_draft,
    draft_of_command,
    is_of_this_machine,
    result_warnings,
    shell_notes,
)
from esnode.cli.jobs.submit.submit_options import SubmitOptions
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, agent_options, fail
from esnode.cli.shared.forwarding import forwarding_session
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.options import exits_on_error, with_socket
from esnode.cli.shared.plans import open_operator
from esnode.cli.shared.text import echo
from esnode.model.documents.jobs import JobDocument
from esnode.model.job_states import JobState, Phase
from esnode.model.uncoded_text import is_backup_pending
from esnode.sdk.jobs.jobs import WATCH_ELSEWHERE_SECONDS
from esnode.views.text.jobs.queue import queue_sentences
from esnode.views.text.jobs.table import format_state
from esnode.views.text.text import one_line, table

if TYPE_CHECKING:
    from esnode.cli.jobs.submit.kept_projects import Draft
    from esnode.jobs.model.spec import JobSpec
    from esnode.sdk.base.session import Session

STANDARD_INPUT = "-"


class _SubmitCommand(click.Command):
    """Accepts Docker's `-it` and `-d`, where they are not Slurm's `-t TIME` and `-d after:JOB`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Rewrite those options before `--`."""
        end = args.index("--") if "--" in args else len(args)
        with_value = {
            name
            for param in self.params
            if isinstance(param, click.Option) and not param.is_flag
            for name in param.opts
        }
        words: list[str] = []
        for word, following in zip(args[:end], [*args[1:], ""], strict=False):
            is_time = following.lower().startswith((*"0123456789.", "unlimited", "infinite"))
            if words and words[-1] in with_value:
                words.append(word)
            elif word in ("-it", "-ti") and not is_time:
                words.append("--interactive")
            elif word != "-d" or not following.startswith("-"):
                words.append(word)
        try:
            return super().parse_args(ctx, [*words, *args[end:]])
        except click.NoSuchOption as error:
            if "--" not in args:
                _refuse_command_without_dashes(words, error.option_name, with_value)
            raise


def _refuse_command_without_dashes(words: list[str], unknown: str, with_value: set[str]) -> None:
    """Exit with a usage error if an unknown option follows a program, and so is the program's."""
    for index, word in enumerate(words):
        if word.startswith(unknown):
            return
        if word.startswith("-") or (index and words[index - 1] in with_value):
            continue
        if shutil.which(word):
            corrected = shlex.join(
                ["esnode", "job", "submit", *words[:index], "--", *words[index:]]
            )
            fail(f"a command comes after --, as in `{corrected}`", code=EXIT_USAGE)
        return


def _refuse_unsupported(ctx: click.Context, option: click.Parameter, value: str | None) -> None:
    if value is not None and (option.name, value) != ("nodes", "1"):
        from esnode.cli.jobs.submit.sbatch import SLURM_ADVICE
        from esnode.jobs.model.spec import SINGLE_NODE_ONLY

        for_nodes = f"{SINGLE_NODE_ONLY} To choose a node, use --node NAME."
        advice = SLURM_ADVICE.get(f"--{option.name}", for_nodes)
        fail(f"--{option.name} is not supported. {advice}", code=EXIT_USAGE)


class _FlagOrVariable(click.Option):
    """A flag takes no value, so an invalid value can only be that of its variable."""

    def get_error_hint(self, ctx: click.Context | None) -> str:
        return f"the environment variable {self.envvar}"


_unsupported = partial(click.option, hidden=True, expose_value=False, callback=_refuse_unsupported)


class _GpuCount(click.IntRange):
    """A whole number, with advice for those who know fractional GPUs from other schedulers."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and re.fullmatch(r"0?\.[0-9]+", value):
            advice = "For a part of a GPU, give its memory: `--shared --gpu-memory 20GB`."
            self.fail(f"{value} is not a whole number. {advice}", param, ctx)
        return super().convert(value, param, ctx)


@click.command(cls=_SubmitCommand)
@click.argument("file", required=False, metavar="[FILE]")
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]", type=click.UNPROCESSED)
@click.option(
    "--name",
    "--job-name",
    "-J",
    "name",
    metavar="NAME",
    help="Job name; default: the file's, or the program's.",
)
@click.option(
    "--gpus",
    "-G",
    type=_GpuCount(0, 16),
    metavar="N",
    help="Number of GPUs; default: none.",
)
@click.option(
    "--gpu-memory",
    metavar="SIZE",
    help="Use only GPUs with at least this much, e.g. 40GB. With --shared, the job's share.",
)
@click.option(
    "--shared", is_flag=True, help="Share one GPU with other such jobs. Needs --gpu-memory."
)
@click.option(
    "--gpu-model",
    multiple=True,
    metavar="TEXT",
    help="Use only GPUs whose model name contains TEXT, e.g. h100 or 5090. Repeatable.",
)
@click.option("--priority", type=click.IntRange(0, 9), metavar="0..9", help="9 is highest.")
@click.option(
    "--time",
    "-t",
    "time_limit",
    metavar="DURATION",
    help="Stop the job after this run time: 90m, 01:30:00 or 2-12.",
)
@click.option("--power-limit", metavar="WATTS", help="Limit each of the job's GPUs, e.g. to 450W.")
@click.option(
    "--cpus",
    "--cpus-per-task",
    "-c",
    "cpus",
    type=click.IntRange(0, 4096),
    metavar="N",
    help="CPU cores to reserve.",
)
@click.option(
    "--log",
    "log_path",
    metavar="FILE",
    help="Also append the output to FILE. %j is the job's ID, and %x its name.",
)
@click.option("--notify", is_flag=True, help="Send a message to the team's chat when the job ends.")
@click.option(
    "--account",
    "-A",
    metavar="GROUP",
    help="Charge the job to this Unix group of yours. Default: your primary group.",
)
@click.option("--mem", "memory", metavar="SIZE", help="Memory to reserve and limit to, e.g. 64GiB.")
@click.option(
    "--node",
    "--nodelist",
    "-w",
    "node",
    multiple=True,
    metavar="NODE",
    help="Run on this node, or on one of several. Repeatable.",
)
@click.option(
    "--after",
    multiple=True,
    metavar="JOB",
    help="Start after JOB has succeeded; fail if it fails. A name, pattern or ID. Repeatable.",
)
@click.option(
    "--after-any",
    multiple=True,
    metavar="JOB",
    help="Start after JOB has ended in any way, or has reached its time limit. Repeatable.",
)
@click.option(
    "--at-most",
    type=click.IntRange(1, 100),
    metavar="N",
    help="Start only while fewer than N of your jobs with this option run.",
)
@click.option(
    "--retries",
    type=click.IntRange(0, 100),
    metavar="N",
    help="Queue the job again if it fails, at most N times in all.",
)
@click.option(
    "--each",
    "commands_file",
    metavar="FILE",
    help="Submit one job for each line of FILE, up to 1,000, as NAME-1, NAME-2 and so on. Each "
    "line is a whole command; - is standard input.",
)
@_unsupported("--nodes", "-N")
@_unsupported("--array", "-a")
@_unsupported("--dependency", "-d")
@click.option("--force", "is_forced", is_flag=True, help="Queue the job even if it cannot run now.")
@click.option(
    "--preemptible",
    is_flag=True,
    help="Allow higher-priority jobs to preempt this job. Without a checkpoint it starts over.",
)
@click.option(
    "--workdir",
    "--chdir",
    "workdir",
    metavar="DIR",
    help="Run in DIR, on a node that has it. Default: the current directory.",
)
@click.option(
    "--private-workdir",
    is_flag=True,
    help="Run in a new, empty directory, which migrates with the job. Needs no shared storage.",
)
@click.option(
    "--live-files",
    is_flag=True,
    help="Keep no files as submitted: run those that the directory has at each start, on any node "
    "that has a directory of that name.",
)
@click.option(
    "--private-defaults",
    is_flag=True,
    hidden=True,
    cls=_FlagOrVariable,
    envvar="ESNODE_PRIVATE_JOB_DEFAULTS",
    help="Use umask 077, and a private directory unless the command uses a local file, as before "
    "0.8.0. Also: ESNODE_PRIVATE_JOB_DEFAULTS=1.",
)
@click.option(
    "--env",
    "-e",
    multiple=True,
    metavar="NAME[=VALUE]",
    help="Set an environment variable, or pass on your own. Repeatable.",
)
@click.option(
    "--env-all",
    is_flag=True,
    hidden=True,
    help="Pass your variables, except secrets, into a container too. Other jobs always get them.",
)
@click.option(
    "--checkpoint",
    metavar="DIR",
    help="The job saves to, and resumes from, this directory.",
)
@click.option(
    "--resume-args",
    metavar="ARGUMENTS",
    help="Add these arguments to the command once the job has written a checkpoint.",
)
@click.option(
    "--instrument",
    is_flag=True,
    help="Measure the steps of a PyTorch program. With --checkpoint, an unmodified Hugging Face "
    "Trainer or Lightning script also saves when it is stopped, and resumes there.",
)
@click.option(
    "--interactive",
    "--pty",
    "-i",
    "interactive",
    is_flag=True,
    help="Wait for the GPUs, then run COMMAND, or your shell, in this terminal.",
)
@click.option(
    "--wait",
    "is_waiting",
    is_flag=True,
    help="Wait until the job ends; exit 0 only if it succeeded.",
)
@click.option(
    "--parsable", "is_parsable", is_flag=True, help="Print only the job's ID on standard output."
)
@click.option("--json", "as_json", is_flag=True, help="Print the job as JSON.")
@with_socket
@click.pass_context
@exits_on_error
def submit(
    ctx: click.Context,
    /,
    file: str | None,
    command: tuple[str, ...],
    socket_path: str | None,
    *,
    is_waiting: bool,
    as_json: bool,
    is_parsable: bool = False,
    commands_file: str | None = None,
    **given: Unpack[SubmitOptions],
) -> None:
    """Submit the job in FILE (YAML or JSON; - is standard input), or a COMMAND after --.

    A job that no node can run is refused, with exit code 1. Multi-node jobs need Slurm or
    Kubernetes.

    \b
      esnode job submit train.yaml
      esnode job submit --gpus 2 --name sweep -- python sweep.py --fast
      esnode job submit --gpus 1 --name eval --after train -- python eval.py
      esnode job submit --gpus 1 --name sweep --at-most 3 --each runs.txt
      esnode job submit --gpus 1 --interactive
      esnode job submit --gpus 1 --instrument --checkpoint out -- python train.py
    """
    if commands_file is not None:
        from esnode.cli.jobs.submit.each import check_options, submit_each

        check_options(given, has_job=bool(file or command), as_json=as_json)
        submit_each(
            ctx, commands_file, given, socket_path, is_waiting=is_waiting, is_parsable=is_parsable
        )
        return
    words = _after_dashes(file, command)
    if given.get("interactive") and not words and file is None:
        words = (os.environ.get("SHELL") or "bash",)

    from esnode.cli.jobs.submit.kept_projects import with_kept_projects
    from esnode.cli.jobs.submit.store_pruning import prune_stores

    draft = draft_of_command(words, given) if words else _draft_of_file(file, given)
    spec = draft.spec
    if is_parsable and (as_json or spec.is_interactive):
        other = "--json" if as_json else "an interactive job"
        fail(f"--parsable cannot be combined with {other}. Remove --parsable.", code=EXIT_USAGE)
    if spec.is_interactive:
        _require_terminal(ctx, as_json=as_json)
    operator = open_operator(ctx, {"socket_path": socket_path})
    (spec,), project_notes = with_kept_projects([draft], operator.agent.endpoint)
    plan = operator.plan_job(spec, force=given.get("is_forced", False))
    with message_on_interrupt(plan.uncertainty):
        document = cast("JobDocument", operator.apply(plan).document)
    if is_parsable:
        echo(document["id"])
    if not as_json:
        for line in plan.warnings:
            echo(f"{'note' if line in plan.notes else 'warning'}: {one_line(line)}", err=True)
        for line in shell_notes(ctx, spec, given):
            echo(f"note: {one_line(line)}", err=True)
        for line in result_warnings(ctx, spec):
            echo(f"warning: {one_line(line)}", err=True)
    job_id = document["id"]
    for line in project_notes:
        echo(f"note: {one_line(line)}", err=True)
    for line in agent_warnings(document):
        echo(f"warning: {one_line(line)}", err=True)
    prune_stores(forwarding_session(ctx, operator.agent.endpoint), [spec])
    if not as_json:
        from esnode.cli.jobs.submit.summary import summary_line, waiting_line

        line = summary_line(spec, document, has_chosen_gpus=given["gpus"] is not None)
        echo(one_line(line), err=True)
        if plan.predecessor_names:
            echo(one_line(waiting_line(spec.name, plan.predecessor_names)), err=True)
    if is_waiting and not as_json and not spec.is_interactive:
        _print_position(document)
    if spec.is_interactive:
        from esnode.cli.jobs.submit.caller_environment import whole_environment
        from esnode.cli.jobs.submit.interactive import attach

        session = forwarding_session(ctx, operator.agent.endpoint)
        sys.exit(attach(session, job_id, whole_environment()))
    if (unprotected := _why_unprotected(spec, document, plan.only_peer)) and not as_json:
        reason = one_line(unprotected)
        echo(f"note: the job is unprotected, and is lost if its node dies: {reason}", err=True)
    if is_waiting:
        arguments = f"{job_id}{agent_options(ctx)}"
        with message_on_interrupt(
            f"job {job_id} ({document['name']}) continues: follow it with `esnode job logs -f "
            f"{arguments}`, or stop it with `esnode job stop {arguments}`"
        ):
            document = wait(forwarding_session(ctx, operator.agent.endpoint), document)
    if as_json:
        echo(json.dumps(without_values(document)))
    elif is_waiting:
        outcome = one_line(format_state(document, "{}, {}"))
        echo(f"{document['name']} ({job_id}): {outcome}", err=is_parsable)
    elif is_parsable:
        _print_position(document)
    else:
        has_left = document["state"] in (Phase.HANDED, Phase.GONE)  # for a node with free GPUs
        state = JobState.QUEUED if has_left else document["state"]
        echo(f"job {job_id} ({document['name']}) is {state}")
        _print_position(document)
    if is_waiting and document["result"] != JobState.SUCCEEDED:
        sys.exit(EXIT_DEGRADED)


def _why_unprotected(spec: JobSpec, document: JobDocument, only_peer: str) -> str | None:
    # A job for one other node has a backup there while it waits, and none once it has moved.
    if len(set(spec.nodes)) == 1:
        return f"the job may run only on {spec.nodes[0]} (--node or placement.nodes)"
    if only_peer:
        return f"only {only_peer} is known to be able to run it"
    reason = document.get("unprotected_reason")
    return None if is_backup_pending(reason) else reason


def _print_position(document: JobDocument) -> None:
    for sentence in queue_sentences(document):
        echo(one_line(sentence), err=True)


@click.command()
@click.argument("files", nargs=-1, required=True, metavar="FILE...")
@click.option("--explain", "is_explained", is_flag=True, help="Print every key with its value.")
def lint(files: tuple[str, ...], *, is_explained: bool) -> None:
    """Validate job files without submitting them.

    \b
      esnode job lint train.yaml --explain

    Prints one line per error. Exit codes: 0 all files are valid, 1 a file is invalid.
    """
    from esnode.jobs.model.spec_parser import SpecRefused, read_spec, spec_notes

    is_bad = False
    for file in files:
        try:
            spec = read_spec(_text_of(file))
        except SpecRefused as refused:
            is_bad = True
            for line in refused.lines:
                echo(f"{file}: {line}", err=True)
            continue
        for note in spec_notes(spec):
            echo(f"{file}: note: {note}", err=True)
        echo(f"{file}: is valid")
        if is_explained:
            echo(_explained(spec))
    if is_bad:
        sys.exit(EXIT_DEGRADED)


def _explained(spec: JobSpec) -> str:
    from esnode.jobs.model.spec import KEYS
    from esnode.jobs.model.spec_parser import plain_value

    rows = []
    for key in KEYS.values():
        value = getattr(spec, key.attribute)
        is_default = not key.is_needed and value == key.default
        shown = json.dumps(plain_value(key, value)) if value is not None else "none"
        if key.attribute == "environment" and value:
            shown = json.dumps(dict.fromkeys(dict(value), HIDDEN))
        rows.append((key.path, shown, "default" if is_default else "", key.why))
    return "\n" + table(("KEY", "VALUE", "", "DESCRIPTION"), rows) + "\n"


def _require_terminal(ctx: click.Context, *, as_json: bool) -> None:
    """Exit with a usage error if this command cannot serve an interactive job."""
    if as_json:
        fail("an interactive job prints no JSON. Remove --json.", code=EXIT_USAGE)
    if not is_of_this_machine(ctx):
        advice = "Log in to any node, and run the command there"
        fail(f"an interactive job needs a local agent. {advice}.", code=EXIT_USAGE)
    if not os.isatty(0):
        advice = "Use `ssh -t`, or --wait in place of --interactive"
        fail(f"an interactive job needs a terminal as its input. {advice}.", code=EXIT_USAGE)


def _after_dashes(file: str | None, command: tuple[str, ...]) -> tuple[str, ...]:
    """Return the command after ``--``. Click parses its first word as FILE."""
    if "--" not in sys.argv:
        if command:
            example = f"esnode job submit --gpus 1 -- {shlex.join([file or '', *command])}"
            problem = f"{command[0]!r}: one FILE at a time; a command comes after --"
            fail(f"{problem}, as in `{example}`", code=EXIT_USAGE)
        return ()
    return command if file is None else (file, *command)


def _draft_of_file(file: str | None, given: SubmitOptions) -> Draft:
    from esnode.jobs.model.spec_parser import SpecRefused, document_of, read_spec

    if file is None:
        fail("no job given: pass a FILE, or a command after --", code=EXIT_USAGE)
    if file != STANDARD_INPUT and not os.path.exists(file) and shutil.which(file):
        advice = f"to run the program, put -- before it: `esnode job submit -- {file}`"
        fail(f"{file}: no such job file; {advice}", code=EXIT_USAGE)
    try:
        document = document_of(read_spec(_text_of(file)))
    except SpecRefused as refused:
        if file.endswith((".sh", ".bash", ".sbatch", ".slurm", ".py")):
            from esnode.cli.jobs.submit.sbatch import command_for_script

            advice = f"to run the script, use `{command_for_script(file, given)}`"
            fail(f"{file}: not a job file; {advice}", code=EXIT_USAGE)
        fail(*(f"{file}: {line}" for line in refused.lines), code=EXIT_USAGE)
    return build_draft(document, given, file)


def _text_of(file: str) -> str:
    from esnode.jobs.model.spec_parser import TEXT_BYTES_MAX, SpecRefused

    try:
        return read_file(file, TEXT_BYTES_MAX)
    except BadDocument as error:
        if isinstance(error.__cause__, OSError):
            fail(f"{file}: {error}", code=EXIT_USAGE)
        raise SpecRefused((str(error),)) from None


def wait(session: Session, submitted: JobDocument) -> JobDocument:
    """Wait until the job ends, on any node, and return its document."""
    from esnode.sdk.jobs.waiting import JobWatch, ended_jobs

    (document,) = ended_jobs(
        [JobWatch(session, session.endpoint, submitted, fetch_job)],
        math.inf,
        lambda watch: echo(f"{watch.status_text} ...", err=True),
        elsewhere_seconds=WATCH_ELSEWHERE_SECONDS,
    )
    return document
