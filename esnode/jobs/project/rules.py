"""Which files of a project a job keeps, and what a start does about an edit. No I/O.

A *name* is a path relative to the top of the project. A *named* file appears in the job's command,
or in one of its shell scripts.
"""

import os
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import Enum, auto
from itertools import dropwhile, takewhile

FILES_MAX = 20_000
PROJECT_BYTES_MAX = 256 * 1024**2

_CODE = (".py", ".sh", ".bash", ".sbatch", ".slurm", ".R", ".r", ".jl", ".pl", ".lua")
_CONFIGURATION = (".yaml", ".yml", ".toml", ".gin", ".ini", ".cfg", ".conf", ".jsonnet")
"""Not JSON, which is more often data or a result."""
_ENVIRONMENT_FILES = ("pyproject.toml", "pixi.toml", "uv.toml", "setup.cfg", "setup.py")
"""These must agree with the installed packages, which are not kept."""

_COMMAND_END = re.compile(r"[;&|()\n]")
_BEFORE_A_PROGRAM = re.compile(r"then|do|else|if|!|\{|\w+=\S*")
_REDIRECTED_TO = re.compile(r">[ \t]*([^\s;&|()<>]+)")
_REDIRECTION = re.compile(r"[0-9]?[<>]")
_GIT_UPDATES = ("pull", "checkout", "switch", "reset", "merge", "rebase", "apply")
_SED_IN_PLACE = re.compile(r"-[a-zA-Z]*i|--in-place")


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

    Untracked code counts only beside tracked code. Elsewhere it is more often a run's output.
    """
    code_folders = {_folder_of(name) for name in tracked if name.endswith(_CODE)}
    untracked = set(untracked)
    kept = {name for name in tracked if name.endswith(_CODE + _CONFIGURATION)}
    kept |= {
        name for name in untracked if name.endswith(_CODE) and _folder_of(name) in code_folders
    }
    kept |= {name for name in named if name in tracked or name in untracked}
    return set(filter(may_be_kept, kept))


def _folder_of(name: str) -> str:
    return name.rpartition("/")[0]


def may_be_kept(name: str) -> bool:
    """Hidden files often hold secrets, or a tool's state."""
    is_hidden = name.startswith(".") or "/." in name
    return not is_hidden and name.rpartition("/")[2] not in _ENVIRONMENT_FILES


def updates_project(shell_code: str) -> bool:
    """Whether shell code runs `git pull` or its like, or `sed -i`.

    Such a job keeps only its scripts. A shell would go on after a refused write, with the old file.
    """
    for program, *arguments in _simple_commands(shell_code):
        if program == "git" and _git_command(arguments) in _GIT_UPDATES:
            return True
        if program == "sed" and any(map(_SED_IN_PLACE.match, arguments)):
            return True
    return False


def written_paths(shell_code: str) -> Iterator[str]:
    """Yield the targets of `>`, `cp`, `mv`, `ln` and `tee`, as the code spells them.

    If one is a kept file, the job keeps only its scripts, for the reason in `updates_project`.
    """
    yield from (word.strip("\"'") for word in _REDIRECTED_TO.findall(shell_code))
    for program, *arguments in _simple_commands(shell_code):
        before_redirection = takewhile(lambda word: not _REDIRECTION.match(word), arguments)
        paths = [word for word in before_redirection if not word.startswith("-")]
        if program == "tee":
            yield from paths
        elif program in ("cp", "mv", "ln") and paths:
            *sources, target = paths
            yield target
            yield from (os.path.join(target, os.path.basename(source)) for source in sources)


def _simple_commands(shell_code: str) -> Iterator[list[str]]:
    for command in _COMMAND_END.split(shell_code.replace("\\\n", " ")):
        if words := list(dropwhile(_BEFORE_A_PROGRAM.fullmatch, command.split())):
            yield [word.strip("\"'") for word in words]


def _git_command(arguments: Sequence[str]) -> str:
    for before, word in zip(("", *arguments), arguments, strict=False):
        if before not in ("-C", "-c") and not word.startswith("-"):
            return word
    return ""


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
