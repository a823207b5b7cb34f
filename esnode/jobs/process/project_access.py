"""The agent's questions about a job's project, which only the job's user can answer.

All calls block, and raise `FolderHung`.
"""

from collections.abc import Sequence
from typing import Any

from esnode.base.user_folders import reach
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.program import PATH
from esnode.jobs.model.project import is_marker, project_of
from esnode.jobs.process.user_access import PROGRAM, ask, ask_as, home_of, is_visible
from esnode.jobs.project.renewal import Renewal
from esnode.jobs.project.start import SubmittedFiles

OTHER_FOLDER = (
    "it has another folder of that name; to run a copy there, submit with --live-files or --node"
)
"""Shown in public job lists, so it must not name the folder."""
_GIT_VARIABLES = ("PATH", "HOME", "XDG_CONFIG_HOME", "GIT_CONFIG_GLOBAL")
"""They select git, and the user's own list of ignored files."""


def why_other_folder(paths: Sequence[str], owner: Owner) -> str:
    """On another node: return a refusal unless it sees the marker among a job's paths."""
    return "" if all(is_visible(owner, path) for path in paths if is_marker(path)) else OTHER_FOLDER


def has_lost_file(job: Job) -> bool:
    """Whether a later start could not give the job one of its files as submitted."""
    return bool(_ask_as_user(job, "find_lost"))


def would_be_held(job: Job) -> bool:
    """Whether a start would hold the job now, because it cannot get its submitted files."""
    return bool(_ask_as_user(job, "try_start"))


def renew_project(job: Job) -> Renewal:
    """Store the present files of a job that has a project."""
    assert job.spec is not None
    environment = dict(job.spec.environment)
    for_git = {name: environment[name] for name in _GIT_VARIABLES if name in environment}
    defaults = {"PATH": PATH, "HOME": home_of(job.owner)}
    if answer := _ask_as_user(job, "renew", environment=defaults | for_git):
        return Renewal(*answer)
    project = project_of(caller_process(environment).project)
    assert project is not None
    return Renewal(project.marker, 0, "", [], "the program that stores them has failed")


def why_cannot_mount() -> str:
    """Return why this agent cannot mount a job's submitted files; empty if it can."""
    # Any folder serves as a mount point, because the program's mounts are private.
    return str(ask({"action": "try_mounts", "folder": str(PROGRAM.parent)}, "/") or "")


def _ask_as_user(job: Job, action: str, **arguments: object) -> Any:
    assert job.spec is not None
    caller = caller_process(dict(job.spec.environment))
    project = project_of(caller.project)
    for path in (*caller.files, *([project.marker] if project else [])):
        reach(path)
    submitted = SubmittedFiles(job.id, caller.files, caller.scripts, caller.project)
    request = {"action": action, "submitted": submitted, **arguments}
    return ask_as(job.owner, request, job.spec.workdir or "/")
