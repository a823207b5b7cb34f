"""Dependency tracking, so that a metric family is rendered only when its inputs change.

Snapshot fields that were not collected again are the same objects, so identity comparison suffices.
"""

from dataclasses import fields

from esnode.metrics.model import MetricsView
from esnode.readings.snapshot import Snapshot

_OF_SNAPSHOT = frozenset(field.name for field in fields(Snapshot))
_OF_VIEW = frozenset(field.name for field in fields(MetricsView)) - {"snapshot", "dropped"} | {
    "details",
    "outcomes",
}
assert not _OF_SNAPSHOT & _OF_VIEW

UNTRACKED = ""
"""Placeholder for untracked attributes, which always count as changed."""


class AccessTracker:
    """A proxy for a view or snapshot that records which attributes are read."""

    __slots__ = ("_names", "_of")

    def __init__(self, of: MetricsView | Snapshot, names: set[str]) -> None:
        self._of = of
        self._names = names

    def __getattr__(self, name: str) -> object:
        if name == "snapshot":
            return AccessTracker(self._of.snapshot, self._names)  # type: ignore[union-attr]  # a view
        is_compared = name in _OF_SNAPSHOT or name in _OF_VIEW
        self._names.add(name if is_compared else UNTRACKED)
        return getattr(self._of, name)


def changed_names(before: MetricsView | None, now: MetricsView) -> frozenset[str]:
    """Return the names of the attributes that differ between two views."""
    if before is None:
        return _OF_SNAPSHOT | _OF_VIEW | {UNTRACKED}
    old = before.snapshot
    new = now.snapshot
    changed = {name for name in _OF_SNAPSHOT if getattr(old, name) is not getattr(new, name)}
    changed |= {name for name in _OF_VIEW if getattr(before, name) != getattr(now, name)}
    return frozenset(changed | {UNTRACKED})
