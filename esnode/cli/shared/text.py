"""Terminal output.

Text may come from other users or nodes, so control characters are replaced before printing.
"""

import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import click

from esnode.base.clock import monotonic_seconds
from esnode.views.text.text import (
    at_width,
    printable,
)

_PROGRESS_SECONDS = 10.0
_COLOR = re.compile(r"(\x1b\[[0-9;]*m)")


def terminal_width() -> int | None:
    """Return the terminal width, or None if stdout is not a terminal."""
    if not sys.stdout.isatty():
        return None
    import shutil

    return shutil.get_terminal_size().columns


def fitted(text: str, indent: int = 4) -> str:
    """Wrap text if stdout is a terminal."""
    return at_width(text, terminal_width(), indent)


def echo(text: str = "", *, err: bool = False, nl: bool = True) -> None:
    """Print untrusted text."""
    click.echo(printable(text), err=err, nl=nl)


def echo_colored(screen: str) -> None:
    """Print text with colour codes. Untrusted parts must already be sanitized."""
    parts = _COLOR.split(screen)  # the colour codes are at the odd indices
    click.echo("".join(part if index % 2 else printable(part) for index, part in enumerate(parts)))


def echo_progress(line: str) -> None:
    """Overwrite the progress line on the terminal."""
    click.echo(f"\r{printable(line)}\x1b[K", err=True, nl=False)


@contextmanager
def progress_line() -> Iterator[Callable[[str], None]]:
    """Yield a function that shows progress on standard error; an empty line clears it.

    Without a terminal, it prints a line every ten seconds.
    """
    due = monotonic_seconds() + _PROGRESS_SECONDS

    def show(line: str) -> None:
        nonlocal due
        if sys.stderr.isatty():
            echo_progress(line)
        elif line and monotonic_seconds() >= due:
            due = monotonic_seconds() + _PROGRESS_SECONDS
            echo(line, err=True)

    try:
        yield show
    finally:
        show("")


def echo_document(document: str) -> None:
    """Print a document verbatim to a file or pipe, or sanitized to a terminal."""
    click.echo(printable(document) if sys.stdout.isatty() else document, nl=False)
