"""Finds a user's earlier jobs on which a new submission may have an unintended effect. No I/O."""

import os
from collections.abc import Iterable

from esnode.jobs.model.caller import CallerProcess, caller_process
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import Result
from esnode.jobs.model.spec import JobSpec
from esnode.model.documents.jobs import JobConflict
from esnode.model.job_states import Phase

_COMPARED_MAX = 200
_CONFLICTS_MAX = 5


def conflicts_of(job: Job, jobs: Iterable[Job]) -> list[JobConflict]:
    """Return the latest waiting jobs that will read a file which has changed for the new job.

    Jobs that have left the node may have ended, and come last.
    """
    new = _caller_of(job)
    if not new.files:
        return []
    others = [
        other
        for other in jobs
        if other.id != job.id and other.owner.uid == job.owner.uid
        if other.phase is not Phase.ENDED and not other.is_live
    ]
    others.sort(key=lambda other: (other.is_held, other.submitted_unix_seconds), reverse=True)
    conflicts: list[JobConflict] = []
    for other in others[:_COMPARED_MAX]:
        old = _caller_of(other)
        changed = [
            path
            for path, known in old.files.items()
            if new.files.get(path, known) != known and path not in old.scripts
        ]
        if changed:
            conflicts.append(
                {
                    "id": other.id,
                    "name": other.name,
                    "epoch": other.epoch,
                    "phase": str(other.phase),
                    "changed_files": changed,
                    "shared_directory": None,
                }
            )
    return conflicts[:_CONFLICTS_MAX]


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
        is_open = (job.is_held and not job.is_cancelled) or job.phase is Phase.HANDED
        is_candidate = job.owner.uid == uid and (is_open or is_stopped)
        if is_candidate and job.spec and directory and checkpoint_directory(job.spec) == directory:
            return job.id
    return ""


def _caller_of(job: Job) -> CallerProcess:
    return caller_process(dict(job.spec.environment) if job.spec else {})
