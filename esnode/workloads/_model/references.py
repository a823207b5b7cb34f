"""Matches what a user types against job names and IDs."""

import re
from collections.abc import Iterable

_JOB_ID = re.compile(r"[0-9a-z]{26}")
_ABBREVIATION_MIN = 4


def refers_to(text: str, names: Iterable[str]) -> bool:
    """Whether `text` is one of the names, a pod without its namespace, or part of a job ID."""
    text = text.lower()
    return any(
        text in (name, name.rpartition("/")[2]) or _abbreviates(text, name)
        for name in map(str.lower, names)
    )


def _abbreviates(text: str, name: str) -> bool:
    is_part = name.startswith(text) or name.endswith(text)
    return is_part and len(text) >= _ABBREVIATION_MIN and bool(_JOB_ID.fullmatch(name))
