"""The features that need a minimum agent version.

During an upgrade, a cluster runs agents of several versions. Commands use `lacks` and `who_lacks`
to find the nodes that are too old for a feature. The manual's upgrade table is generated from
`Feature`, so its strings are text for users.
"""

from collections.abc import Iterable
from enum import Enum
from typing import TypeVar

from esnode.readings.releases import parse_release

_Node = TypeVar("_Node")
Release = tuple[int, int]


class Feature(Enum):
    """A feature that older agents lack.

    Each value has four parts: the feature's title, the (major, minor) release that introduced it,
    what an older agent does instead, and how commands handle a cluster with such an agent.
    """

    LAYOUT_CHANGES = (
        "Changes to slots and margin", (0, 2),
        "Computes its cap from the original slots",
        "Refused for its rack",
    )  # fmt: skip
    ROLES = (
        "`operator` and `curtail` keys", (0, 3),
        "Rejects the key's records, and waits for ever for them",
        "Log records of such a key are refused",
    )  # fmt: skip
    PEAKS = (
        "`--peak`, `budget remove`", (0, 3),
        "Ignores a budget with a peak; may stay capped after a removal",
        "Refused for its rack",
    )  # fmt: skip
    LIMITS = (
        "Temporary limits", (0, 3),
        "Ignores the limit",
        "Its peers compensate; exit code 1 if they cannot",
    )  # fmt: skip
    MEAN_LIMITS = (
        "`limit add --mean`", (0, 4),
        "Bounds its caps instead",
        "Refused for its rack",
    )  # fmt: skip
    FREEZES = (
        "Freezes", (0, 4),
        "Keeps trading power and acting automatically, within the budget",
        "The other nodes freeze; exit code 1",
    )  # fmt: skip
    NESTED_DOMAINS = (
        "Rows, feeds and sites", (0, 4),
        "Ignores their throttle, peak and limits, and a budget with over 200 slots",
        "Its rack keeps a fixed budget, which counts as a static load",
    )  # fmt: skip
    RESETS = (
        "`power reset`", (0, 4),
        "Keeps its old ledger",
        "Refused for its domain",
    )  # fmt: skip
    MERGES = (
        "Merged forks of the operator log", (0, 5),
        "Keeps the lower budget until the next `budget set`, and keeps reporting the fork. "
        "Discards the commands that a removed key signed on a merged branch",
        "Removing such a key is refused",
    )  # fmt: skip
    FALLBACKS = (
        "`--fallback`", (0, 5),
        "Ignores the fallback",
        "Its peers compensate, and fall back in advance if they could not",
    )  # fmt: skip
    BUDGET_MARKERS = (
        "The budget marker", (0, 7),
        "Starts uncapped with a blank state, unless it has `power_budget_racks`, which it does not "
        "report",
        "Status and previews name it; `budget remove` is refused during the upgrade",
    )  # fmt: skip
    WIRING = (
        "Phases and banks", (0, 7),
        "Obeys those that it has joined, but is not parked until it has joined them",
        "A warning. Refused for a rack with an agent before 0.4.0",
    )  # fmt: skip
    PORTIONS = (
        "Cords and busway lines", (0, 8),
        "Counts itself in full on each circuit, and so may run no job. Reports the wiring as not "
        "stated",
        "Refused if a rack's circuit needs a budget. A busway's lines get none, with a warning",
    )  # fmt: skip
    SECOND_FEED = (
        "`feeds` with a breaker", (0, 8),
        "Holds its caps within the continuous rating after a lost feed, and always on a phase or "
        "bank. Reports the budget as above the rating",
        "Refused. After a downgrade, its peers stay within the breaker's ratings",
    )  # fmt: skip
    POOLING = (
        "Pooled allowances under a peak", (0, 9),
        "Keeps within its own allowance, and borrows only from other older agents",
        "Its peers pool without it. In a row or feed, its whole rack keeps out of the pool",
    )  # fmt: skip

    def __init__(self, title: str, release: Release, older_agent: str, handling: str) -> None:
        self.title = title
        self.release = release
        self.older_agent = older_agent
        self.handling = handling
        major, minor = release
        self.version = f"{major}.{minor}.0"


def lacks(feature: Feature, version: str | Release | None) -> bool:
    """Whether an agent of this version is known to lack a feature."""
    release = parse_release(version) if isinstance(version, str) else version
    return release is not None and release < feature.release


def who_lacks(feature: Feature, nodes: Iterable[tuple[_Node, str | Release | None]]) -> list[_Node]:
    """Return the nodes, given with their versions, that are known to lack a feature."""
    return [node for node, version in nodes if lacks(feature, version)]
