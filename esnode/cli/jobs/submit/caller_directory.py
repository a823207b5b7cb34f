"""Finds out whether a command uses the current directory.

A job file, a container, or a command in a read-only directory is tied to that directory only if it
needs files there. The test is a heuristic: it collects every word of the command that could be a
relative path, and keeps those that exist.
"""

import contextlib
import glob
import os
import re
import shlex
from collections.abc import Iterator, Sequence
from itertools import pairwise

from esnode.jobs.model.container_command import ContainerCommand, container_command
from esnode.jobs.process.runnable import SHELLS, local_scripts, missing_script

INTERPRETER = re.compile(r"python[\d.]*|(ba|da|z)?sh|torchrun|accelerate|deepspeed|Rscript|julia")
LINE_SHELL = ("bash", "-o", "pipefail", "-c")
"""Runs a line of `--each`. Without pipefail, `python train.py | tee log` succeeds although the
training was killed."""
_PYPROJECT = ("pyproject.toml",)
_PROJECT_FILES = {
    "make": ("Makefile", "makefile", "GNUmakefile"),
    "just": ("justfile", "Justfile", ".justfile"),
    "uv": (*_PYPROJECT, ".venv", ".python-version"),
    "poetry": _PYPROJECT,
    "pdm": _PYPROJECT,
    "hatch": _PYPROJECT,
    "pixi": (*_PYPROJECT, "pixi.toml"),
    "pipenv": ("Pipfile",),
    "pytest": (*_PYPROJECT, "pytest.ini", "tests"),
    "tox": (*_PYPROJECT, "tox.ini"),
    "npm": ("package.json",),
    "cargo": ("Cargo.toml",),
    "dvc": ("dvc.yaml",),
    "snakemake": ("Snakefile", "workflow"),
    "bentoml": ("service.py", "bentofile.yaml"),
    "compose": ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"),
    "git": (".git",),
}
"""Programs that read a file of the current directory without being given its name."""
_MODULE_LOADERS = ("uvicorn", "gunicorn", "hypercorn", "serve", "flask", "celery", "streamlit")
"""Servers that take a Python module as ``module:object``."""
_WRITES_TO = (">", ">>", "&>", ">&", "tee")
"""The word after one of these is an output file, which the command does not read."""
_BELOW_CURRENT_DIRECTORY = re.compile(r"(?:\$\{?PWD\}?|\$\(pwd\)|`pwd`)/([\w./-]+)")
"""Matches a path such as ``$PWD/data`` or ``$(pwd)/data``."""
_PYTHON_NAMES = re.compile(r"""(?:import|from)\s+(\w+)|["']([^"'\s]+)["']""")
"""Matches the imported modules and the quoted strings in the code of ``python -c``."""


def local_references(command: Sequence[str], *, own_folder: str | None = None) -> list[str]:
    """Return the files of the current directory that a command uses.

    `own_folder` is the job's checkpoint directory. The job fills it, so that a directory of the
    same name here is no reason to run here.
    """
    if container := container_command(command):
        return list(_container_references(container))
    paths = [os.path.relpath(script) for script in local_scripts(command, ".")]
    for name in _names(command):
        is_local = name and not name.startswith(("/", "~")) and os.path.exists(name)
        if is_local and not (own_folder and _is_within(name, own_folder)):
            paths.append(name)
    return paths


def absent_script(command: Sequence[str], folder: str) -> str | None:
    """Return the script that a command would certainly fail to find in `folder`.

    This is stricter than `missing_script`, which can also return a missing file that is only an
    argument. Here the word must be the program itself, or the file that a known interpreter is to
    run.
    """
    script = missing_script(command, folder)
    if script is None or script == command[0]:
        return script

    # In `python -m tool out.py`, the interpreter already has a program, and the missing path is
    # merely an argument of that program.
    before = command[: list(command).index(script)]
    is_interpreter = INTERPRETER.fullmatch(os.path.basename(command[0]))
    has_program = any(
        word in ("-m", "-c", "--module") or os.path.isfile(os.path.join(folder, word))
        for word in before[1:]
    )
    return script if is_interpreter and not has_program else None


def shell_scripts(command: Sequence[str]) -> list[str]:
    """Return the scripts that a command gives to a shell with -c."""
    if not any(os.path.basename(word) in SHELLS for word in command):
        return []
    return [word for before, word in pairwise(command) if re.fullmatch("-[a-z]*c", before)]


def _names(command: Sequence[str]) -> Iterator[str]:
    """Yield everything in a command that could be a relative path."""
    scripts = shell_scripts(command)
    programs = {os.path.basename(word) for word in command}
    for previous_word, word in pairwise(("", *command)):
        if word in ("cd", "pushd"):
            # Later paths are relative to the new directory, so only that one is a reference.
            yield from command[list(command).index(word) + 1 :][:1]
            return

        # `make` reads the Makefile without naming it.
        yield from _PROJECT_FILES.get(os.path.basename(word), ())
        if word in scripts:
            # `sh -c "SCRIPT"`: the script's words are examined in the same way.
            yield from _names_in_script(word)
        elif previous_word == "-c" and any(name.startswith("python") for name in programs):
            # `python -c "CODE"`: an import may be a local module, and a string may be a path.
            for module, quoted_string in _PYTHON_NAMES.findall(word):
                yield from _module_files(module) if module else (quoted_string,)
        elif previous_word == "-m" and not os.path.exists(word):
            # `python -m package.module`
            yield from _module_files(word)
        elif previous_word and previous_word not in _WRITES_TO:
            # Any other argument, whole and in parts, as in `--config=a.yaml` or `@args.txt`.
            yield word
            yield from re.split("[=,@]", word)
            if programs.intersection(_MODULE_LOADERS) and ":" in word:
                # `uvicorn app.main:api`
                yield from _module_files(word.partition(":")[0])


def _names_in_script(script: str) -> Iterator[str]:
    """Yield every word of a shell script that could be a relative path."""
    yield from _BELOW_CURRENT_DIRECTORY.findall(script)
    lexer = shlex.shlex(script, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    with contextlib.suppress(ValueError):  # unbalanced quotes: the shell will report them
        for name in _names(list(lexer)):
            # One match of a pattern is enough; "" stands for none.
            is_pattern = "*" in name and name != "*" and not name.startswith("/")
            yield next(glob.iglob(name), "") if is_pattern else name


def _module_files(module: str) -> Iterator[str]:
    path = module.replace(".", "/")
    yield from (f"{path}.py", f"{path}/__init__.py", f"{path}/__main__.py")


def _container_references(container: ContainerCommand) -> Iterator[str]:
    """Yield the local paths that a container command mounts or reads.

    Only the options of `docker run` or its like name files of this machine. Paths in the
    container's own command are inside the image.
    """
    mounts = [value.partition(":")[0] for value in container.values("-v", "--volume")]
    for value in container.values("--mount"):
        mounts += re.findall(r"(?:^|,)(?:src|source)=([^,]+)", value)
    paths = [path for path in mounts if path.startswith((".", "/"))]  # others name volumes
    paths += container.values("--env-file", "--label-file")
    for path in paths:
        is_here = os.getcwd() != "/" and _is_within(path, os.curdir)
        if is_here or not os.path.isabs(path):
            yield path


def _is_within(path: str, folder: str) -> bool:
    return os.path.relpath(path, folder).split(os.sep)[0] != os.pardir
