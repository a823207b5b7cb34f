"""Limits a rack's automatic drains without a leader, and finds nodes with spare power.

A node announces its claim before it counts the claims of its rack. Of two concurrent claimants at
least one therefore sees the other. Both may give up; they retry at random times.

Only a fraction of a rack's nodes may be drained automatically at once. A node that is about to
drain itself makes a *claim*: it sets `is_claiming`, which makes it count as drained in its replies
to peers.
"""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from msgspec import Struct

from esnode.control.schedulers.decisions import drain_limit
from esnode.control.schedulers.model import SchedulerError
from esnode.federation.calls import Call
from esnode.federation.codecs import NOTHING, as_json
from esnode.federation.peers import PeerAccess, PeerRequestFailed

SAMPLE_SIZE = 32


class NodeReport(Struct, frozen=True, kw_only=True):
    """A node's state in its scheduler."""

    name: str
    """In the scheduler."""
    counts_as_drained: bool
    has_spare_power: bool


SCHEDULER_NODE = Call("scheduler-node/1", NOTHING, as_json(NodeReport))


class RackCoordinator:
    """Asks other agents before this one takes capacity away."""

    def __init__(self, peers: PeerAccess, ratio: float) -> None:
        self._peers = peers
        self._ratio = ratio
        self.is_claiming = False

    @asynccontextmanager
    async def claim(self) -> AsyncIterator[None]:
        """Hold one of the rack's drains during the block, or raise `SchedulerError`."""
        self.is_claiming = True
        try:
            await self._check_limit()
            yield
        finally:
            self.is_claiming = False

    async def _check_limit(self) -> None:
        """Raise `SchedulerError` unless the rack's drain limit allows this node to drain too."""
        peers = self._peers
        local_node = self._peers.own()
        if peers.has_others() and (reason := peers.why_not_now()):
            raise SchedulerError(f"cannot check the rack's drain limit: {reason}")
        rack = [peer for peer in peers.others() if local_node and peer.rack == local_node.rack]
        results = await SCHEDULER_NODE.ask_each(peers, rack, None)
        drained = []
        for peer in rack:
            if isinstance(result := results[peer.node_id], PeerRequestFailed):
                # A peer that does not reply may be drained, so it counts against the limit.
                if not result.is_refused:
                    drained.append(f"{peer.name} (no reply)")
            elif result.counts_as_drained:
                drained.append(peer.name)

        # `rack` lists only the peers, so add 1 for this node.
        limit = drain_limit(len(rack) + 1, self._ratio)
        if len(drained) >= limit:
            raise SchedulerError(
                f"the rack's drain limit is {limit} of {len(rack) + 1} nodes "
                f"(scheduler_drain_ratio); already counted: {', '.join(sorted(drained)) or 'none'}"
            )

    async def nodes_with_spare_power(self) -> set[str]:
        """Return scheduler node names from a sample of other racks, or raise `SchedulerError`."""
        local_node = self._peers.own()
        peers = [
            peer
            for peer in self._peers.others()
            if peer.is_live and local_node and peer.rack != local_node.rack
        ]
        random.Random().shuffle(peers)
        # Prefer racks that have free GPUs.
        peers.sort(key=lambda peer: peer.free_gpus_of_rack == 0)
        replies, _ = await SCHEDULER_NODE.ask_all(self._peers, peers[:SAMPLE_SIZE], None)
        if names := {report.name for _, report in replies if report.has_spare_power}:
            return names
        raise SchedulerError("no other rack has spare power")
