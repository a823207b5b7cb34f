"""Input errors, and helpers that keep their messages short."""

from collections.abc import Iterable
from itertools import islice

ERRORS_MAX = 20


class BadValue(Exception):
    """A value is invalid. The message completes the sentence "KEY: 'VALUE' ..."."""


class BadDocument(ValueError):
    """A file or request body is unreadable. The message completes "FILE: ..."."""


def shortened(text: str, characters_max: int = 60) -> str:
    """Truncate user text for an error message."""
    return text if len(text) <= characters_max else text[: characters_max - 3] + "..."


def first_errors(errors: Iterable[str]) -> list[str]:
    """Return the first `ERRORS_MAX` messages, and a closing line if there are more."""
    first = list(islice(errors, ERRORS_MAX + 1))
    if len(first) > ERRORS_MAX:
        first[-1] = f"too many errors; only the first {ERRORS_MAX} are shown"
    return first
