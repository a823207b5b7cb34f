"""Gives a starting job the submitted version of its files. Runs as the job's user, and blocks.

A job has two records of its files. The spec holds the command's scripts, and a checksum of each
file that the command names. The project's store holds those files and many more, but a job may
have no store, or be on a node that does not see it. The store decides for the files that it keeps.
"""

import contextlib
import os
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from esnode.jobs.model.project import Project, project_of
from esnode.jobs.model.stored_scripts import HELD_FOR_CHANGE, HELD_FOR_MISSING, checksum_of, unpack
from esnode.jobs.project import bytecode, rules
from esnode.jobs.project.files import (
    fingerprint,
    link_target,
    name_in,
    read_small_file,
    read_version,
)
from esnode.jobs.project.pruning import adding_contents
from esnode.jobs.project.rules import Action
from esnode.jobs.project.store import KeptFile, Store, digest_of, own_list_name, read_job_list

_NAMED_MAX = 5
_NO_STORE = (FileNotFoundError, NotADirectoryError)


class SubmittedFiles(NamedTuple):
    """What a job's spec says about its files; see `CallerProcess`."""

    job_id: str
    files: Mapping[str, str]
    scripts: Mapping[str, str]
    project: str


class Cover(NamedTuple):
    """A version to mount over a file."""

    path: str
    content: bytes
    modified_nanoseconds: int | None
    is_read_only: bool


class Mounter(Protocol):
    """The supervisor's side, which has the privileges to mount."""

    is_root: bool

    def why_unable(self) -> str:
        """Get ready to mount, or return the reason. Call this before any step with an effect."""

    def cover(self, cover: Cover) -> None:
        """Raises `OSError`."""

    def cover_folder(self, path: str) -> None:
        """Mount an empty, writable folder over a folder. Raises `OSError`."""


class _TrialMounter:
    """Stands for a root agent, and mounts nothing."""

    is_root = True

    def why_unable(self) -> str:
        return ""

    def cover(self, cover: Cover) -> None:
        pass

    def cover_folder(self, path: str) -> None:
        pass


class JobHeld(Exception):
    """The job must not start. The message ends with `HELD_FOR_CHANGE`."""

    def __init__(self, problem: str) -> None:
        super().__init__(f"{problem}. {HELD_FOR_CHANGE}")


class StartReport(NamedTuple):
    """What the job gets."""

    notes: list[str]
    """For the job's log."""
    changed: list[str]
    """The paths of the files that the job does not get as they were submitted."""
    mounted: list[str]
    checksums: dict[str, str]
    """Of each kept file as the job gets it, by path; see `changed_since`."""


class _KeptProject:
    """A job's list of files, compared with the present ones. Raises `OSError`."""

    def __init__(self, project: Project, submitted: SubmittedFiles) -> None:
        self.project = project
        self.store = Store(os.path.dirname(project.marker))
        self.list_name = own_list_name(project.marker, submitted.job_id)
        self.files, self.is_settled = read_job_list(project.marker, submitted.job_id)
        names = {path: name_in(project.folder, path) for path in submitted.files}
        self.named_paths = {path for path in names if names[path] in self.files}
        self.scripts = {names[path] for path in submitted.scripts if path in self.named_paths}
        self.missing: list[str] = []
        self.edited: list[str] = []
        self.checksums: dict[str, str] = {}
        for name, file in self.files.items():
            content = read_small_file(self.path_of(name))
            if content is None:
                self.missing.append(name)
                continue
            self.checksums[self.path_of(name)] = checksum_of(content)
            if digest_of(content) != file.digest:
                self.edited.append(name)
        self.relinked = list(filter(self._is_relinked, self.edited))
        """A mount follows links, so the submitted version would cover another file."""

    def _is_relinked(self, name: str) -> bool:
        submitted = self.files[name].link_target
        return submitted is not None and (
            link_target(self.project.folder, name) not in ("", submitted)
        )

    def path_of(self, name: str) -> str:
        """Return the path at which a file is opened."""
        return f"{self.project.folder}/{name}"

    def shown(self, names: Iterable[str]) -> list[str]:
        """Return the paths of files as the user knows them."""
        return [os.path.normpath(self.path_of(name)) for name in names]

    def edited_live_files(self) -> list[str]:
        """Return the paths of the watched files that are not kept, and have changed."""
        digest = self.store.list_digest(os.path.basename(self.project.marker))
        live = self.store.read_live_files(digest)
        return self.shown(name for name in live if fingerprint(self.path_of(name)) != live[name])

    def settle(self, taken: Sequence[str]) -> None:
        """Save the list for the job's later starts, with the present version of some files."""
        files: dict[str, KeptFile] = dict(self.files)
        with adding_contents(self.store):
            for name in taken:
                if version := read_version(self.path_of(name)):
                    files[name] = self.store.keep(
                        version,
                        is_tracked=files[name].is_tracked,
                        link_target=link_target(self.project.folder, name),
                    )
            # The job has begun without these, so they must not hold its later starts.
            for name in self.missing:
                files[name] = files[name]._replace(is_tracked=False)
            self.store.write_list(self.list_name, files)


def restore_files(
    submitted: SubmittedFiles, mounter: Mounter, cache_prefix: str = ""
) -> StartReport:
    """Have the submitted version of each edited file mounted at its path. Raises `JobHeld`.

    `cache_prefix` is the job's `PYTHONPYCACHEPREFIX`, as an absolute path.
    """
    report = StartReport([], [], [], {})
    kept = _kept_project(submitted, report)
    taken = _mount_files(submitted, kept, mounter, report)
    for folder in bytecode.private_cache_folders(report.mounted, cache_prefix):
        try:
            mounter.cover_folder(folder)
        except OSError as error:
            raise _cannot_mount(report.mounted[0], f"{folder}: {error.strerror}") from None
    if kept and (taken or not kept.is_settled):
        try:
            kept.settle(taken)
        except OSError as error:  # a full disk must not prevent a start
            report.notes.append(
                f"warning: the list of the job's files cannot be stored ({error.strerror}), so a "
                "later start may get other versions than this one"
            )
    if kept:
        with contextlib.suppress(OSError):  # a start does not need the submission's own list
            report.changed.extend(
                [path for path in kept.edited_live_files() if path not in report.changed]
            )
    if report.changed:
        report.notes.append(
            f"warning: the job does not get the submitted version of {some_paths(report.changed)}"
        )
    return report


def would_be_held(submitted: SubmittedFiles) -> bool:
    """Whether a start on a root agent would hold the job now."""
    report = StartReport([], [], [], {})
    try:
        _mount_files(submitted, _kept_project(submitted, report), _TrialMounter(), report)
    except JobHeld:
        return True
    return False


def changed_since(checksums: Mapping[str, str]) -> list[str]:
    """Return the files of a `StartReport` that now have another content, or none."""
    return [os.path.normpath(path) for path in checksums if _checksum(path) != checksums[path]]


def has_lost_file(submitted: SubmittedFiles) -> bool:
    """Whether a later start could not give the job one of its files as submitted."""
    kept = None
    try:
        kept = _read_kept_project(submitted)
        if kept:
            for name in kept.edited:
                kept.store.content(kept.files[name].digest)
    except _NO_STORE:
        # A job that needs no marker may run in a copy of its project, with only its scripts kept.
        project = project_of(submitted.project)
        if kept or (project and project.needs_marker):
            return True
    except OSError:
        return True
    for path, packed in submitted.scripts.items():
        if not kept or path not in kept.named_paths:
            present = _checksum(path)
            if present is None or (present != submitted.files[path] and not packed):
                return True
    return bool(kept and (kept.missing or kept.relinked))


def some_paths(paths: Sequence[str]) -> str:
    """Name the first few paths, and count the others."""
    text = ", ".join(map(repr, paths[:_NAMED_MAX]))
    return f"{text} and {len(paths) - _NAMED_MAX:,} more" if len(paths) > _NAMED_MAX else text


def _read_kept_project(submitted: SubmittedFiles) -> _KeptProject | None:
    """Return None if the job keeps only its scripts. Raises `OSError`."""
    project = project_of(submitted.project)
    if project is None or not project.keeps_files(submitted.files):
        return None
    return _KeptProject(project, submitted)


def _kept_project(submitted: SubmittedFiles, report: StartReport) -> _KeptProject | None:
    try:
        return _read_kept_project(submitted)
    except _NO_STORE:
        report.notes.append(
            "warning: this node does not have the stored files of the job's project, so only the "
            "command's scripts are as submitted"
        )
        return None
    except OSError as error:
        raise JobHeld(f"the stored files of the project cannot be read: {error.strerror}") from None


def _mount_files(
    submitted: SubmittedFiles, kept: _KeptProject | None, mounter: Mounter, report: StartReport
) -> list[str]:
    """Return the names of the edited files that the job takes as they are. Raises `JobHeld`."""
    others = [path for path in submitted.files if not kept or path not in kept.named_paths]
    differing = [path for path in others if _checksum(path) != submitted.files[path]]
    scripts = [path for path in differing if path in submitted.scripts]

    action = _action(kept, mounter) if kept else Action.MOUNT
    for path in scripts:
        report.notes.append(_restore_script(submitted, path, mounter))
    report.mounted.extend(scripts)
    report.changed.extend(path for path in differing if path not in scripts)
    report.checksums.update(
        {path: submitted.files[path] for path in others if path in submitted.scripts}
    )
    if kept is None:
        return []
    mounted = []
    if action is Action.MOUNT:
        mounted = [name for name in kept.edited if name not in kept.relinked]
    taken = kept.relinked if action is Action.MOUNT else kept.edited
    report.checksums.update(kept.checksums)
    _mount_kept_files(kept, mounted, mounter, report)
    report.changed.extend(kept.shown([*taken, *kept.missing]))
    return taken


def _action(kept: _KeptProject, mounter: Mounter) -> Action:
    """Return `MOUNT` or `TAKE`, or raise `JobHeld`."""
    needed = []
    if kept.project.needs_tracked_files:
        needed = [name for name in kept.missing if kept.files[name].is_tracked] + kept.relinked
    if lost := kept.scripts.intersection(kept.missing):
        if lost.issubset(needed):
            raise _held_for_missing(kept, needed)
        raise JobHeld(f"the script {kept.shown(lost)[0]!r} is missing or unreadable")
    action = rules.action_for(
        kept.edited,
        kept.scripts,
        {name for name in kept.edited if kept.files[name].is_tracked},
        is_first_start=not kept.is_settled,
        has_predecessors=kept.project.has_predecessors,
        is_agent_root=mounter.is_root,
    )
    script = next(iter(kept.shown(kept.scripts.intersection(kept.edited))), "")
    if action is Action.HOLD:
        raise JobHeld(
            f"the script {script!r} has changed since the submission, and esnode cannot tell "
            f"whether you or a predecessor wrote {some_paths(kept.shown(kept.edited))}"
        )
    if action is Action.MOUNT and (kept.edited or needed) and (problem := mounter.why_unable()):
        action = rules.action_without_mounts(kept.edited, kept.scripts)
        if action is Action.HOLD:
            raise _cannot_mount(script, problem)
    if action is Action.MOUNT and needed:
        raise _held_for_missing(kept, needed)
    return action


def _held_for_missing(kept: _KeptProject, needed: Sequence[str]) -> JobHeld:
    problems = []
    if missing := kept.shown(name for name in needed if name not in kept.relinked):
        problems.append(f"a submitted file is missing or unreadable: {some_paths(missing)}")
    if links := kept.shown(kept.relinked):
        problems.append(f"the link target of {some_paths(links)} has changed since the submission")
    return JobHeld(f"{'; '.join(problems)}. {HELD_FOR_MISSING}")


def _mount_kept_files(
    kept: _KeptProject, names: Sequence[str], mounter: Mounter, report: StartReport
) -> None:
    for name in names:
        file, path = kept.files[name], kept.path_of(name)
        try:
            content = kept.store.content(file.digest)
            # A write to the mounted version must fail, because it would be lost.
            mounter.cover(Cover(path, content, file.modified_nanoseconds, is_read_only=True))
        except OSError as error:
            raise _cannot_mount(kept.shown([name])[0], str(error.strerror)) from None
        report.mounted.append(path)
        report.checksums[path] = checksum_of(content)
    if names:
        paths = some_paths(kept.shown(names))
        advice = "If a write fails with `Read-only file system`, submit with --live-files"
        report.notes.append(f"the job gets the submitted version, read-only, of {paths}. {advice}")


def _restore_script(submitted: SubmittedFiles, path: str, mounter: Mounter) -> str:
    """Mount the version that the spec holds; return the note for the log."""
    if _checksum(path) is None:
        raise JobHeld(f"the script {path!r} is missing or unreadable")
    if (content := unpack(submitted.scripts[path], submitted.files[path])) is None:
        raise JobHeld(
            f"the script {path!r} has changed since the submission, and was too large to store"
        )
    if problem := mounter.why_unable():
        raise _cannot_mount(path, problem)
    try:
        # This job's shell code may change its project, and must not fail at the script.
        mounter.cover(Cover(path, content, None, is_read_only=False))
    except OSError as error:
        raise _cannot_mount(path, str(error.strerror)) from None
    return f"{path!r} has changed since the submission; the job runs the submitted version"


def _cannot_mount(path: str, problem: str) -> JobHeld:
    return JobHeld(
        f"{path!r} has changed since the submission, and this node cannot mount the submitted "
        f"version ({problem})"
    )


def _checksum(path: str) -> str | None:
    content = read_small_file(path)
    return None if content is None else checksum_of(content)
