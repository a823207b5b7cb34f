"""Decides which version of its files a resumed job gets, and says where a job cannot keep them."""

import os
from typing import Literal, NamedTuple

import trio

from esnode.base.user_checks import check_user_files, files_deadline
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.job import Job
from esnode.jobs.model.project import NOT_STORED, Project, project_of
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.stored_scripts import HELD_FOR_MISSING
from esnode.jobs.model.submitted_files import with_file_variables, with_project
from esnode.jobs.process.file_versions import present_file_variables
from esnode.jobs.process.project_access import renew_project, why_cannot_mount, would_be_held
from esnode.jobs.process.user_access import PROGRAM_SECONDS
from esnode.jobs.project.renewal import Renewal
from esnode.model.uncoded_text import is_time_limit_reason

_RENEWALS_MAX = 64
_MOUNT_CHECK_SECONDS = 3.0
_MOUNT_VERDICT_SECONDS = 300.0
"""An administrator may allow user namespaces while the agent runs."""


class PresentFiles(NamedTuple):
    """The files that a job takes at its resume."""

    variables: dict[str, str] | None = None
    """None if the job's record of its files stays as it is."""
    changed: list[str] | None = None
    """The paths that differ from those that the job has had."""
    warning: str | None = None


class FileKeeper:
    """Serves submissions and resumes, and remembers what many of those would each find out."""

    def __init__(self) -> None:
        self._renewals: dict[tuple[str, int, str, bool], Renewal] = {}
        self._mount_problem = ""
        self._mount_check_at = 0.0

    async def submission_warning(self, spec: JobSpec) -> str | None:
        """Return a warning if the job has files to keep, and this agent cannot mount them."""
        caller = caller_process(dict(spec.environment))
        project = project_of(caller.project)
        if not caller.scripts and not (project and project.keeps_files(caller.files)):
            return None
        if trio.current_time() >= self._mount_check_at:
            with files_deadline(_MOUNT_CHECK_SECONDS):
                self._mount_problem = await check_user_files(why_cannot_mount)
            self._mount_check_at = trio.current_time() + _MOUNT_VERDICT_SECONDS
        if not self._mount_problem:
            return None
        return (
            f"this node cannot keep the job's files as submitted, because its agent cannot mount "
            f"them ({self._mount_problem}). Until the job has ended, an edit of its script holds "
            "it, and any other edit reaches it."
        )

    async def kept_since(self, spec: JobSpec) -> Literal["submission", "first_start", "never"]:
        """Return which version of its project's files a job starts with on this node."""
        caller = caller_process(dict(spec.environment))
        project = project_of(caller.project)
        if not (project and project.keeps_files(caller.files)):
            return "never"
        if await self.submission_warning(spec):
            return "never"
        return "first_start" if project.has_predecessors or os.geteuid() != 0 else "submission"

    async def for_resume(self, job: Job, *, may_restart: bool, batch: str) -> PresentFiles:
        """Record a job's files anew. The resumes of one `batch` record each project only once.

        Raises:
            JobRefused: the job's folder does not answer.
        """
        if job.spec is None or not job.is_resumable:
            return PresentFiles()
        caller = caller_process(dict(job.spec.environment))
        project = project_of(caller.project)
        if not caller.scripts and project is None:
            return PresentFiles()
        # Nothing was wrong with such a job, so the edits are meant for another.
        if project and is_time_limit_reason(job.reason) and not may_restart:
            return PresentFiles(changed=[])

        with files_deadline(PROGRAM_SECONDS):
            # With the present files, all held runs of a sweep would get the last run's values.
            was_file_missing = job.is_start_refused and HELD_FOR_MISSING in job.reason
            if was_file_missing and not await check_user_files(would_be_held, job):
                return PresentFiles(changed=[])
            variables = await check_user_files(present_file_variables, job.spec, job.owner)
            present = caller_process(variables).files
            changed = [path for path, known in caller.files.items() if present.get(path) != known]
            if project is None:
                return PresentFiles(variables, changed)
            renewal = await self._renew(job, project, batch)
            checksum = NOT_STORED if project.files_checksum and renewal.problem else ""
            spec = with_project(
                with_file_variables(job.spec, variables),
                project._replace(
                    marker=renewal.marker,
                    files_checksum=checksum,
                    commit=renewal.commit,
                    files_count=renewal.files_count,
                ),
                keeps_files=bool(renewal.files_count),
            )
            return PresentFiles(
                caller_process(dict(spec.environment)).file_variables(),
                list(dict.fromkeys([*changed, *renewal.changed])),
                _renewal_warning(renewal.problem),
            )
        raise JobRefused(f"Job {job.id} was not resumed: the folder of its files does not answer.")

    async def _renew(self, job: Job, project: Project, batch: str) -> Renewal:
        key = batch, job.owner.uid, project.marker, bool(project.files_checksum)
        renewal = self._renewals.get(key) or await check_user_files(renew_project, job)
        if batch:
            self._renewals[key] = renewal
            if len(self._renewals) > _RENEWALS_MAX:
                del self._renewals[next(iter(self._renewals))]
        return renewal


def _renewal_warning(problem: str) -> str | None:
    if not problem:
        return None
    return (
        f"the job now keeps only its scripts, because the project cannot be stored: {problem}. "
        "Until its next resume, it reads all other files as they are at each start."
    )
