"""Builds a job's spec from the options of ``esnode job submit``, and the remarks about it."""

from typing import TYPE_CHECKING

import click

from cluster.base import system
from esnode.cli.jobs.submit_options import SubmitOptions
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.remote import is_remote
from esnode.model.documents.job_spec import SpecDocument
from esnode.model.documents.jobs import JobDocument

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint
    from esnode.jobs.model.spec import JobSpec


def shell_notes(ctx: click.Context, spec: "JobSpec", given: SubmitOptions) -> list[str]:
    """Say where the job's files go, and how it differs from a command in this shell."""
    from esnode.cli.jobs.shell_differences import directory_note, shell_differences

    notes = [] if given.get("private_workdir") else [directory_note(spec)]
    if is_of_this_machine(ctx):
        notes += shell_differences(spec)
    return list(filter(None, notes))


def result_warnings(
    ctx: click.Context, spec: "JobSpec", endpoint: "AgentEndpoint", document: JobDocument
) -> list[str]:
    """Say why this job, or an earlier one, may succeed with a wrong result."""
    from esnode.cli.jobs.conflicts import conflict_warnings
    from esnode.cli.jobs.shell_functions import missing_functions

    functions = missing_functions(spec) if is_of_this_machine(ctx) else ()
    return [*functions, *conflict_warnings(endpoint, document.get("conflicts") or ())]


def is_of_this_machine(ctx: click.Context) -> bool:
    """Whether the job goes to a local agent, and so sees this machine's files."""
    return system.IS_LINUX and not is_remote(ctx)


def spec_of_command(words: tuple[str, ...], given: SubmitOptions) -> "JobSpec":
    """Return the spec of a command, or exit with a usage error."""
    from esnode.cli.jobs.options import command_document

    return build_spec(command_document(words, given), given, None)


def build_spec(document: SpecDocument, given: SubmitOptions, file: str | None) -> "JobSpec":
    """Apply the options to a document, or exit with a usage error."""
    from esnode.cli.jobs.caller_process import add_caller_process
    from esnode.cli.jobs.options import apply_options
    from esnode.jobs.model.spec_parser import SpecRefused, spec_of

    apply_options(document, given, is_job_file=file is not None)
    if is_of_this_machine(click.get_current_context()):
        add_caller_process(document, given)
    where = file or "command line"
    try:
        return spec_of(document)
    except SpecRefused as refused:
        fail(*(f"{where}: {line}" for line in refused.lines), code=EXIT_USAGE)
