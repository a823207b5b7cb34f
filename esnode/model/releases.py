"""Agent releases, and the oldest one that a cluster relies on.

During an upgrade, a cluster runs agents of two releases. A member that is known to run a release
before `OLDEST_SUPPORTED` stays a member, so that it still receives budget cuts, but nothing relies
on it: its peers compensate for it, no budget is raised, and it gets no jobs.
"""

import re
from collections.abc import Iterable
from functools import lru_cache

from esnode.base.inputs.errors import shortened_list

Release = tuple[int, int]
"""A major and a minor version."""

OLDEST_SUPPORTED: Release = (0, 13)
OLDEST_SUPPORTED_VERSION = f"{OLDEST_SUPPORTED[0]}.{OLDEST_SUPPORTED[1]}.0"


@lru_cache(maxsize=64)
def parse_release(version: str) -> Release | None:
    """Return the major and minor number of a version; None if it has none."""
    match = re.match(r"(\d{1,6})\.(\d{1,6})", version)
    return None if match is None else (int(match[1]), int(match[2]))


def is_unsupported(version: str | Release | None) -> bool:
    """Whether a version is known to be before `OLDEST_SUPPORTED`. An unknown version is not."""
    release = parse_release(version) if isinstance(version, str) else version
    return release is not None and release < OLDEST_SUPPORTED


def upgrade_refusal(node_names: Iterable[str]) -> str:
    """Return the error for a budget change that these unsupported members prevent."""
    return (
        f"upgrade {shortened_list(sorted(node_names))} first: no budget can be created, raised or "
        f"rearranged while a member's agent is older than {OLDEST_SUPPORTED_VERSION}. If a node is "
        "gone for good, remove it with `esnode cluster recover`"
    )
