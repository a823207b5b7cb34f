"""I/O-free scheduling of membership syncs and join batches, shared with simulations.

In a *sync*, a node fetches certificates and other membership records from a peer over TLS. A *full*
sync has no `node_ids` and asks for everything. A sync with `offered` records is a *push*, and one
without is a *pull*. To *narrow* a sync is to drop the nodes that have become known while it waited.

In a mass join, nodes answered immediately would need further syncs for every later arrival. Joins
are therefore held until arrivals stop, then admitted and answered together.
"""

import math
from collections.abc import Callable, Mapping, MutableMapping

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.gossip.messages import Address
from cluster.membership.peer import Peer, StartSync

MANY_COUNT = 4
"""With this many unknown nodes, try an already connected peer first."""
IDS_MAX = 32
"""Above this many unknown nodes, request a full sync."""
QUIET_SECONDS = 0.15
"""Time without a new arrival that closes a join batch."""
HOLD_SECONDS = 3.0
"""Maximum batching delay. At 0.5 s, CPU contention made 100 joins on two cores take a minute."""
PATIENCE_SECONDS = 10.0
"""How long after startup a pending full sync defers smaller ones, which can stall a mass join."""
_LEAST_SECONDS = 0.001
"""Waits below this are skipped; it exceeds the difference between two clocks."""

Narrow = Callable[[StartSync], StartSync | None]
"""Reduces a sync to what is still missing."""


def merge_syncs(first: StartSync, second: StartSync) -> StartSync:
    """Merge two syncs, keeping the first one's target."""
    is_all = not first.node_ids or not second.node_ids
    ids = () if is_all else tuple(dict.fromkeys((*first.node_ids, *second.node_ids)))
    return StartSync(
        address=first.address,
        node_ids=ids if len(ids) <= IDS_MAX else (),
        offered=tuple(dict.fromkeys((*first.offered, *second.offered))),
    )


def narrow_sync(request: StartSync, peer: Peer, own_id: NodeId) -> StartSync | None:
    """Reduce a sync to what is still missing, or None if nothing is.

    The local ID requests operator records and is never dropped.
    """
    if request.offered:
        return request
    roster = peer.roster
    if not request.node_ids:
        # Gossip contact is not enough: certificates are presented only over a stream.
        is_done = peer.gossip.reconnector.is_live_at(request.address) and roster.is_own_accepted
        return None if is_done else request
    missing = tuple(
        node_id
        for node_id in request.node_ids
        if node_id == own_id or roster.identity_of(node_id) is None
    )
    return replace(request, node_ids=missing) if missing else None


def is_full_sync(request: StartSync) -> bool:
    """Whether this is a pull-only full sync."""
    return not request.node_ids and not request.offered


def pop_next_sync(
    wanted: MutableMapping[Address, StartSync],
    running: Mapping[Address, StartSync],
    narrow: Narrow,
    *,
    prefers_full_sync: bool = False,
) -> StartSync | None:
    """Pop the next runnable sync: pushes first, then the largest pull.

    `prefers_full_sync` defers partial pulls while a full sync runs; see `PATIENCE_SECONDS`.
    """
    # Drop from each request what is no longer needed.
    for address, request in list(wanted.items()):
        remaining = narrow(request)
        if remaining is None:
            del wanted[address]
        else:
            wanted[address] = remaining

    # A request with `offered` is a push. One with `node_ids` is a partial pull, and one without
    # them is a full sync.
    prefers_full_sync = prefers_full_sync and any(
        is_full_sync(request) for request in running.values()
    )
    runnable = [
        request
        for request in wanted.values()
        if request.address not in running
        and not (prefers_full_sync and request.node_ids and not request.offered)
    ]

    if not runnable:
        return None
    chosen = max(
        runnable,
        key=lambda request: (bool(request.offered), not request.node_ids, len(request.node_ids)),
    )
    del wanted[chosen.address]
    if chosen.node_ids:
        # The chosen peer may also know the nodes that other pending syncs ask for.
        for other in wanted.values():
            if other.node_ids:
                chosen = merge_syncs(chosen, replace(other, offered=()))
    return chosen


def can_redirect(request: StartSync) -> bool:
    """Whether a sync may be redirected to an already connected peer."""
    return not request.offered and len(request.node_ids) >= MANY_COUNT


def is_covered_by(running: StartSync, request: StartSync) -> bool:
    """Whether a running sync covers a new one to the same peer. Gossip retries on failure."""
    return not running.node_ids and not request.node_ids and not request.offered


class JoinBatchTimer:
    """The debounce timer of a join batch."""

    def __init__(self) -> None:
        self._latest_seconds = -math.inf

    def arrive(self, now: float) -> float:
        """Record an arrival and return its deadline."""
        self._latest_seconds = now
        return now + HOLD_SECONDS

    def wait_seconds(self, until: float, now: float) -> float:
        """Return the remaining wait, assuming no further arrivals."""
        wait = min(self._latest_seconds + QUIET_SECONDS, until) - now
        return wait if wait > _LEAST_SECONDS else 0.0
