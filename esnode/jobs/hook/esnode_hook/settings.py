"""The training hook's settings, read from the environment variables that esnode gives a job.

An *attempt* is one start of the job. esnode asks for a checkpoint by writing the *request file*,
and each training process writes its state into the *report folder*.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from . import checkpoint_files, environment, formats, seed_restart, state_folder

if TYPE_CHECKING:
    from collections.abc import Mapping


class Settings(NamedTuple):
    """The settings of one process."""

    checkpoint_folder: Path
    state_folder: Path
    """Holds the job's folder; inside the checkpoint folder or beside it."""
    job_id: str
    attempt: int | None
    run: str
    """Differs between the attempts of a job, and between the restarts that torchrun makes."""
    request_file: Path | None
    report_folder: Path | None
    """On the node's own disk; see `process_reports`."""
    sets_hash_seed: bool | str = True
    """True if esnode has set the job's hash seed, and `IN_PROCESS` if this process has taken it."""
    avoids_links: bool = False
    """See `environment.AVOIDS_LINKS`."""

    @property
    def launcher(self) -> str:
        """Tells apart the commands that run as one Slurm job."""
        return str(self.report_folder or "")

    @property
    def job_folder(self) -> Path:
        """The folder of the job's status and resume records."""
        return self.state_folder / formats.job_folder_name(self.job_id)

    def is_this_attempt(self, run: str | None) -> bool:
        """Return whether a run belongs to this attempt, whatever torchrun's restart count."""
        return run is not None and run.rpartition("/")[0] == self.run.rpartition("/")[0]

    def stored_path(self, path: str | os.PathLike[str]) -> str:
        """Return a path as a record holds it: relative, if it moves with the checkpoint folder."""
        if own := checkpoint_files.relative_to(Path(path), self.state_folder):
            return str(formats.STATE_FOLDER / own)
        inside = checkpoint_files.relative_to(Path(path), self.checkpoint_folder)
        return str(inside or os.path.abspath(path))

    def present_path(self, stored: str) -> Path:
        """Reverse `stored_path`."""
        path = Path(os.path.normpath(stored))
        if path.is_relative_to(formats.STATE_FOLDER):
            return self.state_folder / path.relative_to(formats.STATE_FOLDER)
        return Path(os.path.normpath(self.checkpoint_folder / path))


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
        state_folder=state_folder.in_use(checkpoint_folder, job_id),
        job_id=job_id,
        attempt=int(attempt) if attempt.isdecimal() else None,
        run=f"{run}/{restarts}",
        request_file=_path(variables, environment.REQUEST_FILE),
        report_folder=_path(variables, environment.REPORT_FOLDER),
        sets_hash_seed=_hash_seed_choice(variables),
        avoids_links=bool(variables.get(environment.AVOIDS_LINKS)),
    )


def _hash_seed_choice(variables: Mapping[str, str]) -> bool | str:
    if variables.get(environment.SETS_HASH_SEED) == "1":
        return True
    return environment.IN_PROCESS if seed_restart.has_job_seed else False


def _path(variables: Mapping[str, str], variable: str) -> Path | None:
    value = variables.get(variable)
    return Path(os.path.abspath(value)) if value else None
