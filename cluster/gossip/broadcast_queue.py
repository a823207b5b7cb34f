"""Retransmit-limited broadcast queue.

Gossip spreads news by *broadcast*: each item is added to a limited number of outgoing datagrams, in
the space that their own messages leave free.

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
_PREFIX_BYTES = 2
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
    sends_left: int


def retransmit_limit(members_count: int, multiplier: int) -> int:
    """Return the transmissions per broadcast, as in memberlist's `retransmitLimit`."""
    return multiplier * math.ceil(math.log10(members_count + 1))


class BroadcastQueue:
    """Broadcasts awaiting retransmission."""

    def __init__(self) -> None:
        self._classes: dict[BroadcastPriority, dict[tuple[object, ...], _Item]] = {
            priority: {} for priority in BroadcastPriority
        }

    def __bool__(self) -> bool:
        return any(self._classes.values())

    @property
    def urgent_count(self) -> int:
        """The number of queued broadcasts of the highest priority."""
        return len(self._classes[BroadcastPriority.CLAIM])

    def add(
        self,
        key: tuple[object, ...],
        encoded: bytes,
        priority: BroadcastPriority,
        copies_count: int,
    ) -> None:
        """Queue a broadcast, replacing any with the same key."""
        self.drop(key)
        self._classes[priority][key] = _Item(encoded, copies_count)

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
        remaining_bytes = free_bytes
        # First each class gets its share, and then any class may use what is left.
        for priority in BroadcastPriority:
            share = min(
                remaining_bytes,
                max(int(free_bytes * _SHARES[priority]), self._first_bytes(priority)),
            )
            remaining_bytes -= self._take(priority, share, taken, chosen)
        for priority in BroadcastPriority:
            remaining_bytes -= self._take(priority, remaining_bytes, taken, chosen)
        return chosen

    def _first_bytes(self, priority: BroadcastPriority) -> int:
        """Return the next item's size, which is reserved so that large items do not starve."""
        first = next(iter(self._classes[priority].values()), None)
        return 0 if first is None else len(first.encoded) + _PREFIX_BYTES

    def _take(
        self,
        priority: BroadcastPriority,
        free_bytes: int,
        taken: dict[BroadcastPriority, int],
        chosen: list[bytes],
    ) -> int:
        """Add a class's next items to `chosen`, and return the bytes that they use."""
        items = self._classes[priority]
        used_bytes = 0
        # Items that are already in this datagram have moved to the end of the queue.
        candidates_count = min(_TRIED_MAX, max(0, len(items) - taken[priority]))
        for key in list(islice(items, candidates_count)):
            item = items[key]
            size = len(item.encoded) + _PREFIX_BYTES
            if used_bytes + size > free_bytes:
                continue
            used_bytes += size
            taken[priority] += 1
            chosen.append(item.encoded)
            del items[key]
            item.sends_left -= 1
            if item.sends_left > 0:
                items[key] = item
            else:
                # `taken` counts items requeued at the end, and this item was not.
                taken[priority] -= 1
        return used_bytes
