"""Finds the scripts that a command line runs, as opposed to files that it only mentions.

A job gets a private copy of such a script after an edit, so a file that the job may write must not
count. Relative names are looked up in the current directory.
"""

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from itertools import dropwhile, groupby, pairwise

from esnode.cli.jobs.submit.caller_directory import INTERPRETER, shell_scripts
from esnode.jobs.process.runnable import FETCHING_PROGRAMS, SCRIPT_SUFFIXES
from esnode.jobs.project.selection import repository_above
from esnode.jobs.project.shell_writes import git_folder

INLINE_CODE = "-c"
"""Stands for the code of `python -c`, which has no module name."""
_MODULE_OPTION = re.compile(r"-[uBO]*m|--module")
_MODULE = re.compile(r"[\w.]+")
_OTHER_RUNNERS = ("uv", "perl", "node", "ruby")
"""Not `source`: a sourced file often holds secrets, or belongs to installed software."""
_PREFIXES = re.compile(r"\w+=.*|env|exec|time|nohup|nice|then|do|else|\{")
_LAUNCHER_MODULES = ("torch.distributed.", "accelerate.", "deepspeed.")
_SEPARATOR = re.compile(r"[;&|()\n]+")


def run_scripts(command: Sequence[str]) -> list[str]:
    """Return the absolute paths, in the order in which the command runs the scripts."""
    folder = os.curdir
    scripts: list[str] = []
    mentioned: set[str] = set()
    fetched: list[str] = []
    for words in _simple_commands(command):
        if words[0] == "git" and (other := git_folder(words[1:])):
            real_folder = os.path.realpath(os.path.join(folder, os.path.expanduser(other)))
            fetched.append(os.path.join(repository_above(real_folder) or real_folder, ""))
            continue
        if words[0] in FETCHING_PROGRAMS:
            break  # the job may replace its later scripts
        if words[0] in ("cd", "pushd"):
            folder = os.path.join(folder, os.path.expanduser(words[-1]))
            continue
        script = _script_of(words, folder)
        if script and os.path.realpath(script).startswith(tuple(fetched)):
            break
        if script and script not in mentioned:
            scripts.append(script)
        mentioned |= {_path(folder, word.rpartition("=")[2]) for word in words}
    return scripts


def commands_with_scripts(command: Sequence[str]) -> Iterator[tuple[list[str], str | None]]:
    """Yield the words of each simple command, and the script that it runs, if any.

    Unlike `run_scripts`, this includes a script that an earlier command may replace.
    """
    folder = os.curdir
    for words in _simple_commands(command):
        if words[0] in ("cd", "pushd"):
            folder = os.path.join(folder, os.path.expanduser(words[-1]))
        else:
            yield words, _script_of(words, folder)


def python_modules(command: Sequence[str]) -> list[str]:
    """Return the modules that the command runs with `-m`, and `INLINE_CODE` for `python -c`."""
    modules = []
    for words in _simple_commands(command):
        arguments = list(dropwhile(lambda word: not _is_runner(word), words))
        for before, word in pairwise(arguments):
            if before.endswith(SCRIPT_SUFFIXES):
                break  # the other options are the script's
            if before == "-c" and any(map(_is_python, arguments[: arguments.index("-c")])):
                modules.append(INLINE_CODE)
                break
            if _MODULE_OPTION.fullmatch(before) and _MODULE.fullmatch(word):
                modules.append(word)
                if not word.startswith(_LAUNCHER_MODULES):
                    break
    return modules


def _is_python(word: str) -> bool:
    return os.path.basename(word).startswith("python")


def _simple_commands(command: Sequence[str]) -> Iterator[list[str]]:
    """Yield the command, or the parts of the code that it gives to `sh -c`."""
    codes = shell_scripts(command)
    # In `bash run.sh -c FILE`, the option is the script's.
    if not codes or _script_of(command[: command.index(codes[0])], os.curdir):
        yield list(command)
        return
    lexer = shlex.shlex(codes[0], posix=True, punctuation_chars="();<>|&\n")
    lexer.whitespace = " \t"
    lexer.whitespace_split = True
    try:
        words = list(lexer)
    except ValueError:  # unbalanced quotes: the shell will report them
        return
    for is_separator, group in groupby(words, lambda word: bool(_SEPARATOR.fullmatch(word))):
        if not is_separator:
            yield list(group)


def _script_of(words: Sequence[str], folder: str) -> str | None:
    program = next((word for word in words if not _PREFIXES.fullmatch(word)), "")
    if "/" in program and not _is_runner(program) and _has_shebang(_path(folder, program)):
        path = _path(folder, program)
        return None if _is_entry_point(path) else path

    follows_runner = False
    for before, word in pairwise(("", *words)):
        path = _path(folder, word)
        if not follows_runner or _is_runner(word):
            follows_runner = _is_runner(word)
        elif word in ("-c", ">", ">>"):
            return None
        elif before == "-m" and not word.startswith(_LAUNCHER_MODULES):
            module = _path(folder, word.replace(".", "/"))
            return next(filter(os.path.isfile, (f"{module}.py", f"{module}/__main__.py")), None)
        elif os.path.isfile(path) and (_is_runner(before) or word.endswith(SCRIPT_SUFFIXES)):
            return None if word.endswith(".ipynb") else path  # a notebook receives its results
    return None


def _is_runner(word: str) -> bool:
    name = os.path.basename(word)
    return name in _OTHER_RUNNERS or bool(INTERPRETER.fullmatch(name))


def _is_entry_point(path: str) -> bool:
    """Whether a program is installed beside a Python. It works only with its package's version."""
    return os.path.exists(os.path.join(os.path.dirname(path), "python3"))


def _path(folder: str, word: str) -> str:
    return os.path.abspath(os.path.join(folder, word))


def _has_shebang(path: str) -> bool:
    if not os.path.isfile(path):  # opening a pipe would block
        return False
    try:
        with open(path, "rb") as file:
            return file.read(2) == b"#!"
    except OSError:
        return False
