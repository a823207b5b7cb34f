"""Ctrl-C handling for commands that wait. It ends the wait, never the operation."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.text import echo


@contextmanager
def until_interrupted() -> Iterator[None]:
    """Treat Ctrl-C as a normal exit."""
    try:
        yield
    except KeyboardInterrupt:
        _end_line()


@contextmanager
def message_on_interrupt(line: str) -> Iterator[None]:
    """On Ctrl-C, print `line`, which says that the operation continues, and exit with 1."""
    try:
        yield
    except KeyboardInterrupt:
        _end_line()
        fail(line, code=EXIT_DEGRADED)


def _end_line() -> None:
    """Start a new line after the terminal's ^C."""
    if sys.stderr.isatty():
        echo(err=True)
