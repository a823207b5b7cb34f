"""Stores the project of the jobs that ``esnode job submit`` is about to submit."""

import contextlib
import os
import re
import socket
import sys
from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import NamedTuple

from esnode.base.inputs.errors import shortened_list
from esnode.cli.jobs.submit.caller_directory import local_references
from esnode.cli.jobs.submit.run_scripts import INLINE_CODE
from esnode.client import AgentEndpoint
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.predecessors import predecessors_of
from esnode.jobs.model.project import Project
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.stored_scripts import checksum_of
from esnode.jobs.model.submitted_files import with_named_file, with_project
from esnode.jobs.process.runnable import FETCHING_PROGRAMS
from esnode.jobs.project import shell_writes
from esnode.jobs.project.files import name_in, read_small_file
from esnode.jobs.project.recording import Recording, record
from esnode.jobs.project.selection import Selection, repository_above, select_files

_NO_FILES = Selection({}, os.curdir)
_WORD = re.compile(r"[^\s;&|()]+")


class CommandFiles(NamedTuple):
    """What a command says about its files. All paths are absolute."""

    scripts: Sequence[str] = ()
    named: Sequence[str] = ()
    """The scripts, and the other code and configuration that the command names."""
    shell_code: str = ""
    modules: Sequence[str] = ()
    """As `python_modules` returns them, for a command without a script."""
    included: Sequence[str] = ()
    """The files that the command names as `@FILE`."""
    may_ignore_failure: bool = False
    """A shell may go on after one of its commands has failed."""


class Draft(NamedTuple):
    """A job whose project is yet to be stored."""

    spec: JobSpec
    files: CommandFiles | None
    """None if the job keeps no files, and may run in any folder of its name."""


def with_kept_projects(
    drafts: Sequence[Draft], endpoint: AgentEndpoint
) -> tuple[list[JobSpec], list[str]]:
    """Store each project once. Return the specs, and the notes on what they do not keep."""
    specs = [draft.spec for draft in drafts]
    by_folder: dict[str, dict[int, CommandFiles]] = {}
    for index, (spec, files) in enumerate(drafts):
        if files is None:
            continue
        if _is_model_server(spec):  # it may run in any folder, unless it names a file there
            files = files._replace(modules=())
        if folder := _project_folder(spec, files):
            by_folder.setdefault(folder, {})[index] = files
    notes = []
    for folder, jobs in by_folder.items():
        project = _StoredProject(folder, jobs.values(), origin_for(endpoint))
        for index, files in jobs.items():
            specs[index], note = project.add_to(specs[index], files)
            notes.append(note)
    return specs, list(dict.fromkeys(filter(None, notes)))


def origin_for(endpoint: AgentEndpoint) -> str:
    """Return the origin of the markers that are submitted to an agent of this machine."""
    return checksum_of(os.fsencode(f"{socket.gethostname()} {endpoint.shown}"))


def _project_folder(spec: JobSpec, files: CommandFiles) -> str:
    """Return the folder whose files the job may need; empty if it needs none."""
    if spec.workdir is None:
        return os.path.dirname(files.scripts[0]) if files.scripts else ""
    is_used = files.named or files.modules or _is_session(spec) or _names_own_folder(spec, files)
    return spec.workdir if is_used and os.path.isdir(spec.workdir) else ""


def _is_model_server(spec: JobSpec) -> bool:
    return spec.adapter == "engine"


def _is_session(spec: JobSpec) -> bool:
    """Whether the user may run any file of the job's directory by hand."""
    return spec.is_interactive and not container_command(spec.command)


def _names_own_folder(spec: JobSpec, files: CommandFiles) -> bool:
    """Whether the command names any file in the job's directory, by a relative path or not."""
    if spec.workdir is None:
        return False
    inside = os.path.join(spec.workdir, "")
    if any(path.startswith(inside) for path in files.named):
        return True
    try:
        with contextlib.chdir(spec.workdir):
            return bool(local_references(spec.command)) or any(
                word.startswith(inside) and os.path.exists(word)
                for argument in spec.command
                for word in argument.split("=")
            )
    except OSError:
        return False


class _StoredProject:
    """The files of one folder, for all jobs that run there."""

    def __init__(self, folder: str, jobs: Iterable[CommandFiles], origin: str) -> None:
        self._folder = folder
        self._origin = origin
        self._recordings: dict[bool, Recording | None] = {}
        self._problem = ""
        scripts: set[str] = set()
        named: set[str] = set()
        modules: set[str] = set()
        included: set[str] = set()
        is_failure_hidden = False
        for files in jobs:
            is_failure_hidden |= files.may_ignore_failure
            included.update(files.included)
            scripts.update(files.scripts)
            named.update(files.named)
            modules.update(files.modules)
        try:
            # After a refused write, a shell would go on and succeed with the leftover's values.
            self._selection = select_files(
                folder, scripts, named, modules, included, keeps_generated=not is_failure_hidden
            )
        except OSError as error:
            self._selection, self._problem = _NO_FILES, str(error.strerror)

    def add_to(self, spec: JobSpec, files: CommandFiles) -> tuple[JobSpec, str]:
        """Return the spec with its marker, and a note if the job keeps less than it should."""
        spec, files = self._with_modules(spec, files)
        keeps_files = bool(caller_process(dict(spec.environment)).files and self._selection.files)
        reason = "the command names no file of its project"
        if self._changes_project(spec, files):
            keeps_files, reason = False, "the command changes the project"
        is_own = keeps_files or self._may_use_repository(spec, files)
        is_own = is_own or _names_own_folder(spec, files)
        needs_marker = is_own and spec.workdir is not None and not spec.nodes

        recording = self._record(keeps_files) if keeps_files or needs_marker else None
        if self._problem:
            reason = f"esnode cannot store the project: {self._problem}"
        keeps_files = keeps_files and recording is not None and bool(recording.files)
        note = "" if keeps_files or not files.named else _note(files, reason)
        if keeps_files and self._selection.left_out:
            note = _note_on_left_out(self._selection.left_out)
        if recording is None:
            if needs_marker:
                note = note or f"{reason}."
                note += " The job can run on any node that has a folder of this name."
            return spec, note
        project = Project(
            folder=self._folder,
            marker=recording.marker,
            needs_marker=needs_marker,
            has_predecessors=bool(predecessors_of(spec)),
            files_checksum="",
            # A held model server would stay down until its user notices.
            needs_tracked_files=not _is_model_server(spec),
            commit=self._selection.commit,
            files_count=len(recording.files) if keeps_files else 0,
        )
        return with_project(spec, project, keeps_files=keeps_files), note

    def _with_modules(self, spec: JobSpec, files: CommandFiles) -> tuple[JobSpec, CommandFiles]:
        """Let the tracked file of each module count as one that the command names."""
        for path in filter(None, map(self._selection.module_paths.get, files.modules)):
            if (content := read_small_file(path)) is not None:
                spec = with_named_file(spec, path, content)
                files = files._replace(named=[*files.named, path])
        return spec, files

    def _may_use_repository(self, spec: JobSpec, files: CommandFiles) -> bool:
        """Whether the job may run code of its repository that the command does not name."""
        return self._selection.is_in_git and (
            _is_session(spec)
            or any(
                module == INLINE_CODE
                or module in self._selection.module_paths
                or module.partition(".")[0] in sys.stdlib_module_names
                for module in files.modules
            )
        )

    def _record(self, has_files: bool) -> Recording | None:
        if has_files not in self._recordings:
            selection = self._selection if has_files else self._selection.without_files()
            recording = None
            try:
                recording = record(self._folder, selection, self._origin)
                self._problem = self._problem or recording.problem
            except OSError as error:
                self._problem = str(error.strerror)
            self._recordings[has_files] = recording
        return self._recordings[has_files]

    def _changes_project(self, spec: JobSpec, files: CommandFiles) -> bool:
        code = files.shell_code
        # `run_scripts` leaves out the scripts that follow such a program.
        words = [] if files.scripts else _WORD.findall(" ".join(spec.command))
        if any(word in FETCHING_PROGRAMS and word != "git" for word in words):
            return True
        repositories = {
            shell_writes.git_folder(words[index + 1 :], has_cd="cd" in words)
            for index, word in enumerate(words)
            if word == "git"
        }
        repositories.update(shell_writes.updated_repositories(code))
        edited = set(shell_writes.edited_in_place(code))
        if shell_writes.ANYWHERE in repositories | edited:
            return True
        changed = [repository_above(path) or path for path in map(self._real_path, repositories)]
        changed += map(self._real_path, edited)
        written = {os.path.join(self._folder, path) for path in shell_writes.written_paths(code)}
        return any(path in self._kept_paths for path in changed) or any(
            os.path.isfile(path) and name_in(self._folder, path) in self._selection.files
            for path in (*written, *(os.path.join(self._folder, path) for path in edited))
        )

    def _real_path(self, word: str) -> str:
        return os.path.realpath(os.path.join(self._folder, os.path.expanduser(word)))

    @cached_property
    def _kept_paths(self) -> set[str]:
        """The real path of each kept file, and of each folder above one."""
        folder = os.path.realpath(self._folder)
        paths: set[str] = set()
        for name in self._selection.files:
            path = os.path.normpath(os.path.join(folder, name))
            while path not in paths:
                paths.add(path)
                path = os.path.dirname(path)
        return paths


def _note_on_left_out(names: Sequence[str]) -> str:
    return (
        "untracked configuration is not kept, because shell code may generate it: "
        f"{shortened_list(names, is_literal=True)}. To have it kept, run `git add` on it. "
        "If it is generated, have git ignore it."
    )


def _note(files: CommandFiles, reason: str) -> str:
    kept = "only the command's scripts are" if files.scripts else "no files are"
    return f"{kept} kept as submitted, because {reason}."
