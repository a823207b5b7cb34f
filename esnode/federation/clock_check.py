"""Compares this node's wall clock with those of a few members.

Temporary limits, invites, certificates and forwarded commands all need clocks that agree. Each node
judges only its own clock: it is wrong if most of the members that it asks have another time.
"""

from collections.abc import Callable, Iterator, Sequence
from statistics import median
from typing import Annotated, NamedTuple

import msgspec
import trio

from cluster.base.ids import NodeId
from cluster.identity.chains import NodeIdentity
from cluster.status.conditions import Condition, ConditionKind
from esnode.base.beat import next_snapshot
from esnode.base.clock import unix_seconds
from esnode.federation.calls import Call
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.codecs import NOTHING, as_json
from esnode.federation.fanout import ask_peers
from esnode.federation.peers import PeerNode, PeerRequestFailed

OFFSET_SECONDS_MAX = 5.0
"""Caps settle this long before a scheduled limit starts."""
_PEERS_MAX = 5
_POLL_SECONDS = 5.0
_AGREEING_SECONDS = 300.0
_DISAGREEING_SECONDS = 30.0
"""The pauses between comparisons. A step of the local clock ends a pause."""
_UnixSeconds = Annotated[float, msgspec.Meta(ge=0, le=2**37)]
CLOCK: Call[None, float] = Call("clock/1", NOTHING, as_json(_UnixSeconds))


class Offset(NamedTuple):
    """How far the local clock is ahead of a peer's."""

    name: str
    seconds: float
    error_seconds: float
    """Half of the round trip."""

    @property
    def is_excessive(self) -> bool:
        """Whether the offset matters, however the round trip was divided."""
        return abs(self.seconds) - self.error_seconds > OFFSET_SECONDS_MAX


def _majority_offsets(offsets: Sequence[Offset], asked_count: int) -> list[Offset]:
    """Return the excessive offsets in one direction, if most of the asked peers have one."""
    excessive = [offset for offset in offsets if offset.is_excessive]
    for sign in (1, -1):
        differing = [offset for offset in excessive if offset.seconds * sign > 0]
        if 2 * len(differing) > asked_count:
            return differing
    return []


class ClockCheck:
    """Reports a local clock that disagrees with the cluster."""

    def __init__(
        self,
        peers: ClusterPeers,
        report: Callable[[str], None],
        report_lead: Callable[[float], None] = lambda seconds: None,
    ) -> None:
        """`report` receives the offset as text after each comparison; empty if there is none.

        `report_lead` receives it in seconds, but only if peers have answered.
        """
        self._peers = peers
        self._report = report
        self._report_lead = report_lead
        self._offset = ""

    async def run(self) -> None:
        """Compare until cancelled."""
        due_seconds = 0.0
        compared_base = 0.0
        while True:
            await next_snapshot(_POLL_SECONDS)
            base = unix_seconds() - trio.current_time()  # changes with a step or a suspend
            has_stepped = abs(base - compared_base) > OFFSET_SECONDS_MAX / 2
            if trio.current_time() < due_seconds and not has_stepped:
                continue
            is_agreed = await self._compare()
            self._report(self._offset)
            compared_base = base
            pause_seconds = _AGREEING_SECONDS if is_agreed else _DISAGREEING_SECONDS
            due_seconds = trio.current_time() + pause_seconds

    def conditions(self) -> Iterator[Condition]:
        """Yield the warning about a wrong clock."""
        if self._offset:
            yield Condition.of(ConditionKind.CLOCK_OFFSET, f"The node's clock is {self._offset}")

    def answer(self, peer: NodeIdentity, request: None) -> float:
        """Tell a peer the time."""
        return unix_seconds()

    async def _compare(self) -> bool:
        """Update the offset, and return whether a peer has confirmed the local time."""
        references = self._references()
        # One peer that agrees is the usual case, and needs only one request.
        offsets, _ = await self._measure(references[:1])
        if offsets and not offsets[0].is_excessive and not self._offset:
            self._record([])
            return True
        offsets, asked_count = await self._measure(references)
        if not asked_count:
            self._offset = ""
        elif 2 * len(offsets) > asked_count:  # silence changes no verdict
            self._record(_majority_offsets(offsets, asked_count))
        return bool(offsets) and not self._offset

    def _record(self, differing: Sequence[Offset]) -> None:
        seconds = median(offset.seconds for offset in differing) if differing else 0.0
        self._report_lead(seconds)
        direction = "ahead of" if seconds > 0 else "behind"
        names = ", ".join(sorted(offset.name for offset in differing))
        self._offset = f"{abs(seconds):,.0f} s {direction} {names}" if differing else ""

    def _references(self) -> list[PeerNode]:
        """Return the live members that follow this node by ID: a random but stable choice."""
        if (own := self._peers.own()) is None:
            return []
        live = [peer for peer in self._peers.members() if peer.is_live]
        live.sort(key=lambda peer: (peer.node_id < own.node_id, peer.node_id))
        return live[:_PEERS_MAX]

    async def _measure(self, peers: Sequence[PeerNode]) -> tuple[list[Offset], int]:
        """Return the offsets, and how many of the peers are new enough to answer."""
        began = trio.current_time()

        async def measure(node: NodeId) -> tuple[float, float]:
            theirs = await CLOCK.ask(self._peers, node, None)
            error_seconds = (trio.current_time() - began) / 2
            return unix_seconds() - error_seconds - theirs, error_seconds

        replies = await ask_peers(peers, measure)
        offsets = []
        asked_count = 0
        for peer in peers:
            reply = replies[peer.node_id]
            if not isinstance(reply, PeerRequestFailed):
                offsets.append(Offset(peer.name, *reply))
            asked_count += not (isinstance(reply, PeerRequestFailed) and reply.is_refused)
        return offsets, asked_count
