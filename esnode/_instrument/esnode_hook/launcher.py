"""Starts a command with the training hook, for `esnode instrument`.

The hook is a package that Python loads from `PYTHONPATH`. It saves a checkpoint when the job is
stopped, and resumes from it in the job's next *attempt* (its next start). esnode's own scheduler
sets the hook up by itself; this module does so under another scheduler, such as Slurm or
Kubernetes.
"""

from __future__ import annotations

import os
import signal
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from . import cleanup, environment, formats
from .files import read_document
from .job_identity import JobIdentity, UsageError, job_identity
from .messages import log
from .settings import job_folder, read_settings
from .supervision import REQUEST_FILE, Supervisor

if TYPE_CHECKING:
    from collections.abc import Callable

_EXIT_NOT_EXECUTABLE = 126
_EXIT_NOT_FOUND = 127


def run_command(
    command: list[str],
    *,
    checkpoint: str | None,
    job_id: str | None,
    provide_hook: Callable[[Path], Path],
) -> int:
    """Run a command to its end, and return the exit code for it.

    `provide_hook` gets a temporary folder, and returns the folder of the installed hook.
    Without `checkpoint`, the hook only counts steps.

    Raises:
        UsageError: the command was not started.
    """
    if checkpoint is None and job_id is not None:
        raise UsageError("--checkpoint DIR is required with --job-id. Name a checkpoint folder.")
    identity = JobIdentity("") if checkpoint is None else job_identity(job_id, os.environ)
    checkpoint_folder = None if checkpoint is None else _usable_folder(checkpoint)
    try:
        temporary = tempfile.TemporaryDirectory(prefix="esnode-instrument-")
        folder = Path(temporary.name)
        hook_folder = provide_hook(folder)
    except OSError as error:
        message = f"Cannot write a temporary folder: {error}. Set TMPDIR to a writable folder."
        raise UsageError(message) from None
    with temporary:
        variables = _variables(identity, checkpoint_folder, hook_folder, folder)
        supervisor = Supervisor(folder)
        # Python ignores these signals, and the command must not inherit that.
        ignored_by_python = (signal.SIGPIPE, signal.SIGXFSZ)
        try:
            child = os.posix_spawnp(command[0], command, variables, setsigdef=ignored_by_python)
        except (OSError, ValueError) as error:
            reason = getattr(error, "strerror", None) or error
            log(f"Cannot run {command[0]!r}: {reason}. Check the command after `--`.")
            return _EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else _EXIT_NOT_EXECUTABLE
        exit_code = supervisor.wait(child)
        if exit_code == 0 and (settings := read_settings(variables)):
            cleanup.after_success(settings, is_whole_job="SLURM_JOB_ID" not in variables)
        return exit_code


def _usable_folder(checkpoint: str) -> Path:
    """Check the folder without creating it: some scripts refuse one that exists."""
    if not checkpoint:
        raise UsageError("--checkpoint is empty. Name a folder that every attempt can read.")
    folder = Path(os.path.abspath(checkpoint))
    existing = next(path for path in (folder, *folder.parents) if os.path.lexists(path))
    if not os.path.isdir(existing):
        raise UsageError(f"--checkpoint {checkpoint}: {existing} is not a folder. Name a folder.")
    if not os.access(existing, os.W_OK | os.X_OK):
        raise UsageError(
            f"--checkpoint {checkpoint}: {existing} is not writable. "
            "Name a folder that this user can write."
        )
    return folder


def _variables(
    identity: JobIdentity, checkpoint_folder: Path | None, hook_folder: Path, folder: Path
) -> dict[str, str]:
    if checkpoint_folder is None:
        return os.environ | environment.hook_environment(
            hook_folder=hook_folder,
            checkpoint_folder=None,
            job_id="",
            attempt=None,
            request_file=None,
            python_path=os.environ.get("PYTHONPATH"),
        )
    # Slurm signals every process of a job, so each needs the shield that keeps it alive during the
    # save. Kubernetes signals only a container's first process.
    is_pod = "KUBERNETES_SERVICE_HOST" in os.environ and "SLURM_JOB_ID" not in os.environ
    return {
        **os.environ,
        **environment.hook_environment(
            hook_folder=hook_folder,
            checkpoint_folder=str(checkpoint_folder),
            job_id=identity.job_id,
            attempt=identity.attempt or _next_attempt(checkpoint_folder, identity.job_id),
            request_file=str(folder / REQUEST_FILE),
            python_path=os.environ.get("PYTHONPATH"),
            report_folder=str(folder),
        ),
        environment.RUN: identity.run or os.urandom(8).hex(),
        environment.LAUNCHER_FOLDER: str(folder),
        environment.SHIELD: "" if is_pod else "1",
    }


def _next_attempt(checkpoint_folder: Path, job_id: str) -> int:
    path = job_folder(checkpoint_folder, job_id) / formats.STATUS_FILE
    attempt = (read_document(path, formats.STATUS_SCHEMA) or {}).get("attempt")
    return attempt + 1 if isinstance(attempt, int) else 1
