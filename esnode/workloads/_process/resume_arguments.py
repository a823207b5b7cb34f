"""Decides whether an attempt gets the job's `checkpoint.resume_args`. Calls block.

These arguments, such as `--resume ckpt/last.pt`, make a program load its own checkpoint. They are
added only to a later start (*attempt*) of the job, and only once a checkpoint exists.
"""

import os
import shlex
from pathlib import Path

from esnode.workloads._model.job import Job
from esnode.workloads._process.checkpoint_folder import file_access_as, saved_files

_SETTINGS_SUFFIXES = (".yaml", ".yml", ".json", ".toml", ".txt")
"""Programs write their settings beside their checkpoints when they start."""
_CLOCK_SKEW_SECONDS = 2.0


def resume_arguments(job: Job, workdir: Path) -> list[str]:
    """Return the arguments to add; none before this job has written a checkpoint.

    If an argument names a path in the checkpoint directory, the checkpoint must be there.
    """
    assert job.spec is not None
    if not job.spec.resume_arguments or job.history.attempts <= 1:
        return []
    words = shlex.split(job.spec.resume_arguments)
    folder = Path(os.path.normpath(workdir / job.spec.checkpoint_path))
    values = (word.rpartition("=")[2] for word in words)
    paths = [Path(os.path.normpath(workdir / value)) for value in values if _is_path(value)]
    # An older file belongs to an earlier job in the same directory.
    since_unix_seconds = (job.first_submitted_unix_seconds or 0.0) - _CLOCK_SKEW_SECONDS

    targets = [path for path in paths if path.is_relative_to(folder)] or [folder]

    def has_saved_file(top: Path) -> bool:
        return any(
            written >= since_unix_seconds and (path == top or not _is_settings(path))
            for path, written in saved_files(top)
        )

    def has_checkpoint() -> bool:
        return all(map(has_saved_file, targets))

    if has_checkpoint():
        return words
    # NFS may deny root, so look again as the job's user.
    with file_access_as(job.owner):
        return words if has_checkpoint() else []


def _is_path(value: str) -> bool:
    return os.sep in value or Path(value).suffix[1:].isalpha()


def _is_settings(path: Path) -> bool:
    return path.suffix in _SETTINGS_SUFFIXES
