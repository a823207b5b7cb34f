"""Deterministic pairing of donors and recipients, so that donors need no coordination.

The north-west corner rule yields fewer transfers than participants (G. B. Dantzig, Linear
Programming and Extensions, chapter 14).
"""

from collections.abc import Mapping
from typing import NamedTuple

from cluster.base.ids import NodeId


class Transfer(NamedTuple):
    """A proposed transfer of shares."""

    giver: NodeId
    to: NodeId
    shares: int


def pair(donors: Mapping[NodeId, int], takers: Mapping[NodeId, int]) -> tuple[Transfer, ...]:
    """Match surpluses to deficits in node ID order, leaving any remainder unmatched."""
    transfers: list[Transfer] = []
    waiting = iter(sorted(takers))
    to, missing = next(waiting, None), 0
    if to is not None:
        missing = takers[to]
    for giver in sorted(donors):
        spare = donors[giver]
        while to is not None and spare > 0:
            moved = min(spare, missing)
            if moved > 0:
                transfers.append(Transfer(giver, to, moved))
            spare, missing = spare - moved, missing - moved
            if missing <= 0:
                to = next(waiting, None)
                missing = 0 if to is None else takers[to]
    return tuple(transfers)
