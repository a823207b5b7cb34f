"""Dependency tracking, so that a metric family is rendered only when its inputs change.

Snapshot fields that were not collected again are the same objects, so identity comparison suffices.

A *family* is one metric with all of its series. Its inputs are attributes of the `MetricsView`,
which holds all data of one scrape. The renderer passes an `AccessTracker` in place of the view to
learn which attributes a family reads, and compares these with `changed_names`.
"""

from dataclasses import fields

from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.metrics.model import MetricsView

_SNAPSHOT_NAMES = frozenset(field.name for field in fields(Snapshot))
_VIEW_PROPERTIES = {"details", "outcomes"}
_VIEW_FIELDS = frozenset(field.name for field in fields(MetricsView))
_VIEW_NAMES = (_VIEW_FIELDS - {"snapshot", "dropped"}) | _VIEW_PROPERTIES
# The tracker records both kinds of name in one set.
assert not _SNAPSHOT_NAMES & _VIEW_NAMES

UNTRACKED = ""
"""Placeholder for untracked attributes, which always count as changed."""


class AccessTracker:
    """A proxy for a view or snapshot that records which attributes are read."""

    __slots__ = ("_names", "_target")

    def __init__(self, of: MetricsView | Snapshot, names: set[str]) -> None:
        self._target = of
        self._names = names

    def __getattr__(self, name: str) -> object:
        if name == "snapshot":
            return AccessTracker(self._target.snapshot, self._names)  # type: ignore[union-attr]  # a view
        is_compared = name in _SNAPSHOT_NAMES or name in _VIEW_NAMES
        self._names.add(name if is_compared else UNTRACKED)
        return getattr(self._target, name)


def changed_names(before: MetricsView | None, now: MetricsView) -> frozenset[str]:
    """Return the names of the attributes that differ between two views."""
    if before is None:
        return _SNAPSHOT_NAMES | _VIEW_NAMES | {UNTRACKED}
    old = before.snapshot
    new = now.snapshot
    changed = {name for name in _SNAPSHOT_NAMES if getattr(old, name) is not getattr(new, name)}
    changed |= {name for name in _VIEW_NAMES if getattr(before, name) != getattr(now, name)}
    return frozenset(changed | {UNTRACKED})
