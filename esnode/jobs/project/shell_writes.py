"""Finds the paths that shell code changes, as the code spells them. Heuristics; no I/O.

A job that changes a kept file keeps only its scripts, because a shell would go on after a refused
write, with the old file. So where a path is unclear, these functions assume the worst.
"""

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from itertools import dropwhile, pairwise, takewhile

ANYWHERE = ""
"""Stands for a path that only the running shell knows."""

_COMMAND = re.compile(r"[^;&|()\n]+")
_BEFORE_A_PROGRAM = re.compile(r"then|do|else|if|!|\{|\w+=\S*")
_REDIRECTED_TO = re.compile(r">[ \t]*([^\s;&|()<>]+)")
_REDIRECTION = re.compile(r"[0-9]?[<>]")
_OPERATOR = re.compile(r"[;&|()<>]+")
_GIT_UPDATES = ("pull", "checkout", "switch", "reset", "merge", "rebase", "apply")
_SED_IN_PLACE = re.compile(r"-[a-zA-Z]*i|--in-place")
_SED_SCRIPT_OPTIONS = ("-e", "-f", "--expression", "--file")
_HOME = re.compile(r"^\$(HOME|\{HOME\})(?=/)")
_EXPANSION = re.compile(r"[$`*?\[{\0]")
_LINE_CHARACTERS_MAX = 2000


def updated_repositories(shell_code: str) -> Iterator[str]:
    """Yield a folder of each repository in which the code runs `git pull` or its like."""
    has_cd = _changes_directory(shell_code)
    for (program, *arguments), _ in _simple_commands(shell_code):
        if program == "git" and _git_command(arguments) in _GIT_UPDATES:
            yield git_folder(arguments, has_cd=has_cd)


def git_folder(arguments: Sequence[str], *, has_cd: bool = False) -> str:
    """Return the folder that git's `-C` options name; `ANYWHERE` without such an option."""
    command = _git_command(arguments)
    options = arguments[: arguments.index(command)] if command else arguments
    if any(word.startswith(("--git-dir", "--work-tree")) for word in options):
        return ANYWHERE
    folders = [word for before, word in pairwise(options) if before == "-C"]
    return _known_part(os.path.join(*folders), has_cd=has_cd) if folders else ANYWHERE


def edited_in_place(shell_code: str) -> Iterator[str]:
    """Yield each file of `sed -i`; for a name with a variable or a pattern, the folder above."""
    has_cd = _changes_directory(shell_code)
    for (program, *arguments), line in _simple_commands(shell_code):
        if program == "sed" and any(map(_SED_IN_PLACE.match, arguments)):
            for word in _sed_files(line) or [ANYWHERE]:
                yield _known_part(word, has_cd=has_cd)


def written_paths(shell_code: str) -> Iterator[str]:
    """Yield the targets of `>`, `cp`, `mv`, `ln` and `tee`."""
    yield from (word.strip("\"'") for word in _REDIRECTED_TO.findall(shell_code))
    for (program, *arguments), _ in _simple_commands(shell_code):
        before_redirection = takewhile(lambda word: not _REDIRECTION.match(word), arguments)
        paths = [word for word in before_redirection if not word.startswith("-")]
        if program == "tee":
            yield from paths
        elif program in ("cp", "mv", "ln") and paths:
            *sources, target = paths
            yield target
            yield from (os.path.join(target, os.path.basename(source)) for source in sources)


def _simple_commands(shell_code: str) -> Iterator[tuple[list[str], str]]:
    """Yield each command's words, split without regard to quotes, and its line from there on."""
    code = shell_code.replace("\\\n", " ")
    for command in _COMMAND.finditer(code):
        if words := list(dropwhile(_BEFORE_A_PROGRAM.fullmatch, command[0].split())):
            line = code[command.start() : command.start() + _LINE_CHARACTERS_MAX]
            yield [word.strip("\"'") for word in words], line.partition("\n")[0]


def _changes_directory(shell_code: str) -> bool:
    return any(words[0] in ("cd", "pushd") for words, _ in _simple_commands(shell_code))


def _git_command(arguments: Sequence[str]) -> str:
    for before, word in pairwise(("", *arguments)):
        if before not in ("-C", "-c") and not word.startswith("-"):
            return word
    return ""


def _sed_files(line: str) -> list[str]:
    """Return no file if the command cannot be read. A sed script often contains `|` or `;`."""
    if len(line) >= _LINE_CHARACTERS_MAX:
        return []
    lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    lexer.commenters = ""
    try:
        words = list(takewhile(lambda word: not _OPERATOR.fullmatch(word), lexer))
    except ValueError:
        return []
    arguments = list(dropwhile(_BEFORE_A_PROGRAM.fullmatch, words))[1:]
    operands = [
        word
        for before, word in pairwise(("", *arguments))
        if before not in _SED_SCRIPT_OPTIONS and not word.startswith("-")
    ]
    has_script_option = any(word.startswith(_SED_SCRIPT_OPTIONS) for word in arguments)
    return operands if has_script_option else operands[1:]


def _known_part(word: str, *, has_cd: bool) -> str:
    """Return a path, or the folder above its first variable or pattern."""
    path = _HOME.sub("~", word)
    if expansion := _EXPANSION.search(path):
        path = os.path.dirname(path[: expansion.start()])
    return ANYWHERE if has_cd and not path.startswith(("/", "~")) else path
