"""Probe target selection: overdue rack peers, suspects, their rack peers, then round-robin.

In each interval, a node *probes* (pings) one member to see whether it is alive. A *suspect* is a
member that has missed a probe, and its *accusers* are the nodes that say so. More accusers make the
cluster declare a failure sooner. Nodes of one rack send each other their state every second, so a
peer whose state is *overdue* may have failed.
"""

import random

from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.gossip.members import Member, MemberList
from cluster.gossip.sampling import ShuffledRoundRobin
from cluster.gossip.settings import GossipSettings

_PROBERS = 4
"""Expected extra probes per interval, cluster-wide, for a suspect or one of its rack peers."""
_CONFIRMED_COUNT = 4
"""Accusers after which a suspect gets no extra probes."""
_SUSPECTS_RATIO_MAX = 0.34
_RACK_PEERS_RATIO_MAX = 0.25
"""These ratios leave room for round-robin probes to detect other failures."""


class ProbeTargetSelector:
    """Selects the target of each probe, preferring members that are likely to have failed."""

    def __init__(
        self, *, settings: GossipSettings, members: MemberList, own_id: NodeId, rng: random.Random
    ) -> None:
        self._settings = settings
        self._members = members
        self._own_id = own_id
        self._rng = rng
        self._turns = ShuffledRoundRobin(members.live_ids, rng)

    def next(self, now: float) -> Member | None:
        """Return the next target, or None if there is no live member."""
        overdue = self._overdue(now)
        if overdue:
            return self._rng.choice(overdue)
        suspects = self._members.suspects
        if suspects:
            chosen = self._unconfirmed_suspect(suspects) or self._rack_peer_of_suspect(suspects)
            if chosen is not None:
                return chosen
        node_id = self._turns.next()
        return None if node_id is None else self._members.get(node_id)

    def _overdue(self, now: float) -> list[Member]:
        """Return rack peers whose periodic state is overdue."""
        limit = now - self._settings.state_overdue_seconds
        return [
            member
            for member in self._members.rack_peers
            if member.status is MemberState.ALIVE
            and member.state_seconds is not None
            and max(member.state_seconds, member.last_contact_seconds or 0.0) < limit
        ]

    def _unconfirmed_suspect(self, suspects: list[Member]) -> Member | None:
        """Possibly pick a suspect that needs the local node's confirmation."""
        unconfirmed = [
            member
            for member in suspects
            if member.suspicion is not None
            and self._own_id not in member.suspicion.accusers
            and len(member.suspicion.accusers) < _CONFIRMED_COUNT
        ]
        return self._maybe_pick(unconfirmed, _SUSPECTS_RATIO_MAX)

    def _rack_peer_of_suspect(self, suspects: list[Member]) -> Member | None:
        """Possibly pick a suspect's rack peer, since power failures affect whole racks."""
        rack = self._members.rack_of(self._rng.choice(suspects))
        peers = [member for member in map(self._members.get, rack) if member is not None]
        return self._maybe_pick(
            [member for member in peers if member.status is MemberState.ALIVE],
            _RACK_PEERS_RATIO_MAX,
        )

    def _maybe_pick(self, candidates: list[Member], ratio_max: float) -> Member | None:
        """Pick a candidate with a probability that yields `_PROBERS` probes cluster-wide."""
        probability = _PROBERS * len(candidates) / max(1, self._members.live_count)
        if candidates and self._rng.random() < min(ratio_max, probability):
            return self._rng.choice(candidates)
        return None
