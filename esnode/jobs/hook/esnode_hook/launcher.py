"""Starts a command with the training hook, for `esnode instrument`.

The hook is a package that Python loads from `PYTHONPATH`. It saves a checkpoint when the job is
stopped, and resumes from it in the job's next *attempt* (its next start). esnode's own scheduler
sets the hook up by itself; this module does so under another scheduler, such as Slurm or
Kubernetes.
"""

from __future__ import annotations

import json
import os
import shlex
import signal
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from . import (
    bash_shield,
    bash_startup,
    cleanup,
    environment,
    formats,
    job_notes,
    process_reports,
    resume_arguments,
    state_folder,
)
from .files import read_document
from .hash_seed import should_set_hash_seed
from .job_identity import JobIdentity, UsageError, job_identity
from .messages import log
from .progress import Progress
from .settings import read_settings
from .shell_command import drops_added_arguments
from .supervision import REQUEST_FILE, Ending, Supervisor

if TYPE_CHECKING:
    from collections.abc import Callable

    from .settings import Settings

_EXIT_KILLED_TRAINING = 1
_EXIT_NOT_EXECUTABLE = 126
_EXIT_NOT_FOUND = 127
_SIGNAL_CODE_BASE = 128


def run_command(
    command: list[str],
    *,
    checkpoint: str | None,
    job_id: str | None,
    provide_hook: Callable[[Path], Path],
    resume_args: str | None = None,
) -> int:
    """Run a command to its end, and return the exit code for it.

    `provide_hook` gets a temporary folder, and returns the folder of the installed hook.
    Without `checkpoint`, the hook only counts steps.

    Raises:
        UsageError: the command was not started.
    """
    if checkpoint is None and job_id is not None:
        raise UsageError("--checkpoint DIR is required with --job-id. Name a checkpoint folder.")
    resume_words = _resume_words(resume_args, checkpoint, command)
    identity = JobIdentity("") if checkpoint is None else job_identity(job_id, os.environ)
    checkpoint_folder = None if checkpoint is None else _usable_folder(checkpoint)
    try:
        temporary = tempfile.TemporaryDirectory(prefix="esnode-instrument-")
        folder = Path(temporary.name)
        hook_folder = provide_hook(folder)
        shield = bash_shield.shield_code(command, folder)
        bash_startup.write_launcher_startup_file(folder, os.environ, shield)
    except OSError as error:
        message = f"Cannot write a temporary folder: {error}. Set TMPDIR to a writable folder."
        raise UsageError(message) from None
    with temporary:
        variables = _variables(identity, checkpoint_folder, hook_folder, folder)
        return _run(command, variables, folder, resume_words)


def _run(command: list[str], variables: dict[str, str], folder: Path, words: list[str]) -> int:
    progress = None
    if settings := read_settings(variables):
        state_folder.take_out(settings.checkpoint_folder, settings.job_id)
        settings = read_settings(variables) or settings
        progress = Progress(settings, command, folder)
        # A script may refuse a mount point that is not empty. Resume arguments must survive a kill.
        if words or not settings.job_folder.is_relative_to(settings.checkpoint_folder):
            progress.record_start()
        added = []
        if words and not progress.is_first_start:
            since = progress.began_unix_seconds
            added = resume_arguments.choose(words, settings.checkpoint_folder, Path.cwd(), since)
        if added:
            log(f"resuming with the arguments {shlex.join(added)}; the resume may not be exact")
        elif words and progress.has_own_files:
            log(
                f"starting without the arguments {shlex.join(words)}, because they name none of "
                f"the files that this job has written in {settings.checkpoint_folder}"
            )
        command = [*command, *added]
        variables[environment.RESUME_ARGUMENTS] = json.dumps(added)
    is_slurm = "SLURM_JOB_ID" in variables
    supervisor = Supervisor(
        folder, lambda: progress.assess().refusal if progress and is_slurm else ""
    )
    # Python ignores the first two signals, and the command must not inherit that. An ignored
    # SIGQUIT is what tells a script's background commands from the others at a stop.
    not_ignored = (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGQUIT)
    try:
        child = os.posix_spawnp(command[0], command, variables, setsigdef=not_ignored)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        log(f"Cannot run {command[0]!r}: {reason}. Check the command after `--`.")
        return _EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else _EXIT_NOT_EXECUTABLE
    ending = supervisor.wait(child)
    if settings is None or progress is None:
        return ending.exit_code
    progress.record_start()
    exit_code = _exit_code(ending, settings, progress)
    if exit_code == 0 and process_reports.has_killed_training(process_reports.read_reports(folder)):
        log("the command exited with 0, but a training was killed; any checkpoint of it is kept")
        exit_code = _EXIT_KILLED_TRAINING
    if exit_code == 0:
        cleanup.after_success(settings, is_whole_job=not is_slurm)
    else:
        cleanup.after_interruption(settings)
    return exit_code


def _exit_code(ending: Ending, settings: Settings, progress: Progress) -> int:
    """Return 143 for a stopped job that should be started again, and for no other."""
    if ending.stop_signal is None:
        return ending.exit_code
    signal_code = _SIGNAL_CODE_BASE + ending.stop_signal
    # After a save, torchrun turns the ranks' code into 1, and a shell script may turn it into 0.
    if not ending.has_saved and ending.exit_code != signal_code:
        return ending.exit_code
    assessment = progress.assess()
    # A program that chooses this code by itself asks for its restart, with or without esnode.
    is_own_choice = not (ending.has_saved or ending.is_killed) and signal_code == formats.EXIT_CODE
    if not assessment.refusal or is_own_choice:
        job_notes.record_stop(settings, assessment.stalls, progress.places())
        return formats.EXIT_CODE
    log(f"stopped, and a restart would not help: {assessment.refusal}")
    has_scheduler = "SLURM_JOB_ID" in os.environ or "KUBERNETES_SERVICE_HOST" in os.environ
    if has_scheduler and signal_code == formats.EXIT_CODE:
        return _SIGNAL_CODE_BASE + signal.SIGKILL  # as for a program that ignores SIGTERM
    return signal_code


def _resume_words(text: str | None, checkpoint: str | None, command: list[str]) -> list[str]:
    if text is None:
        return []
    if checkpoint is None:
        raise UsageError(
            "--checkpoint DIR is required with --resume-args. Name a checkpoint folder."
        )
    try:
        words = shlex.split(text)
    except ValueError as error:
        raise UsageError(f"--resume-args cannot be split into arguments: {error}.") from None
    if not words:
        raise UsageError("--resume-args is empty. Pass the option that makes the program resume.")
    if drops_added_arguments(command):
        raise UsageError(
            "--resume-args would not reach the program: the shell's command does not pass them on. "
            'End that command with "$@", and add a name for the shell after it.'
        )
    return words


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
    identity: JobIdentity,
    checkpoint_folder: Path | None,
    hook_folder: Path,
    folder: Path,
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
    # Slurm and systemd may signal every process of a job, so each needs the shield that keeps it
    # alive during the save. Kubernetes signals only a container's first process.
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
            hash_seed=os.environ.get("PYTHONHASHSEED"),
            sets_hash_seed=should_set_hash_seed(checkpoint_folder, identity.job_id),
        ),
        **bash_startup.startup_variables(folder, os.environ),
        environment.RUN: identity.run or os.urandom(8).hex(),
        environment.LAUNCHER_FOLDER: str(folder),
        environment.SHIELD: "" if is_pod else "1",
    }


def _next_attempt(checkpoint_folder: Path, job_id: str) -> int:
    folder = state_folder.in_use(checkpoint_folder, job_id) / formats.job_folder_name(job_id)
    path = folder / formats.STATUS_FILE
    attempt = (read_document(path, formats.STATUS_SCHEMA) or {}).get("attempt")
    return attempt + 1 if isinstance(attempt, int) else 1
