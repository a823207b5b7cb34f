"""Retransmit-limited broadcast queue.

Each priority class gets a share of a datagram's free space, so none starves. Unused space goes to
the other classes in priority order. Items within a class are sent round-robin.
"""

import math
from dataclasses import field
from enum import IntEnum
from itertools import islice

from cluster.base.structs import dataclass

_TRIED_MAX = 64
"""A datagram is filled from the head of the queue, however long the queue is."""
_SLACK_BYTES = 2
"""Size of each message's length prefix."""


class BroadcastPriority(IntEnum):
    """Broadcast priority classes, highest first."""

    CLAIM = 0
    """Operator records, failure claims, refutations and leaves."""
    MEMBER = 1
    SUMMARY = 2


_SHARES = {
    BroadcastPriority.CLAIM: 0.5,
    BroadcastPriority.MEMBER: 0.3,
    BroadcastPriority.SUMMARY: 0.2,
}


@dataclass(slots=True)
class _Item:
    encoded: bytes = field(repr=False)
    left_count: int


def retransmit_limit(members_count: int, multiplier: int) -> int:
    """Return the transmissions per broadcast, as in memberlist's `retransmitLimit`."""
    return multiplier * math.ceil(math.log10(members_count + 1))


class BroadcastQueue:
    """Broadcasts awaiting retransmission."""

    def __init__(self) -> None:
        self._classes: dict[BroadcastPriority, dict[tuple[object, ...], _Item]] = {
            u: {} for u in BroadcastPriority
        }

    def __bool__(self) -> bool:
        return any(self._classes.values())

    @property
    def urgent_count(self) -> int:
        """The number of queued broadcasts of the highest priority."""
        return len(self._classes[BroadcastPriority.CLAIM])

    def add(
        self, key: tuple[object, ...], encoded: bytes, urgency: BroadcastPriority, copies_count: int
    ) -> None:
        """Queue a broadcast, replacing any with the same key."""
        self.drop(key)
        self._classes[urgency][key] = _Item(encoded, copies_count)

    def drop(self, key: tuple[object, ...]) -> None:
        """Cancel a broadcast."""
        for items in self._classes.values():
            items.pop(key, None)

    def fill(self, free_bytes: int) -> list[bytes]:
        """Select broadcasts that fit in `free_bytes`, counting one transmission of each."""
        chosen: list[bytes] = []
        if not self:
            return chosen
        taken: dict[BroadcastPriority, int] = dict.fromkeys(BroadcastPriority, 0)
        left = free_bytes
        for urgency in BroadcastPriority:
            share = min(left, max(int(free_bytes * _SHARES[urgency]), self._first_bytes(urgency)))
            left -= self._take(urgency, share, taken, chosen)
        for urgency in BroadcastPriority:
            left -= self._take(urgency, left, taken, chosen)
        return chosen

    def _first_bytes(self, urgency: BroadcastPriority) -> int:
        """Return the next item's size, which is reserved so that large items do not starve."""
        first = next(iter(self._classes[urgency].values()), None)
        return 0 if first is None else len(first.encoded) + _SLACK_BYTES

    def _take(
        self,
        urgency: BroadcastPriority,
        free_bytes: int,
        taken: dict[BroadcastPriority, int],
        chosen: list[bytes],
    ) -> int:
        items = self._classes[urgency]
        used = 0
        for key in list(islice(items, min(_TRIED_MAX, max(0, len(items) - taken[urgency])))):
            item = items[key]
            size = len(item.encoded) + _SLACK_BYTES
            if used + size > free_bytes:
                continue
            used += size
            taken[urgency] += 1
            chosen.append(item.encoded)
            del items[key]
            item.left_count -= 1
            if item.left_count > 0:
                items[key] = item
            else:
                # `taken` counts items requeued at the end, and this item was not.
                taken[urgency] -= 1
        return used
