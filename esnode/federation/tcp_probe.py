"""Finds the failed members that answer on TCP: they run, but UDP does not reach them."""

from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING

import trio

from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.base.structs import replace
from cluster.transport.connection import StreamFailed
from esnode.federation.status.document import ClusterSnapshot

if TYPE_CHECKING:
    from cluster.node.host import ClusterHost

_TIMEOUT_SECONDS = 0.5
_REPEAT_SECONDS = 10.0
_PROBES_MAX = 32
"""The most members that one status read probes."""
_FAILED_SECONDS = 3.0
"""A member that has only just failed may be restarting."""


class TcpProbe:
    """Probes only when the cluster's status is read."""

    def __init__(self) -> None:
        self._silent_seconds: dict[NodeId, float] = {}
        """When each failed member last left a probe unanswered."""

    async def annotate(self, host: ClusterHost, snapshot: ClusterSnapshot) -> ClusterSnapshot:
        """Probe the failed members, except those that did not answer a moment ago."""
        failed = {
            member.node_id: member.address
            for member in snapshot.view.gossip.members
            if member.status is MemberState.FAILED and member.status_age_seconds >= _FAILED_SECONDS
        }
        self._silent_seconds = {
            node_id: self._silent_seconds.get(node_id, -inf) for node_id in failed
        }
        due = sorted(
            (silent_seconds, node_id)
            for node_id, silent_seconds in self._silent_seconds.items()
            if host.now - silent_seconds >= _REPEAT_SECONDS
        )
        answering = set()

        async def probe(node_id: NodeId) -> None:
            with trio.move_on_after(_TIMEOUT_SECONDS), suppress(StreamFailed):
                if (address := failed[node_id]) and await host.node_at(address) == node_id:
                    answering.add(node_id)
                    return
            self._silent_seconds[node_id] = host.now

        if due:
            async with trio.open_nursery() as nursery:
                for _, node_id in due[:_PROBES_MAX]:
                    nursery.start_soon(probe, node_id)
        return replace(snapshot, faults=replace(snapshot.faults, tcp_only=frozenset(answering)))
