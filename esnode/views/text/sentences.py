"""Turns a message into the start of a sentence."""

import re
from collections.abc import Container

_FIRST_WORD = re.compile(r"[\w.@-]*\w")


def sentence(text: str, names: Container[str | None] = ()) -> str:
    """Capitalize a message, unless it begins with one of `names` or with a word such as ``n1``."""
    word = match[0] if (match := _FIRST_WORD.match(text)) else ""
    if word in names or re.search(r"[\d_]", word):
        return text
    return text[:1].upper() + text[1:]
