"""Finds the files of a project that `rules` keeps, by asking git or listing a few folders."""

import errno
import os
import subprocess
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from esnode.jobs.project import rules
from esnode.jobs.project.files import name_in

_GIT_SECONDS = 60.0
_OTHER_REPOSITORY = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
"""A git hook that submits a job has these, and they may be relative to another folder."""


class Selection(NamedTuple):
    """The files to keep."""

    files: Mapping[str, bool]
    """Whether git tracks each file, by its path relative to the job's folder."""
    store_parent: str
    """The folder for the store, relative to the job's folder."""


def select_files(folder: str, scripts: Collection[str], named: Collection[str]) -> Selection:
    """Select for the commands that name these absolute paths. Raises `OSError` if git fails."""
    real_folder = Path(os.path.realpath(folder))
    has_repository = any((above / ".git").exists() for above in (real_folder, *real_folder.parents))
    if has_repository and (selection := _select_in_git(str(real_folder), scripts, named)):
        return selection
    named_here = _names_below(folder, named)
    names = {*named_here, *_modules_beside(real_folder, named_here)}
    kept = {*filter(rules.may_be_kept, names), *_names_below(folder, scripts)}
    return Selection(dict.fromkeys(sorted(kept), False), os.curdir)


def _select_in_git(
    folder: str, scripts: Collection[str], named: Collection[str]
) -> Selection | None:
    """Return None if git does not know the project."""
    top = _git(folder, "rev-parse", "--show-toplevel").removesuffix("\n")
    git_folder = _git(folder, "rev-parse", "--absolute-git-dir").removesuffix("\n")
    tracked = _git_files(top, "--recurse-submodules")
    named_here = _names_below(top, named)
    inside = "" if folder == top else os.path.relpath(folder, top)
    if not rules.is_in_git(inside, tracked, named_here):
        return None

    kept: set[str] = set()
    if named_here:
        others = ("--others", "--exclude-standard")
        # --directory keeps git out of untracked folders, which may hold millions of data files.
        untracked = _git_files(top, *others, "--directory")
        if unknown := named_here - tracked - untracked:
            untracked |= _git_files(top, *others, "--", *unknown)
        kept = rules.kept_in_git(tracked, untracked, named_here) | _names_below(top, scripts)
    prefix = os.path.join(inside, "")
    way_up = "../" * prefix.count("/")
    files = {
        name.removeprefix(prefix) if name.startswith(prefix) else way_up + name: name in tracked
        for name in sorted(kept)
    }
    # `git clean`, editors and most uploads leave git's own folder alone. But on another file
    # system, as for a linked work tree, a marker would prove nothing about the job's folder.
    is_beside = os.stat(git_folder).st_dev == os.stat(folder).st_dev
    return Selection(files, os.path.relpath(git_folder, folder) if is_beside else os.curdir)


def _names_below(top: str, paths: Collection[str]) -> set[str]:
    names = (name_in(top, path) for path in paths)
    return {name for name in names if not name.startswith("../")}


def _modules_beside(top: Path, named: Collection[str]) -> Iterator[str]:
    folders = set()
    for name in named:
        if name.endswith(".py"):
            folder = (top / name).parent
            while folder != top and (folder / "__init__.py").exists():  # as in `python -m net.run`
                folder = folder.parent
            folders.add(folder)
    for folder in folders:
        yield from (str(path.relative_to(top)) for path in _modules_in(folder))


def _modules_in(folder: Path) -> Iterator[Path]:
    with os.scandir(folder) as entries:
        for entry in entries:
            if entry.name.endswith(".py"):
                yield Path(entry.path)
            elif entry.is_dir(follow_symlinks=False) and os.path.exists(
                f"{entry.path}/__init__.py"
            ):
                yield from _modules_in(Path(entry.path))


def _git_files(top: str, *options: str) -> set[str]:
    return set(_git(top, "ls-files", "-z", *options).split("\0")[:-1])


def _git(folder: str, *words: str) -> str:
    # A file system monitor is a program that the repository names, and may outlive this command.
    options = ("--no-optional-locks", "--literal-pathspecs", "-c", "core.fsmonitor=", "-C", folder)
    try:
        done = subprocess.run(
            ["git", *options, *words],
            env={name: text for name, text in os.environ.items() if name not in _OTHER_REPOSITORY},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_GIT_SECONDS,
            check=False,
        )
    except FileNotFoundError:
        raise OSError(errno.ENOENT, "git is not installed") from None
    except subprocess.TimeoutExpired:
        raise OSError(errno.ETIMEDOUT, f"git did not answer in {_GIT_SECONDS:g} s") from None
    if done.returncode:
        cause = os.fsdecode(done.stderr).partition("\n")[0].removeprefix("fatal: ")
        raise OSError(errno.EACCES, f"git refuses the repository: {cause}")
    return os.fsdecode(done.stdout)
