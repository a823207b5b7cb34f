"""What a family looks at, so that it is read again only when something of that has changed.

Its own file because it is the one thing that knows a view by its names. Most of a node changes
seldom: of 380 families a third are the same from one scrape to the next for one in ten seconds. A
part of a snapshot that has not been read again is the same object as before, so to compare costs
nothing. It must not know what a family makes of it.
"""

from dataclasses import fields

from esnode.metrics.model import View
from esnode.readings.snapshot import Snapshot

_OF_SNAPSHOT = frozenset(field.name for field in fields(Snapshot))
_OF_VIEW = frozenset(field.name for field in fields(View)) - {"snapshot", "dropped"} | {
    "details",
    "outcomes",
}
assert not _OF_SNAPSHOT & _OF_VIEW

ANYTHING = ""
"""Stands for whatever is not compared, and always counts as changed."""


class Watched:
    """A view or a snapshot, which notes the names that are asked of it."""

    __slots__ = ("_names", "_of")

    def __init__(self, of: View | Snapshot, names: set[str]) -> None:
        self._of = of
        self._names = names

    def __getattr__(self, name: str) -> object:
        if name == "snapshot":
            return Watched(self._of.snapshot, self._names)  # type: ignore[union-attr]  # a view
        is_compared = name in _OF_SNAPSHOT or name in _OF_VIEW
        self._names.add(name if is_compared else ANYTHING)
        return getattr(self._of, name)


def changed_names(before: View | None, now: View) -> frozenset[str]:
    """What is another now than it was in the view before."""
    if before is None:
        return _OF_SNAPSHOT | _OF_VIEW | {ANYTHING}
    old, new = before.snapshot, now.snapshot
    changed = {name for name in _OF_SNAPSHOT if getattr(old, name) is not getattr(new, name)}
    changed |= {name for name in _OF_VIEW if getattr(before, name) != getattr(now, name)}
    return frozenset(changed | {ANYTHING})
