"""The hook's settings, read from the environment."""

from __future__ import annotations

import os
from pathlib import Path
from typing import NamedTuple

from . import environment, formats


class Settings(NamedTuple):
    """The settings of one process."""

    checkpoint_folder: Path
    job_id: str
    attempt: int | None
    run: str
    """Differs between the attempts of a job, and between the restarts that torchrun makes."""
    request_file: Path | None
    launcher_folder: Path | None

    @property
    def job_folder(self) -> Path:
        """The folder of the job's status and resume records."""
        return job_folder(self.checkpoint_folder, self.job_id)


def job_folder(checkpoint_folder: Path, job_id: str) -> Path:
    """Return the folder of a job's status and resume records."""
    return checkpoint_folder / formats.STATE_FOLDER / formats.job_folder_name(job_id)


def read_settings() -> Settings | None:
    """Return the settings; None if the hook is switched off."""
    checkpoint_folder = _path(environment.CHECKPOINT_FOLDER)
    job_id = os.environ.get(environment.JOB_ID)
    if checkpoint_folder is None or not job_id:
        return None
    attempt = os.environ.get(environment.ATTEMPT, "")
    run = os.environ.get(environment.RUN) or attempt or f"process-{os.getpid()}"
    restarts = os.environ.get("TORCHELASTIC_RESTART_COUNT", "0")
    return Settings(
        checkpoint_folder=checkpoint_folder,
        job_id=job_id,
        attempt=int(attempt) if attempt.isdecimal() else None,
        run=f"{run}/{restarts}",
        request_file=_path(environment.REQUEST_FILE),
        launcher_folder=_path(environment.LAUNCHER_FOLDER),
    )


def _path(variable: str) -> Path | None:
    value = os.environ.get(variable)
    return Path(os.path.abspath(value)) if value else None
