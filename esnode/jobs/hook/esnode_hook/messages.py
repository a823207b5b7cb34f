"""The hook's lines on the job's standard error."""

from __future__ import annotations

import contextlib
import sys


def log(text: str) -> None:
    """Write one line. A closed stream is no error."""
    with contextlib.suppress(Exception):
        sys.stderr.write(f"esnode: {text}\n")
        sys.stderr.flush()


def describe(error: BaseException) -> str:
    """Return an exception's type and the first line of its text."""
    first_line = str(error).strip().partition("\n")[0]
    return f"{type(error).__name__}: {first_line}"[:200]
