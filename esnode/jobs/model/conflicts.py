"""Finds a user's earlier job whose checkpoint a new submission would resume from. No I/O."""

import os
from collections.abc import Iterable

from esnode.jobs.model.job import Job
from esnode.jobs.model.records import Result
from esnode.jobs.model.spec import JobSpec
from esnode.model.job_states import Phase


def checkpoint_directory(spec: JobSpec) -> str:
    """Return the absolute path; empty if the job has none, or one in its private directory."""
    path = os.path.normpath(os.path.join(spec.workdir or "", spec.checkpoint_path))
    return path if spec.checkpoint == "app" and os.path.isabs(path) else ""


def job_with_checkpoint(jobs: Iterable[Job], directory: str, uid: int) -> str:
    """Return the ID of the user's job that needs this checkpoint directory; empty if none does.

    A failed job does not count, because its corrected command is submitted with the same directory.
    """
    for job in jobs:
        is_stopped = job.is_unfinished and job.result is not Result.FAILED
        is_open = (job.is_held and not job.is_cancelled) or job.phase in (
            Phase.HANDED,
            Phase.UNREADABLE,
        )
        is_candidate = job.owner.uid == uid and (is_open or is_stopped)
        if is_candidate and job.spec and directory and checkpoint_directory(job.spec) == directory:
            return job.id
    return ""
