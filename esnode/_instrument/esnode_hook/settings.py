"""The training hook's settings, read from the environment variables that esnode gives a job.

An *attempt* is one start of the job. esnode asks for a checkpoint by writing the *request file*,
and each training process writes its state into the *report folder*.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from . import environment, formats

if TYPE_CHECKING:
    from collections.abc import Mapping


class Settings(NamedTuple):
    """The settings of one process."""

    checkpoint_folder: Path
    job_id: str
    attempt: int | None
    run: str
    """Differs between the attempts of a job, and between the restarts that torchrun makes."""
    request_file: Path | None
    report_folder: Path | None
    """On the node's own disk; see `process_reports`."""

    @property
    def launcher(self) -> str:
        """Tells apart the commands that run as one Slurm job."""
        return str(self.report_folder or "")

    @property
    def job_folder(self) -> Path:
        """The folder of the job's status and resume records."""
        return job_folder(self.checkpoint_folder, self.job_id)


def job_folder(checkpoint_folder: Path, job_id: str) -> Path:
    """Return the folder of a job's status and resume records."""
    return checkpoint_folder / formats.STATE_FOLDER / formats.job_folder_name(job_id)


def read_settings(variables: Mapping[str, str] = os.environ) -> Settings | None:
    """Return the settings; None if the hook is switched off."""
    checkpoint_folder = _path(variables, environment.CHECKPOINT_FOLDER)
    job_id = variables.get(environment.JOB_ID)
    if checkpoint_folder is None or not job_id:
        return None
    attempt = variables.get(environment.ATTEMPT, "")
    run = variables.get(environment.RUN) or attempt or f"process-{os.getpid()}"
    restarts = variables.get("TORCHELASTIC_RESTART_COUNT", "0")
    return Settings(
        checkpoint_folder=checkpoint_folder,
        job_id=job_id,
        attempt=int(attempt) if attempt.isdecimal() else None,
        run=f"{run}/{restarts}",
        request_file=_path(variables, environment.REQUEST_FILE),
        report_folder=_path(variables, environment.REPORT_FOLDER),
    )


def _path(variables: Mapping[str, str], variable: str) -> Path | None:
    value = variables.get(variable)
    return Path(os.path.abspath(value)) if value else None
