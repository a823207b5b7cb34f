"""Records in a spec what only the submitting process knows."""

import contextlib
import os

from cluster.base import system
from esnode.cli.jobs.submit.command_files import (
    included_files,
    input_files,
    launch_code,
    may_ignore_failure,
    script_texts,
)
from esnode.cli.jobs.submit.kept_projects import CommandFiles
from esnode.cli.jobs.submit.run_scripts import python_modules, run_scripts
from esnode.cli.jobs.submit.submit_options import SubmitOptions
from esnode.jobs.model.caller import (
    FILES_MAX,
    LIMIT_OPTIONS,
    PRIVATE_UMASK,
    CallerProcess,
)
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.gpu_options import without_comments
from esnode.jobs.model.outside_sessions import uses_outside_session
from esnode.jobs.model.several_nodes import spans_several_nodes
from esnode.jobs.model.submitted_files import file_variables
from esnode.jobs.project.files import read_small_file
from esnode.model.documents.job_spec import SpecDocument


def add_caller_process(document: SpecDocument, options: SubmitOptions) -> CommandFiles:
    """Add this process's umask and limits, and what the command's files contain now."""
    command = document["command"]
    if container_command(command):
        return CommandFiles()  # the engine starts the container's processes

    scripts: list[str] = []
    named: list[str] = []
    modules: list[str] = []
    included: list[str] = []
    code = all_code = ""
    is_failure_hidden = False
    # In a private directory, only absolute names refer to existing files.
    with contextlib.suppress(OSError), contextlib.chdir(document.get("workdir", "/")):
        scripts = run_scripts(command)
        named = list(dict.fromkeys([*scripts, *input_files(command)]))
        included = included_files(command)
        modules = [] if scripts else python_modules(command)
        code = launch_code(command)
        is_failure_hidden = may_ignore_failure(command, scripts)
        all_code = without_comments("\n".join(script_texts(command)))
    caller = CallerProcess(
        umask=PRIVATE_UMASK if options.get("private_defaults") else _umask(),
        limits={name: system.resource_limits(name)[0] for name in LIMIT_OPTIONS},
        directory=None,
        # The hook keeps each job's state apart, and --workdir is a deliberate choice.
        needs_own_checkpoint=options.get("checkpoint") is not None
        and not (document.get("instrument") or options.get("workdir")),
        has_several_nodes=spans_several_nodes(code, document["environment"]),
        uses_outside_session=uses_outside_session(all_code),
    )
    document["environment"] |= caller.variables()
    compared = named[:FILES_MAX]
    contents = {path: data for path in compared if (data := read_small_file(path)) is not None}
    stored = [] if options.get("live_files") else scripts
    document["environment"] |= file_variables(contents, stored, document)
    return CommandFiles(scripts, named, code, modules, included, is_failure_hidden)


def _umask() -> int:
    umask = os.umask(PRIVATE_UMASK)
    os.umask(umask)
    return umask
