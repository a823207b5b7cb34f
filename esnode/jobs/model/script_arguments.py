"""Puts a shell script's arguments in the place of `$1` to `$9`. A heuristic; no I/O."""

import os
import re
import shlex
from collections.abc import Mapping, Sequence

_ARGUMENT = re.compile(r"\$(?:([1-9@])|\{([1-9@])(?::?-([^{}]*)|:?\?[^{}]*)?\})")
_RENUMBERING = re.compile(
    r"(?P<function>(?:\(\)|\bfunction +[\w-]+)\s*\{(?:[^\n]*; *\}|(?s:.*?)(?:\n\}|\Z)))"
    r"|(?P<shift>\bshift(?: +(?P<count>\d))? *[;\n])|\bshift\b|\bset --|\Z"
)
"""In a function, and after the others, `$1` may be another value."""
_CONDITIONAL = re.compile(r"\b(if|case|while|until|for)\b|&&|\|\|")
_WORD_CHARACTERS_MAX = 200


def code_with_arguments(command: Sequence[str], scripts: Mapping[str, str]) -> str:
    """Join the command line and its scripts. `scripts` is by path, with callers first."""
    code = " ".join(command)
    for index, word in enumerate(command[:-1]):
        follows_shell = index and command[index - 1].endswith(("sh", "pipefail"))
        if follows_shell and re.fullmatch("-[a-z]*c", word):
            inline = _substituted(command[index + 1], command[index + 3 :])
            code = "\n".join((" ".join(command[:index]), inline, " ".join(command[index + 2 :])))
            break
    for path, text in scripts.items():
        arguments = _arguments_of(os.path.basename(path), command, code)
        code += "\n" + (text if arguments is None else _substituted(text, arguments))
    return code


def _arguments_of(name: str, command: Sequence[str], code: str) -> Sequence[str] | None:
    """Return None unless the script is called exactly once."""
    calls = re.findall(rf"(?<![\w.-]){re.escape(name)}\b[\"']?((?:\\\n|[^\n;&|<>])*)", code)
    if len(calls) != 1:
        return None
    names = [os.path.basename(word) for word in command]
    if name in names:
        return command[names.index(name) + 1 :]
    try:
        return shlex.split(calls[0].replace("\\\n", " "))
    except ValueError:
        return None


def _substituted(text: str, arguments: Sequence[str]) -> str:
    def value(match: re.Match[str]) -> str:
        position = match[1] or match[2]
        given = arguments if position == "@" else arguments[int(position) - 1 : int(position)]
        return " ".join(given)[:_WORD_CHARACTERS_MAX] or match[3] or match[0]

    result = ""
    start = 0
    is_conditional = False
    for change in _RENUMBERING.finditer(text):
        part = text[start : change.start()]
        result += _ARGUMENT.sub(value, part.replace('"$@"', "$@")) + change[0]
        start = change.end()
        is_conditional |= bool(_CONDITIONAL.search(part))
        if change["shift"] and not is_conditional:
            arguments = arguments[int(change["count"] or 1) :]
        elif not change["function"]:
            break
    return result + text[start:]
