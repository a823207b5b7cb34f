"""Exclusion of interfaces and mount points by name."""

from collections.abc import Sequence
from fnmatch import fnmatchcase


def is_excluded(name: str, patterns: Sequence[str]) -> bool:
    """Whether a name matches any shell pattern; ``*`` also matches slashes."""
    return any(fnmatchcase(name, pattern) for pattern in patterns)
