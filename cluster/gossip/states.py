"""Node state exchange within a rack. States are sent every second and never retransmitted."""

import math
import random

from cluster.gossip.local_node import LocalMember
from cluster.gossip.members import Member, MemberList
from cluster.gossip.messages import DigestEntry, StateDigest, StatementKind
from cluster.gossip.outbox import Outbox
from cluster.gossip.records import StatementTable
from cluster.gossip.settings import GossipSettings

_ENTRIES_MAX = 16


class StateExchange:
    """Pushes local state to rack peers and pulls overdue states."""

    def __init__(
        self,
        *,
        own: LocalMember,
        settings: GossipSettings,
        outbox: Outbox,
        members: MemberList,
        records: StatementTable,
        rng: random.Random,
    ) -> None:
        self._own = own
        self._settings = settings
        self._outbox = outbox
        self._members = members
        self._records = records
        self._rng = rng
        self.due_seconds = math.inf

    def start(self, now: float) -> None:
        """Schedule the first check for overdue states."""
        self.due_seconds = now + self._settings.state_pull_seconds

    def publish(self, state: bytes) -> None:
        """Send the local state to every live rack peer."""
        statement = self._own.sign_next(StatementKind.STATE, (state,))
        self._records.put(statement)
        for peer in self._members.rack_peers:
            if peer.address is not None:
                self._outbox.send(peer.address, [statement])

    def advance(self, now: float) -> None:
        """Request overdue states from a rack peer whose own state is fresh."""
        self.due_seconds = now + self._settings.probe_interval_seconds
        limit = now - self._settings.state_pull_seconds
        overdue = [member for member in self._members.rack_peers if _is_overdue(member, limit)]
        fresh = [member for member in self._members.rack_peers if not _is_overdue(member, limit)]
        if not overdue or not fresh:
            return
        chosen = self._rng.sample(overdue, min(_ENTRIES_MAX, len(overdue)))
        entries = tuple(
            DigestEntry(node_id=member.node_id, version=member.state_version, content_hash=0)
            for member in chosen
        )
        peer = self._rng.choice(fresh)
        if peer.address is not None:
            self._outbox.send(peer.address, [StateDigest(entries=entries)])


def _is_overdue(member: Member, limit: float) -> bool:
    return max(member.state_seconds or 0.0, member.changed_seconds) < limit
