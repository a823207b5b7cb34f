"""Finds a user's earlier jobs on which a new submission may have an unintended effect. No I/O."""

from collections.abc import Iterable

from esnode.readings.schemas._jobs import JobConflict
from esnode.workloads._model.caller import CallerProcess, caller_process
from esnode.workloads._model.job import Job, Phase

_COMPARED_MAX = 200
_CONFLICTS_MAX = 5


def conflicts_of(job: Job, jobs: Iterable[Job]) -> list[JobConflict]:
    """Return the latest conflicts. Jobs that have left the node may have ended, and come last."""
    new = _caller_of(job)
    # A file that an earlier job has written here can tie the next job of a sweep to the directory.
    # A job that runs a script of that directory is meant to be there.
    workdir = job.spec.workdir if job.spec else None
    has_local_files = any(path.startswith(f"{workdir}/") for path in new.files)
    own_directory = new.directory or (None if has_local_files else workdir)
    if not new.files and not own_directory:
        return []
    others = [
        other
        for other in jobs
        if other.id != job.id and other.owner.uid == job.owner.uid
        if other.phase is not Phase.ENDED
    ]
    others.sort(key=lambda other: (other.is_held, other.submitted_unix_seconds), reverse=True)
    conflicts: list[JobConflict] = []
    for other in others[:_COMPARED_MAX]:
        old = _caller_of(other)
        awaited = {} if other.is_live else old.files
        changed = [path for path, known in awaited.items() if new.files.get(path, known) != known]
        directory = own_directory if own_directory == old.directory else None
        if changed or directory:
            conflicts.append(
                {
                    "id": other.id,
                    "name": other.name,
                    "epoch": other.epoch,
                    "phase": str(other.phase),
                    "changed_files": changed,
                    "shared_directory": directory,
                }
            )
    return conflicts[:_CONFLICTS_MAX]


def _caller_of(job: Job) -> CallerProcess:
    return caller_process(dict(job.spec.environment) if job.spec else {})
