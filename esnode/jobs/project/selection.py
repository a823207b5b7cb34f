"""Finds the files of a project that `rules` keeps, by asking git or listing a few folders."""

import errno
import os
import re
import subprocess
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set
from pathlib import Path
from typing import NamedTuple

from esnode.jobs.project import rules
from esnode.jobs.project.files import link_target, name_in

_GIT_SECONDS = 60.0
_OTHER_REPOSITORY = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
"""A git hook that submits a job has these, and they may be relative to another folder."""
_LINK_MODE = "120000"
_LINKED_FILES_MAX = 1000
"""Every start reads each of these, and many links may lead to one large folder."""
_FOLDER_AND_COMMIT = re.compile(r"(?s)\A(.*?)\n(?:([0-9a-f]{40,64})\n)?\Z")


class Selection(NamedTuple):
    """The files to keep."""

    files: Mapping[str, bool]
    """Whether git tracks each file, by its path relative to the job's folder."""
    store_parent: str
    """The folder for the store, relative to the job's folder."""
    is_in_git: bool = False
    commit: str = ""
    """The commit that is checked out; empty outside git, and before the first commit."""
    module_paths: Mapping[str, str] = {}
    """The absolute path of a tracked file for each module that has one."""
    linked_files: Mapping[str, bool] = {}
    """Further paths of `files`, through tracked links to folders."""
    live_files: Sequence[str] = ()
    """Files that are not kept, but whose edits a start names."""
    left_out: Sequence[str] = ()
    """The configuration that is not kept because a job may generate it."""

    def without_files(self) -> Selection:
        """Return the selection of a job that needs only a marker."""
        return self._replace(files={}, live_files=())


def select_files(
    folder: str,
    scripts: Collection[str],
    named: Collection[str],
    modules: Collection[str] = (),
    included: Collection[str] = (),
    *,
    keeps_generated: bool = True,
) -> Selection:
    """Select for the commands that name these absolute paths, or run these Python modules.

    An `included` file is kept only if git tracks it, because the others are often generated, or
    hold secrets. `keeps_generated` is about `rules.maybe_generated`. Raises `OSError` if git fails.
    """
    real_folder = os.path.realpath(folder)
    selection = None
    if repository_above(real_folder):
        selection = _select_in_git(real_folder, scripts, named, modules, included)
    if selection is None:
        named_here = _names_below(folder, named)
        names = {*named_here, *_modules_beside(real_folder, named_here)}
        kept = {*filter(rules.may_be_kept, names), *_names_below(folder, scripts)}
        files = dict.fromkeys(kept, False) | _kept_in_clones(real_folder, named_here)
        selection = Selection(files, os.curdir)
    files = {**_through_links(folder, [*named, *included], selection.files), **selection.files}
    generated = [] if keeps_generated else rules.maybe_generated(files, _spellings(folder, named))
    for name in generated:
        del files[name]
    watched = [*_names_below(folder, included), *generated]
    live = rules.watched_live_files(watched, selection.live_files, files)
    return selection._replace(
        files=dict(sorted(files.items())), live_files=live, left_out=sorted(generated)
    )


def _spellings(folder: str, paths: Iterable[str]) -> set[str]:
    """Return the names of these files before and after their links are followed."""
    return {
        name
        for path in paths
        for name in (
            os.path.relpath(path, folder),
            name_in(folder, path),
            name_in(folder, os.path.realpath(path)),
        )
    }


def repository_above(path: str) -> str:
    """Return the top of the nearest work tree that contains a real path; empty if there is none."""
    return next((str(top) for top in (Path(path), *Path(path).parents) if _has_git(top)), "")


def _has_git(folder: Path) -> bool:
    """Git skips a `.git` folder without a HEAD. It reports one that the user cannot enter."""
    entry = folder / ".git"
    if entry.is_dir() and os.access(entry, os.X_OK):
        return os.path.lexists(entry / "HEAD")
    return entry.exists()


def _select_in_git(
    folder: str,
    scripts: Collection[str],
    named: Collection[str],
    modules: Collection[str],
    included: Collection[str],
) -> Selection | None:
    """Return None if git does not know the project."""
    top = _git(folder, "rev-parse", "--show-toplevel").removesuffix("\n")
    answer = _git(folder, "rev-parse", "--absolute-git-dir", "--revs-only", "HEAD")
    git_folder, commit = _FOLDER_AND_COMMIT.findall(answer)[0]
    modes = _tracked_modes(top)
    tracked = modes.keys()
    found = {
        module: paths[0] for module in modules if (paths := rules.module_files(module, tracked))
    }
    named_here = {*_names_below(top, named), *found.values()}
    inside = "" if folder == top else os.path.relpath(folder, top)
    if not rules.is_in_git(inside, tracked, named_here):
        return None

    kept: dict[str, bool] = {}
    if named_here:
        names = _kept_in_repository(top, tracked, named_here) | _names_below(top, scripts)
        names.update(filter(rules.may_be_kept, _names_below(top, included) & tracked))
        kept = {name: name in tracked for name in names}
        kept |= _kept_in_clones(top, named_here - tracked)
    prefix = os.path.join(inside, "")
    way_up = "../" * prefix.count("/")
    links = sorted(name for name, mode in modes.items() if mode == _LINK_MODE)

    def relative(name: str) -> str:
        return name.removeprefix(prefix) if name.startswith(prefix) else way_up + name

    def from_folder(files: Mapping[str, bool]) -> dict[str, bool]:
        return {relative(name): is_tracked for name, is_tracked in files.items()}

    # `git clean`, editors and most uploads leave git's own folder alone. But on another file
    # system, as for a linked work tree, a marker would prove nothing about the job's folder.
    is_beside = os.stat(git_folder).st_dev == os.stat(folder).st_dev
    return Selection(
        from_folder(kept),
        os.path.relpath(git_folder, folder) if is_beside else os.curdir,
        is_in_git=True,
        commit=commit,
        module_paths={module: os.path.join(top, name) for module, name in found.items()},
        linked_files=from_folder(_through_linked_folders(top, links, kept)),
        # A link may lead to a slow file server, as those of git-annex do.
        live_files=[relative(name) for name in tracked if kept and modes[name] != _LINK_MODE],
    )


def _through_linked_folders(
    top: str, links: Iterable[str], kept: Mapping[str, bool]
) -> dict[str, bool]:
    """Return the kept files as a program can spell them, so that a changed link is noticed."""
    names = sorted(kept)
    found: dict[str, bool] = {}
    for link in links:
        target = link_target(top, link)
        # `0` follows `/` in the alphabet, so these are the names below the target.
        below = names[bisect_left(names, f"{target}/") : bisect_left(names, f"{target}0")]
        if target and len(found) + len(below) <= _LINKED_FILES_MAX:
            found |= {link + name.removeprefix(target): kept[name] for name in below}
    return found


def _kept_in_repository(top: str, tracked: Set[str], named: Set[str]) -> set[str]:
    others = ("--others", "--exclude-standard")
    # --directory keeps git out of untracked folders, which may hold millions of data files.
    untracked = _git_files(top, *others, "--directory")
    if unknown := named - tracked - untracked:
        untracked |= _git_files(top, *others, "--", *unknown)
    # A folder that git does not know yet follows the rule for a folder outside git.
    code_folders = rules.folders_with_code(tracked)
    new = [name for name in named & untracked if os.path.dirname(name) not in code_folders]
    beside = set(_modules_beside(top, new))
    if unknown := beside - tracked - untracked:
        untracked |= _git_files(top, *others, "--", *unknown)
    return rules.kept_in_git(tracked, untracked, named | beside)


def _kept_in_clones(top: str, named: Set[str]) -> dict[str, bool]:
    """Select in each repository below `top` that holds one of these files."""
    by_clone: dict[str, set[str]] = {}
    for name in filter(rules.may_be_kept, named):
        clone = repository_above(os.path.dirname(os.path.join(top, name)))
        if len(clone) > len(top):
            by_clone.setdefault(clone, set()).add(os.path.relpath(os.path.join(top, name), clone))
    kept: dict[str, bool] = {}
    for clone, names in by_clone.items():
        prefix = os.path.join(os.path.relpath(clone, top), "")
        try:
            tracked_there = _git_files(clone, "--recurse-submodules")
            kept_there = _kept_in_repository(clone, tracked_there, names)
        except OSError:  # as for another user's clone, which must not cost the job its own files
            continue
        kept |= {prefix + name: name in tracked_there for name in kept_there}
    return kept


def _through_links(
    folder: str, named: Collection[str], files: Mapping[str, bool]
) -> dict[str, bool]:
    """Return the kept files as the command spells them, so that a changed link is noticed."""
    spellings = {folder, os.path.realpath(folder)}
    spelled = {os.path.relpath(path, start): path for path in named for start in spellings}
    return {
        name: files[real_name]
        for name, path in spelled.items()
        if name not in files and not name.startswith("../")
        if (real_name := name_in(folder, path)) in files
    }


def _names_below(top: str, paths: Collection[str]) -> set[str]:
    names = (name_in(top, path) for path in paths)
    return {name for name in names if not name.startswith("../")}


def _modules_beside(top_folder: str, named: Iterable[str]) -> Iterator[str]:
    top = Path(top_folder)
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


def _tracked_modes(top: str) -> dict[str, str]:
    entries = _git_files(top, "--stage", "--recurse-submodules")
    return {entry.partition("\t")[2]: entry.partition(" ")[0] for entry in entries}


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
