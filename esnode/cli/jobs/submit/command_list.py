"""Reads the file of ``esnode job submit --each``, which has one command on each line."""

import re
import shlex
from collections.abc import Sequence
from typing import NamedTuple

from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import read_file
from esnode.cli.jobs.submit.caller_directory import LINE_SHELL
from esnode.jobs.model.spec_values import PREDECESSORS_MAX, WORD_CHARACTERS_MAX

COMMANDS_MAX = PREDECESSORS_MAX
"""So that one job can wait for a whole sweep."""
FILE_BYTES_MAX = 1024**2
_TOKEN = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|(?<!\S)#.*|.""")
"""An escaped character, a quoted string, a comment, or any other character."""
_SHELL_CHARACTERS = frozenset("|&;<>()$`*?[{~")
_SHELL_START = re.compile(r"\w+=|(?:!|\.|source|exec|time|eval)\s")
_SUBSTITUTION = re.compile(r"\$\([^()]*\)|`[^`]*`")
_TEST = re.compile(r"(?:\[\[?|test)\s.*")
_EVALUATES_HOOK = re.compile(
    r"""\beval\s+"?\$\((?:\S*/)?(?:conda|mamba|micromamba|pyenv|pixi|direnv|spack)\s[^()]*\)"?"""
)
"""These programs print code that sets up a shell. Another program's output may be a run."""
_SOURCES_FILE = re.compile(r"(?:\w+=\S*\s+)*+(?:source|\.)\s")
_SETS_UP_SHELL = re.compile(
    r"""(?:\w+=\S*\s*)*+
    (?: (?:export|declare|unset|set|shopt|alias|ulimit|umask|cd|pushd|popd)(?:\s.*)?
      | (?:source|\.|deactivate|workon)(?:\s.*)?
      | (?:conda|mamba|micromamba|pyenv)\s+(?:de)?activate(?:\s.*)?
      | module\s+(?:load|add|unload|purge|use)(?:\s.*)?
    )?""",
    re.VERBOSE,
)
"""Assignments, and then nothing or a command that only changes the shell.

The first repeat is possessive, because otherwise each `=` in a value would double the time.
"""


class ListedCommand(NamedTuple):
    """A command, and its line in the file."""

    line_number: int
    words: tuple[str, ...]
    shell_text: str
    """What bash runs; empty if the command needs no shell."""


def read_commands(file: str) -> list[ListedCommand]:
    """Return the commands, without blank lines and comments. Raises `BadDocument`."""
    lines = enumerate(read_file(file, FILE_BYTES_MAX).split("\n"), 1)
    commands = [command for number, line in lines if (command := _parse(number, line.strip()))]
    if not commands:
        raise BadDocument("has no command; write one on each line")
    if len(commands) > COMMANDS_MAX:
        raise BadDocument(
            f"has {len(commands):,} commands, and at most {COMMANDS_MAX:,} are allowed; split it"
        )
    return commands


def _parse(number: int, line: str) -> ListedCommand | None:
    """Use a shell only where the line needs one, so that other jobs equal those after ``--``."""
    if len(line) > WORD_CHARACTERS_MAX:
        raise BadDocument(f"line {number} has more than {WORD_CHARACTERS_MAX:,} characters")
    tokens = [token for token in _TOKEN.findall(line) if token == "#" or token[0] != "#"]
    text = "".join(tokens).strip()
    if not text:
        return None
    if not text.replace("\t", " ").isprintable():
        raise BadDocument(f"line {number} has a control character or an unusual space; remove it")
    if "\\" in tokens:
        raise BadDocument(f"line {number} ends with a backslash; write each command on one line")
    if "'" in tokens or '"' in tokens:
        raise BadDocument(f"line {number} has a quotation mark that is not closed")
    _check_own_effect(number, tokens)
    has_expansion = any(token[0] == '"' and ("$" in token or "`" in token) for token in tokens)
    if has_expansion or _SHELL_START.match(text) or not _SHELL_CHARACTERS.isdisjoint(tokens):
        return ListedCommand(number, (*LINE_SHELL, text), text)
    return ListedCommand(number, tuple(shlex.split(text)), "")


def _check_own_effect(number: int, tokens: Sequence[str]) -> None:
    """Refuse a line of a shell script that needs the shell to outlive it."""
    # Quoted text stays a word, but must not look like an operator or a second word.
    tokens = _TOKEN.findall(_EVALUATES_HOOK.sub("export", "".join(tokens)))
    plain = "".join(re.sub(r"[\s;&|'\"]", "", one) if len(one) > 1 else one for one in tokens)
    plain = _SUBSTITUTION.sub("_", plain).strip()
    if plain.endswith("&") and not plain.endswith("&&"):
        raise BadDocument(
            f"line {number} ends with `&`, so its job would end at once and stop the program. "
            "Remove the `&`: the queue runs the jobs side by side"
        )
    parts = [part.strip() for part in re.split(r"&&|\|\||;", plain)]
    # A test on its own may be a job, but in `[ -f env.sh ] && source env.sh` it is a condition.
    parts = [part for part in parts if not _TEST.fullmatch(part)]
    if any(parts) and all(map(_SETS_UP_SHELL.fullmatch, parts)):
        advice = (
            "Run that line in your shell before you submit, or join it to each command with `&&`"
        )
        if any(map(_SOURCES_FILE.match, parts)):
            advice += ". If the sourced file is itself a run, write `bash FILE`"
        raise BadDocument(
            f"line {number} only sets up a shell, and each line is a job with a shell of its own. "
            + advice
        )
