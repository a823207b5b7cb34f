"""Decides which copies a report counts, so that each usage file counts once. No I/O.

A file counts from the node that has it. If no node that answers has it, it counts from its newest
copy. Nodes that answer always count, even if a cloned disk has given them the same file.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from esnode.insights.accounting.usage import CopySummary, Loss, UsagePage


class HeldCopy(NamedTuple):
    """A copy, and the ID of the node that holds it."""

    summary: CopySummary
    holder: str


class FileIndex:
    """Where the usage files and their copies are, according to the nodes that answered."""

    def __init__(self, pages: Mapping[str, UsagePage]) -> None:
        """`pages` has a page of each node that answered, by node ID."""
        self._copies: dict[str, list[HeldCopy]] = {}
        """By file, newest first."""
        self._last: dict[str, CopySummary] = {}
        """By node: the last copy that the node wrote."""
        for holder, page in sorted(pages.items()):
            for summary in page.copies or ():
                self._copies.setdefault(summary.file, []).append(HeldCopy(summary, holder))
                last = self._last.get(summary.node, summary)
                self._last[summary.node] = max(last, summary, key=_complete_until)
        for copies in self._copies.values():
            copies.sort(key=_newness, reverse=True)

        self.owners = {
            page.file.id: node for node, page in pages.items() if page.file and page.file.id
        }
        """By file: the ID of a node that has it."""
        # COMPAT(0.13): after a rollback, a node still has the file that it last copied, but does
        # not name it.
        for node, page in pages.items():
            if not page.file and node in self._last:
                self.owners[self._last[node].file] = node

    def ownerless(self) -> list[list[HeldCopy]]:
        """Return the copies, newest first, of each file that no answering node has."""
        return [copies for file, copies in sorted(self._copies.items()) if file not in self.owners]

    def last_file(self, node: str) -> str | None:
        """Return the file that a node last copied; None if it has no copy."""
        return self._last[node].file if node in self._last else None

    def copies_of(self, file: str) -> Sequence[HeldCopy]:
        """Return a file's copies, newest first."""
        return self._copies.get(file, ())


def _complete_until(summary: CopySummary) -> float:
    return summary.complete_until or 0.0


def _newness(copy: HeldCopy) -> tuple[int, float]:
    return copy.summary.revision, _complete_until(copy.summary)


def is_covered(
    node: str, counted: CopySummary | None, *, is_owned: bool, is_gone: bool, period_end: float
) -> bool:
    """Whether a report is complete without an answer from a node.

    `counted` is the copy that counts for the node's last file, and `is_owned` says that an
    answering node has that file. A node *is gone* once it has left or has been removed. Any other
    node may still be running, so that its usage after the copy is missing.
    """
    if counted is None or counted.node != node:
        # Another node took over the file. If this one is still a member, the disk may be a clone.
        return is_gone and (is_owned or counted is not None)
    if counted.complete_until is None:
        return False
    return period_end <= counted.complete_until or (is_gone and not counted.is_outlived)


def remaining_losses(losses: Iterable[Loss], earlier: Sequence[CopySummary]) -> list[Loss]:
    """Shorten the loss of a whole file to the time after the copies of the node's other files."""
    remaining = []
    for loss in losses:
        ends = [end for copy in earlier if (end := _complete_until(copy)) <= loss.until]
        remaining.append(loss._replace(since=loss.since or max(ends, default=0.0)))
    return remaining
