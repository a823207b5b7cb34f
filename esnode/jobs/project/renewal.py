"""Records a project anew for `job resume`. Runs as the job's user, and blocks."""

import contextlib
import os
from typing import NamedTuple

from esnode.jobs.model.project import Project, origin_of, project_of
from esnode.jobs.project.recording import record
from esnode.jobs.project.selection import select_files
from esnode.jobs.project.start import SubmittedFiles
from esnode.jobs.project.store import KeptFile, read_job_list

_CHANGED_MAX = 200


class Renewal(NamedTuple):
    """The result for all jobs that share a marker."""

    marker: str
    """The old marker, if no new one could be written."""
    files_count: int
    commit: str
    changed: list[str]
    """Some of the paths whose content differs from the old marker's."""
    problem: str
    """Why the job no longer keeps its project's files."""


def renew(submitted: SubmittedFiles) -> Renewal:
    """Record the present files. The job must have a project."""
    project = project_of(submitted.project)
    assert project is not None
    has_files = bool(project.files_checksum)
    old = _old_files(project, submitted.job_id)
    # The old list also has the files that the other jobs of a sweep name.
    named = (
        {*submitted.files, *(f"{project.folder}/{name}" for name in old)} if has_files else set()
    )
    try:
        # Untracked configuration stays kept only if the submission has kept it.
        scripts = submitted.scripts if has_files else ()
        selection = select_files(project.folder, scripts, named, keeps_generated=False)
        new = record(project.folder, selection, origin_of(project.marker))
    except OSError as error:
        return Renewal(project.marker, 0, "", [], str(error.strerror) if has_files else "")
    changed = [
        os.path.normpath(f"{project.folder}/{name}")
        for name in old
        if new.files and (name not in new.files or new.files[name].digest != old[name].digest)
    ]
    return Renewal(
        new.marker, len(new.files), selection.commit, changed[:_CHANGED_MAX], new.problem
    )


def _old_files(project: Project, job_id: str) -> dict[str, KeptFile]:
    with contextlib.suppress(OSError):
        return read_job_list(project.marker, job_id)[0]
    return {}
