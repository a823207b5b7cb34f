"""Builds a job's spec from the options of ``esnode job submit``, and the remarks about it."""

from typing import TYPE_CHECKING

import click

from cluster.base import system
from esnode.cli.jobs.submit.submit_options import SubmitOptions
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.remote import is_remote
from esnode.model.documents.job_spec import SpecDocument
from esnode.model.documents.jobs import JobDocument

if TYPE_CHECKING:
    from esnode.cli.jobs.submit.kept_projects import Draft
    from esnode.jobs.model.spec import JobSpec


def shell_notes(ctx: click.Context, spec: JobSpec, given: SubmitOptions) -> list[str]:
    """Say where the job's files go, and how it differs from a command in this shell."""
    from esnode.cli.jobs.submit.shell_differences import directory_note, shell_differences

    notes = [] if given.get("private_workdir") else [directory_note(spec)]
    if is_of_this_machine(ctx):
        notes += shell_differences(spec)
    return list(filter(None, notes))


def result_warnings(ctx: click.Context, spec: JobSpec) -> list[str]:
    """Say why the job may succeed with a wrong result."""
    from esnode.cli.jobs.submit.shell_functions import missing_functions

    return list(missing_functions(spec)) if is_of_this_machine(ctx) else []


def agent_warnings(document: JobDocument) -> list[str]:
    """Return what the agent cannot do for the job."""
    warnings = document.get("memory_limit_warning"), document.get("files_warning")
    return list(filter(None, warnings))


def is_of_this_machine(ctx: click.Context) -> bool:
    """Whether the job goes to a local agent, and so sees this machine's files."""
    return system.IS_LINUX and not is_remote(ctx)


def draft_of_command(words: tuple[str, ...], given: SubmitOptions) -> Draft:
    """Return the job for a command, or exit with a usage error."""
    from esnode.cli.jobs.submit.options import command_document

    return build_draft(command_document(words, given), given, None)


def build_draft(document: SpecDocument, given: SubmitOptions, file: str | None) -> Draft:
    """Apply the options to a document, or exit with a usage error."""
    from esnode.cli.jobs.submit.caller_process import add_caller_process
    from esnode.cli.jobs.submit.kept_projects import Draft
    from esnode.cli.jobs.submit.options import apply_options
    from esnode.cli.jobs.submit.sbatch import refuse_unmet_requests
    from esnode.jobs.model.spec_parser import SpecRefused, spec_of

    apply_options(document, given, is_job_file=file is not None)
    is_local = is_of_this_machine(click.get_current_context())
    files = add_caller_process(document, given) if is_local else None
    where = file or "command line"
    try:
        spec = spec_of(document)
    except SpecRefused as refused:
        fail(*(f"{where}: {line}" for line in refused.lines), code=EXIT_USAGE)
    if files is not None:
        refuse_unmet_requests(spec, given, file)
    return Draft(spec, None if given.get("live_files") else files)
