"""Collects the `esnode` commands that messages, alert rules and the web view suggest."""

import ast
import html
import re
import shlex
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

import click

from esnode.cli import cli

_REPOSITORY = Path(__file__).parents[4]
FILLED = "{}"
"""In a suggested command, the placeholder for a value that the program fills in at run time."""
_QUOTED = re.compile(r"`(?:sudo )?esnode ([^`]+)`")
_FIELD = re.compile(r"\{\{.*?\}\}|\{[^{}]*\}")
_SHELL_OPERATOR = re.compile(r" [|<>&]+ .*")


class Suggestion(NamedTuple):
    file: str
    line: str
    """The command line, without the program's name."""


def _texts(node: ast.AST) -> Iterator[str]:
    """Yield the strings below a node, without docstrings."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(p.value if isinstance(p, ast.Constant) else FILLED for p in node.values)
    elif isinstance(node, ast.Constant):
        if isinstance(node.value, str):
            yield node.value
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from _texts(child)


def _lines(path: Path) -> Iterator[str]:
    source = path.read_text(encoding="utf-8")
    if path.suffix == ".html":
        yield from map(html.unescape, re.findall(r"<code>esnode (.*?)</code>", source))
    elif path.suffix != ".py":
        yield from _QUOTED.findall(source)
    elif "esnode " in source:
        for text in _texts(ast.parse(source)):
            yield from _QUOTED.findall(text)
            yield from re.findall(r"^ +esnode ([a-z].*)", text)  # a list of next steps


@cache
def suggestions() -> list[Suggestion]:
    """Return each command once for each file that suggests it."""
    patterns = ("esnode/**/*.py", "cluster/**/*.py", "esnode/**/*.html", "docs/dashboards/*")
    found = {
        Suggestion(
            str(path.relative_to(_REPOSITORY)), _SHELL_OPERATOR.sub("", _FIELD.sub(FILLED, line))
        )
        for pattern in patterns
        for path in _REPOSITORY.glob(pattern)
        if path.is_file()
        for line in _lines(path)
    }
    return sorted(found)


def parse(line: str) -> str:
    """Check a command's name, options and number of arguments, and return its name.

    A command or a final option may be mentioned without its arguments. Raises `click.UsageError`.
    """
    words = shlex.split(re.sub(r" \.\.\.(?= |$)", "", line))
    command, names = cli, []
    context = click.Context(cli)
    while isinstance(command, click.Group) and words and re.fullmatch("[a-z][a-z-]*", words[0]):
        child = command.get_command(context, words[0])
        if child is None:
            if command.invoke_without_command and command is not cli:
                break
            raise click.UsageError(f"no command {words[0]}")
        names.append(words.pop(0))
        command, context = child, click.Context(child, parent=context)
    if isinstance(command, click.Group) and words and not words[0].startswith("-"):
        return " ".join(names)  # the program or the reader fills in the subcommand
    # A filled value at the end of a word may be further options.
    words = [re.sub(r"(?<=\w)(\{\})+$", "", word) if word[0] == "-" else word for word in words]
    parser = command.make_parser(context)
    try:
        _, extra, _ = parser.parse_args(list(words))
    except click.BadOptionUsage:
        _, extra, _ = parser.parse_args([*words, FILLED])
    if extra := [word for word in extra if word.strip(FILLED)]:
        raise click.UsageError(f"extra arguments {extra}")
    return " ".join(names)


def printed_command(text: str, name: str) -> str:
    """Return the first command with this name that a text suggests, as it is printed."""
    lines = [line for line in _QUOTED.findall(" ".join(text.split())) if line.startswith(name)]
    assert lines, f"`esnode {name}` is not suggested in: {text}"
    return lines[0]
