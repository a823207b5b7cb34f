"""Records in a spec what only the submitting process knows."""

import contextlib
import os

from cluster.base import system
from esnode.cli.job._command_files import input_files, launch_code, script_texts
from esnode.readings.schemas._job_spec import SpecDocument
from esnode.workloads._model.caller import (
    FILES_MAX,
    LIMIT_OPTIONS,
    PRIVATE_UMASK,
    CallerProcess,
    caller_process,
)
from esnode.workloads._model.container_command import container_command
from esnode.workloads._model.gpu_options import _without_comments
from esnode.workloads._model.outside_sessions import uses_outside_session
from esnode.workloads._model.several_nodes import spans_several_nodes
from esnode.workloads.supervisor._submitted_files import checksum


def add_caller_process(
    document: SpecDocument, *, may_use_directory: bool, has_private_defaults: bool = False
) -> None:
    """Add this process's umask, limits and directory, and what the command's files contain now."""
    command = document["command"]
    if container_command(command):
        return  # the engine starts the container's processes
    directory = None
    if may_use_directory and not has_private_defaults:
        directory = _default_directory(document)

    paths: list[str] = []
    code = all_code = ""
    # In a private directory, only absolute names refer to existing files.
    with contextlib.suppress(OSError), contextlib.chdir(document.get("workdir", directory or "/")):
        paths = input_files(command)[:FILES_MAX]
        code = launch_code(command)
        all_code = _without_comments("\n".join(script_texts(command)))
    caller = CallerProcess(
        umask=PRIVATE_UMASK if has_private_defaults else _umask(),
        limits={name: system._resource_limits(name)[0] for name in LIMIT_OPTIONS},
        directory=directory,
        files={path: value for path in paths if (value := checksum(path))},
        has_several_nodes=spans_several_nodes(code, document["environment"]),
        uses_outside_session=uses_outside_session(all_code),
    )
    document["environment"] |= caller.variables()


def changed_since_submission(document: SpecDocument) -> list[str]:
    """Return the job's files that have other content here. An unreadable file does not count."""
    files = caller_process(document.get("environment", {})).files
    return [path for path, known in files.items() if checksum(path) not in (None, known)]


def _umask() -> int:
    umask = os.umask(PRIVATE_UMASK)
    os.umask(umask)
    return umask


def _default_directory(document: SpecDocument) -> str | None:
    # A checkpoint in the private directory moves with the job.
    has_directory = "workdir" in document or document["checkpoint"].get("class") == "app"
    if has_directory or not os.access(os.curdir, os.W_OK):
        return None
    try:
        return os.getcwd()
    except FileNotFoundError:  # the directory was deleted
        return None
