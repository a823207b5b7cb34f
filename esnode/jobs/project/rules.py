"""Which files of a project a job keeps, and what a start does about an edit. No I/O.

A *name* is a path relative to the top of the project. A *named* file appears in the job's command,
or in one of its shell scripts.
"""

import os
from collections.abc import Collection, Iterable, Mapping
from enum import Enum, auto

FILES_MAX = 20_000
PROJECT_BYTES_MAX = 256 * 1024**2
LIVE_FILES_MAX = 1000
"""The submission and every start read each of these."""

_CODE = (".py", ".sh", ".bash", ".sbatch", ".slurm", ".R", ".r", ".jl", ".pl", ".lua")
_CONFIGURATION = (".yaml", ".yml", ".toml", ".gin", ".ini", ".cfg", ".conf", ".jsonnet")
"""Not JSON, which is more often data or a result."""
_ENVIRONMENT_FILES = ("pyproject.toml", "pixi.toml", "uv.toml", "setup.cfg", "setup.py")
"""These must agree with the installed packages, which are not kept."""


def is_in_git(folder: str, tracked: Collection[str], named: Iterable[str]) -> bool:
    """Whether git knows the project in a folder of its work tree; "" is the top.

    A project below a repository of dotfiles is outside git.
    """
    prefix = os.path.join(folder, "")
    return any(name in tracked for name in named) or any(
        name.startswith(prefix) and name.endswith(_CODE + _CONFIGURATION) for name in tracked
    )


def kept_in_git(
    tracked: Collection[str], untracked: Iterable[str], named: Iterable[str]
) -> set[str]:
    """Select from the files that git does not ignore.

    Untracked code counts only beside tracked code, and untracked configuration only in a folder
    that is just for configuration. Elsewhere such a file is more often a run's output.
    """
    code_folders = folders_with_code(tracked)
    configuration_folders = {
        _folder_of(name) for name in tracked if name.endswith(_CONFIGURATION) and may_be_kept(name)
    } - {"", *code_folders}
    untracked = set(untracked)
    kept = {name for name in tracked if name.endswith(_CODE + _CONFIGURATION)}
    kept |= {
        name for name in untracked if name.endswith(_CODE) and _folder_of(name) in code_folders
    }
    kept |= {
        name
        for name in untracked
        if name.endswith(_CONFIGURATION) and _folder_of(name) in configuration_folders
    }
    kept |= {name for name in named if name in tracked or name in untracked}
    return set(filter(may_be_kept, kept))


def maybe_generated(files: Mapping[str, bool], named: Collection[str]) -> list[str]:
    """Select the files that may be your next experiment, or a leftover that each run writes again.

    `files` says whether git tracks each file.
    """
    return [
        name
        for name, is_tracked in files.items()
        if not is_tracked and name not in named and name.endswith(_CONFIGURATION)
    ]


def watched_live_files(
    included: Iterable[str], tracked: Iterable[str], kept: Collection[str]
) -> list[str]:
    """Select the files that are not kept, but whose edits a start names.

    A tracked data set may have too many files, so those nearest to the job's folder come first.
    """
    others = sorted(tracked, key=lambda name: name.count("/"))
    names = dict.fromkeys([*sorted(included), *others])
    return [name for name in names if name not in kept][:LIVE_FILES_MAX]


def folders_with_code(tracked: Iterable[str]) -> set[str]:
    """Return the folders in which git tracks code; "" is the top."""
    return {_folder_of(name) for name in tracked if name.endswith(_CODE)}


def module_files(module: str, tracked: Iterable[str]) -> list[str]:
    """Return the files that `python -m` may run from an editable installation, as in `src/`."""
    path = module.replace(".", "/")
    endings = f"/{path}.py", f"/{path}/__main__.py"
    return sorted(name for name in tracked if f"/{name}".endswith(endings) and may_be_kept(name))


def _folder_of(name: str) -> str:
    return name.rpartition("/")[0]


def may_be_kept(name: str) -> bool:
    """Hidden files often hold secrets, or a tool's state."""
    is_hidden = name.startswith(".") or "/." in name
    return not is_hidden and name.rpartition("/")[2] not in _ENVIRONMENT_FILES


class Action(Enum):
    """What a start does about the kept files that have changed."""

    MOUNT = auto()
    """The job gets the submitted versions."""
    TAKE = auto()
    """The job gets the present versions, and keeps those from now on."""
    HOLD = auto()
    """The job waits for `job resume`."""


def action_for(
    edited: Collection[str],
    scripts: Collection[str],
    tracked: Collection[str],
    *,
    is_first_start: bool,
    has_predecessors: bool,
    is_agent_root: bool,
) -> Action:
    """Decide about the edited files, of which some may be the command's scripts."""
    if not is_first_start:
        return Action.MOUNT
    is_script_edited = any(name in scripts for name in edited)
    if has_predecessors:
        # Nothing tells whether the user or a predecessor wrote a file.
        if not is_script_edited:
            return Action.TAKE
        is_users_edit = all(name in scripts and name in tracked for name in edited)
        return Action.MOUNT if is_users_edit else Action.HOLD
    # An agent without root mounts in a user namespace, in which programs such as ssh fail.
    return Action.MOUNT if is_agent_root or is_script_edited else Action.TAKE


def action_without_mounts(edited: Collection[str], scripts: Collection[str]) -> Action:
    """Decide in place of `Action.MOUNT`, on a node that cannot mount."""
    return Action.HOLD if any(name in scripts for name in edited) else Action.TAKE
