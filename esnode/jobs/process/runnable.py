"""Checks that the files in a job's command exist on the destination node. All calls block.

On the source of a migration, `named_paths` collects the paths that the command mentions and that
exist there. On the destination, `why_not_runnable` checks them. Scripts are recognized by
heuristics.
"""

import contextlib
import os
import re
import shlex
import shutil
from collections.abc import Iterator, Sequence
from itertools import pairwise

from esnode.base.user_folders import reach
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.program import PATH
from esnode.jobs.model.project import is_marker, project_of
from esnode.jobs.model.spec import JobSpec

PATHS_MAX = 32
SHELLS = ("sh", "bash", "dash", "zsh")
_BEFORE_A_SCRIPT = (*SHELLS, "python", "python3", "source", "exec", "&&", ";")
"""The word after one of these is taken for a script."""
SCRIPT_SUFFIXES = (".py", ".sh", ".bash", ".sbatch", ".slurm", ".R", ".jl", ".js", ".pl", ".ipynb")
FETCHING_PROGRAMS = ("cp", "ln", "git", "tar", "unzip", "curl", "wget", "rsync")
_OWN_FILES = ("cd", "pushd", *FETCHING_PROGRAMS, "tee", ">")
"""After one of these words, a shell command finds or fetches its scripts by itself."""


def local_scripts(command: Sequence[str], folder: str) -> list[str]:
    """Return the scripts in a folder that a command runs by a relative name."""
    names = (name for name in _script_names(command) if not name.startswith("/"))
    paths = (os.path.join(folder, name) for name in names)
    return [os.path.normpath(path) for path in paths if os.path.isfile(reach(path))]


def missing_script(command: Sequence[str], folder: str) -> str | None:
    """Return the first script of a command if its name is relative and it is not in `folder`."""
    for name in _script_names(command):
        if os.path.isfile(os.path.join(folder, name)) and name.endswith(SCRIPT_SUFFIXES):
            break
        is_literal = name in command and re.fullmatch(r"[\w.][\w./-]*", name)
        is_script = name.endswith(SCRIPT_SUFFIXES) or "/" in name
        if is_literal and is_script and not os.path.exists(os.path.join(folder, name)):
            return name
    return None


def _script_names(command: Sequence[str]) -> Iterator[str]:
    """Yield the words of a command that may name scripts, also inside `sh -c "..."`."""
    if command and "/" in command[0]:
        yield command[0]
    for before, word in pairwise(command):
        if before in _OWN_FILES:
            return
        if before == "-m":
            module = word.replace(".", "/")
            yield from (f"{module}.py", f"{module}/__main__.py")
        # The word after a shell's `-c`, or a combination such as `-lc`, is a command line.
        elif re.fullmatch("-[a-z]*c", before) and os.path.basename(command[0]) in SHELLS:
            lexer = shlex.shlex(word, posix=True, punctuation_chars=True)
            lexer.whitespace_split = True
            with contextlib.suppress(ValueError):  # unbalanced quotes: the shell will report them
                yield from _script_names(list(lexer))
        elif word.endswith(SCRIPT_SUFFIXES) or os.path.basename(before) in _BEFORE_A_SCRIPT:
            yield word


def named_paths(spec: JobSpec) -> tuple[str, ...]:
    """Return the absolute paths that the job references and that exist on this node.

    The job's marker counts even if it was deleted. The job then stays on this node.
    """
    named = []
    if spec.workdir:
        named = [spec.workdir, *local_scripts(spec.command, spec.workdir)]
    if spec.log_copy_path and spec.log_copy_path.startswith("/"):
        named.append(os.path.dirname(spec.log_copy_path))
    # Without the caller's virtual environment, another node would run another Python.
    program = _find_program(spec)
    if program and program.startswith("/") and os.path.dirname(program) not in PATH.split(":"):
        named.append(program)
    words = list(spec.command)
    if container := container_command(spec.command):  # other paths are inside the container
        words = [value.partition(":")[0] for value in container.values("-v", "--volume")]
    for word in words:
        path = word.partition("=")[2] if word.startswith("--") else word
        if path.startswith("/"):
            named.append(path)
    existing = [path for path in dict.fromkeys(named) if os.path.exists(reach(path))]
    marker = needed_marker(spec)
    return (*existing[: PATHS_MAX - 1], marker) if marker else tuple(existing[:PATHS_MAX])


def needed_marker(spec: JobSpec) -> str:
    """Return the marker that a node must see to run the job; empty if there is none."""
    project = project_of(caller_process(dict(spec.environment)).project)
    return project.marker if project and project.needs_marker else ""


def why_not_runnable(spec: JobSpec, paths: tuple[str, ...]) -> str:
    """Return which required file is missing on this node; empty if none.

    The marker is left to `why_other_folder`, which looks as the job's user.
    """
    missing = [path for path in paths if not is_marker(path) and not os.path.exists(reach(path))]
    if missing:
        return f"{missing[0]} does not exist on the destination"
    if "/" not in spec.command[0] and _find_program(spec) is None:
        # Public message: must not quote the command.
        return "the job's program is not on its PATH on the destination"
    return ""


def _find_program(spec: JobSpec) -> str | None:
    """Search the job's PATH one folder at a time, so that a later one may hang without harm."""
    program = spec.command[0]
    for folder in dict(spec.environment).get("PATH", PATH).split(":"):
        reach(os.path.join(folder, program))
        if found := shutil.which(program, path=folder):
            return found
    return None
