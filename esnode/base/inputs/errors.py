"""Input errors, and helpers that keep their messages short."""

import re
from collections.abc import Iterable, Sequence
from itertools import islice

from esnode.base.inputs.ranges import range_list

ERRORS_MAX = 20
# Common copy-and-paste artifacts: a pattern for the text, and the advice. The first applies.
_PASTE_HINTS = (
    (r"\A\s*\Z", "it is empty"),
    (r"(?m)^```", "remove the Markdown code fence (```)"),
    (r"(?m)^[ \t]*(//|/\*)", "remove // and /* comments"),
    (r"(?m)^[^#\n]*\xa0", "replace non-breaking spaces with plain spaces"),
    (r"[=:\[{,] ?[\u201c\u201d\u2018\u2019]", 'replace typographic quotes with "'),
)


class BadValue(Exception):
    """A value is invalid. The message completes the sentence "KEY: 'VALUE' ..."."""


class BadDocument(ValueError):
    """A file or request body is unreadable. The message completes "FILE: ..."."""


def shortened(text: str, characters_max: int = 60) -> str:
    """Truncate user text for an error message."""
    return text if len(text) <= characters_max else text[: characters_max - 3] + "..."


def shortened_list(names: Sequence[str], count_max: int = 4, *, is_literal: bool = False) -> str:
    """Join the first names with commas, and count the rest. Many names become ranges.

    `is_literal` prevents that, for names that the user must copy.
    """
    if not is_literal and len(names) > count_max:
        ranges = range_list(names, count_max)
        if "[" in ranges:
            return ranges
    more = f" and {len(names) - count_max} more" if len(names) > count_max else ""
    return ", ".join(names[:count_max]) + more


def paste_hint(text: str) -> str:
    """Return a suffix for a syntax error if the text has a common copy-and-paste artifact."""
    return next((f"; {hint}" for form, hint in _PASTE_HINTS if re.search(form, text)), "")


def first_errors(errors: Iterable[str]) -> list[str]:
    """Return the first `ERRORS_MAX` messages, and a closing line if there are more."""
    first = list(islice(errors, ERRORS_MAX + 1))
    if len(first) > ERRORS_MAX:
        first[-1] = f"too many errors; only the first {ERRORS_MAX} are shown"
    return first
