"""What Ctrl-C means to a command that waits: the end of watching, not of what is watched.

Its own file because every command that follows something needs one of the two. It must not know
what is followed.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.text import say


@contextmanager
def until_interrupted() -> Iterator[None]:
    """Follow what has no end of its own: Ctrl-C is how one ends it, and no failure."""
    try:
        yield
    except KeyboardInterrupt:
        _end_line()


@contextmanager
def saying_what_goes_on(line: str) -> Iterator[None]:
    """Wait for what goes on without this command: whoever stops waiting is told so, and how."""
    try:
        yield
    except KeyboardInterrupt:
        _end_line()
        fail(line, code=EXIT_DEGRADED)


def _end_line() -> None:
    """The terminal has written ^C behind whatever stood there."""
    if sys.stderr.isatty():
        say(err=True)
