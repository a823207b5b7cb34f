"""Reads a job's command and the shell scripts that it runs, without running them. Calls block.

This is no shell parser: it splits lines into commands and words, and finds scripts by their names.
"""

from __future__ import annotations

import os
import re
import shutil
from typing import TYPE_CHECKING

from .files import read_regular_file

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

_SCRIPTS_MAX = 32
_SCRIPT_BYTES_MAX = 200_000
_LOOKUPS_MAX = 2000
# A comment, a separator of commands, or a word with its quotes.
_TOKEN = re.compile(r"""#.*|[;&|]|(?:"[^"]*"|'[^']*'|[^\s;&|"'])+""")
_SHELL = re.compile(r"(.*/)?(ba|da|z|k)?sh|source|\.")
_SHELL_SUFFIXES = (".sh", ".bash", ".sbatch", ".slurm")
_SHEBANG = re.compile(rb"#!.*\b(ba|da|z|k)?sh\b")
_COMMAND_OPTION = re.compile(r"-[a-z]*c[a-z]*")
_OPTIONS_WITH_VALUE = ("-o", "-eo", "-euo")
"""As in `bash -o pipefail run.sh`."""
_VARIABLE = re.compile(r"\$\{?(\w+)\}?")
# The start of a path that only the running script knows, as in `$(dirname "$0")/env.sh`.
_COMPUTED_FOLDER = re.compile(r"^.*[$)}`][^/]*/")


def shell_commands(
    command: Sequence[str], workdir: str, variables: Mapping[str, str]
) -> Iterator[list[str]]:
    """Yield the words of the command, and those of each command in its scripts."""
    finder = _ScriptFinder(workdir, variables)
    search_path = variables.get("PATH", os.defpath)
    program = [shutil.which(name, path=search_path) or name for name in command[:1]]
    waiting = [[*program, *command[1:]]]
    for words in waiting:
        texts = list(finder.scripts_of(words))
        yield [word for word in words if word not in texts]  # without the code after `-c`
        for text in texts:
            waiting.extend(_split(text))


def _split(text: str) -> Iterator[list[str]]:
    for line in text.replace("\\\n", " ").splitlines():
        words: list[str] = []
        for token in [*_TOKEN.findall(line), ";"]:
            if token[0] not in "#;&|":
                words.append(token.replace('"', "").replace("'", ""))
            elif words:
                yield words
                words = []


class _ScriptFinder:
    """Finds the scripts that commands name, each only once."""

    def __init__(self, workdir: str, variables: Mapping[str, str]) -> None:
        self._variables = variables
        self._workdir = workdir
        self._folders = dict.fromkeys([workdir])
        """Where a relative path may start: also in a script's folder, or after a `cd`."""
        self._tried: set[str] = set()
        self._scripts_count = 0

    def scripts_of(self, words: list[str]) -> Iterator[str]:
        """Yield the shell code that a command runs, from its arguments and from files."""
        follows_shell = False
        for previous, word in zip(["", *words], words):
            if follows_shell and _COMMAND_OPTION.fullmatch(previous):
                follows_shell = False
                yield word
            elif previous == "cd":
                self._folders[os.path.join(self._workdir, self._expand(word))] = None
            elif os.path.basename(word) == "make":
                yield from self._read("Makefile", is_shell=True)
            elif not word.startswith("-") and previous not in _OPTIONS_WITH_VALUE:
                is_shell = follows_shell or word.endswith(_SHELL_SUFFIXES)
                if is_shell or "/" in word:
                    yield from self._read(self._expand(word), is_shell=is_shell)
                follows_shell = _SHELL.fullmatch(word) is not None

    def _expand(self, word: str) -> str:
        word = re.sub(r"^~(?=/)", "$HOME", word)
        word = _VARIABLE.sub(lambda match: self._variables.get(match[1], match[0]), word)
        return _COMPUTED_FOLDER.sub("", word)

    def _read(self, name: str, *, is_shell: bool) -> Iterator[str]:
        for folder in list(self._folders):
            path = os.path.normpath(os.path.join(folder, name))
            is_exhausted = len(self._tried) >= _LOOKUPS_MAX or self._scripts_count >= _SCRIPTS_MAX
            if is_exhausted:
                return
            if path in self._tried:
                continue
            self._tried.add(path)
            content = read_regular_file(path, _SCRIPT_BYTES_MAX)
            if content and (is_shell or _SHEBANG.match(content)):
                self._scripts_count += 1
                self._folders[os.path.dirname(path)] = None
                yield content.decode(errors="replace")
