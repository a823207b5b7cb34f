"""The member list and its status transitions.

Each node keeps its own view of the other members. A member that is accused of having failed
*refutes* that by signing a higher version of its record. To *reap* a member is to drop it from the
list. The transitions are:

- alive -> suspect: a probe failed
- suspect -> failed: see `suspicion_timer`
- suspect or failed -> alive: the member refuted with a higher version
- any -> left: the member left gracefully
- left -> alive: the member restarted
- any -> removed: an operator removed the member; its statements are ignored

*Degraded* is derived for alive members and is not stored.
"""

import math
import random
from collections.abc import Iterable, Iterator
from dataclasses import field

from cluster.base.ids import NodeId, RackId
from cluster.base.members import MemberState
from cluster.base.structs import dataclass
from cluster.gossip.effects import HighWaterMark, MemberChanged
from cluster.gossip.member_identity import MemberIdentity
from cluster.gossip.messages import NEVER, Address, MemberRecord, Statement, Version
from cluster.gossip.sampling import IndexedNodeSet
from cluster.gossip.settings import GossipSettings
from cluster.gossip.shared_baseline import EMPTY_BASELINE, SharedBaseline
from cluster.gossip.suspicion_timer import Suspicion

_MISSES_DEGRADED = 2
"""Consecutive missed probes after which a member is reported as degraded."""
_WEIGHT = 0.125
_SPREAD_WEIGHT = 0.25
"""Source of both: RFC 6298, section 2."""


class RttEstimator:
    """A peer's round-trip time estimator (RFC 6298, section 2)."""

    __slots__ = ("_mean_seconds", "_spread_seconds")

    def __init__(self) -> None:
        self._mean_seconds: float | None = None
        self._spread_seconds = 0.0

    @property
    def mean_seconds(self) -> float | None:
        """The smoothed round-trip time; None before the first sample."""
        return self._mean_seconds

    def add(self, seconds: float) -> None:
        """Add a sample."""
        if self._mean_seconds is None:
            self._mean_seconds = seconds
            self._spread_seconds = seconds / 2
            return
        deviation = abs(seconds - self._mean_seconds)
        self._spread_seconds += _SPREAD_WEIGHT * (deviation - self._spread_seconds)
        self._mean_seconds += _WEIGHT * (seconds - self._mean_seconds)

    def timeout_seconds(self, settings: GossipSettings) -> float:
        """Return the direct probe timeout for this peer."""
        if self._mean_seconds is None:
            return settings.probe_timeout_max_seconds
        timeout = self._mean_seconds + 4 * self._spread_seconds
        return min(
            settings.probe_timeout_max_seconds, max(settings.probe_timeout_min_seconds, timeout)
        )


class FlapScore:
    """An exponentially decaying count of a member's suspicions and restarts."""

    __slots__ = ("_at_seconds", "_score")

    def __init__(self) -> None:
        self._score = 0.0
        self._at_seconds = 0.0

    def score(self, now: float, half_life_seconds: float) -> float:
        """Return the decayed count."""
        return self._score * math.exp2(-max(0.0, now - self._at_seconds) / half_life_seconds)

    def add(self, now: float, half_life_seconds: float) -> None:
        """Record a flap."""
        self._score = self.score(now, half_life_seconds) + 1.0
        self._at_seconds = now


@dataclass(slots=True, kw_only=True)
class Member:
    """One member as this node sees it."""

    identity: MemberIdentity
    record: MemberRecord
    version: Version
    status: MemberState
    changed_seconds: float
    last_contact_seconds: float | None = None
    """Time of the last ack or new state from the member."""
    suspicion: Suspicion | None = None
    claims: dict[NodeId, Statement] = field(default_factory=dict, repr=False)
    """Signed claims against the member, by accuser."""
    state_body: bytes | None = field(default=None, repr=False)
    state_seconds: float | None = None
    state_version: Version = NEVER
    is_quarantined: bool = False
    """Whether the member signed conflicting statements with its current version."""
    misses_count: int = 0
    """Consecutive direct probes without an ack."""
    pings_since_refusal: int | None = None
    """The reconnect attempts since the host last answered port unreachable, if it ever has."""
    round_trips: RttEstimator = field(default_factory=RttEstimator)
    flaps: FlapScore = field(default_factory=FlapScore)
    synced_seconds: float = -math.inf
    """When anti-entropy with the member last started."""
    warned_seconds: float = -math.inf
    """When the member was last sent a correction, such as the claims against it."""

    @property
    def node_id(self) -> NodeId:
        """The member's node ID."""
        return self.identity.node_id

    @property
    def address(self) -> Address | None:
        """The primary advertised address."""
        return self.record.addresses[0] if self.record.addresses else None

    @property
    def is_live(self) -> bool:
        """Whether the member is live: alive or suspect."""
        return self.status in (MemberState.ALIVE, MemberState.SUSPECT)

    @property
    def is_refusing(self) -> bool:
        """Whether the member's machine runs without its agent. One reply may be lost or pending."""
        return not self.is_live and self.pings_since_refusal in (0, 1, 2)

    def reported_status(self, now: float, settings: GossipSettings) -> MemberState:
        """Return the reported status, which may be degraded."""
        if self.status is not MemberState.ALIVE:
            return self.status
        flaps = self.flaps.score(now, settings.flap_half_life_seconds)
        is_hard_to_reach = self.misses_count >= _MISSES_DEGRADED
        if self.is_quarantined or is_hard_to_reach or flaps >= settings.flap_degraded_ratio:
            return MemberState.DEGRADED
        return MemberState.ALIVE


def missing_member(identity: MemberIdentity, since_seconds: float) -> Member:
    """Build a failed member for a node that has a certificate but has sent no record."""
    return Member(
        identity=identity,
        record=MemberRecord(name=identity.name, rack=identity.rack, addresses=()),
        version=NEVER,
        status=MemberState.FAILED,
        changed_seconds=since_seconds,
    )


class MemberList:
    """All members except the local node, indexed so that protocol rounds need no full scan.

    Change a member's status only through `change`, which keeps the indexes current. In simulations,
    the list also includes the members of a `SharedBaseline`; a real agent's baseline is empty.
    """

    def __init__(
        self, own_id: NodeId, own_rack: RackId, baseline: SharedBaseline = EMPTY_BASELINE
    ) -> None:
        self._own_id = own_id
        self._own_rack = own_rack
        self._baseline = baseline
        self._members: dict[NodeId, Member] = {}
        """Baseline members are added on first access."""
        self._new_count = 0
        """Members outside the shared baseline."""
        self._forgotten: dict[NodeId, None] = {}
        """Baseline members that were reaped."""
        self._began_seconds = 0.0
        self.revision = 0
        """Increases when a member is added or reaped, or changes its status."""
        self.leaves_total = 0
        """Graceful leaves observed."""
        self.live_ids = IndexedNodeSet(baseline.order, baseline.indexes)
        """IDs of live members."""
        self.live_ids.discard(own_id)
        self._rack_peers: dict[NodeId, Member] = {}
        self._suspects: dict[NodeId, Member] = {}
        self._failed: dict[NodeId, Member] = {}
        self._racks: dict[RackId, dict[NodeId, None]] = {}
        self._addresses: dict[Address, NodeId] = {}
        for node_id in baseline.racks.get(own_rack, ()):
            self.get(node_id)

    def start(self, now: float) -> None:
        """Set the start time from which status ages are measured."""
        self._began_seconds = now
        for member in self._members.values():
            member.changed_seconds = max(member.changed_seconds, now)

    def __len__(self) -> int:
        baseline_count = len(self._baseline.order) - (self._own_id in self._baseline.indexes)
        return baseline_count - len(self._forgotten) + self._new_count

    def __iter__(self) -> Iterator[Member]:
        yield from self._members.values()
        for node_id in self._baseline.order:
            if node_id not in self._members and self._is_listed(node_id):
                yield self._from_baseline(node_id)

    def forget(self, member: Member) -> None:
        """Reap a removed member."""
        node_id = member.node_id
        self.revision += 1
        self._members.pop(node_id, None)
        self._racks.get(member.identity.rack, {}).pop(node_id, None)
        if node_id in self._baseline.indexes:
            self._forgotten[node_id] = None
        else:
            self._new_count -= 1

    def get(self, node_id: NodeId) -> Member | None:
        """Look up a member by ID."""
        member = self._members.get(node_id)
        if member is None and node_id in self._baseline.indexes and self._is_listed(node_id):
            member = self._members[node_id] = self._from_baseline(node_id)
            self._update_indexes(member)
        return member

    def add(self, member: Member) -> None:
        """Add a new or previously reaped member."""
        self._members[member.node_id] = member
        if member.node_id in self._forgotten:
            del self._forgotten[member.node_id]
        else:
            self._new_count += 1
        self._racks.setdefault(member.identity.rack, {})[member.node_id] = None
        self._index_address(member)
        self._update_indexes(member)

    def renew(
        self, member: Member, identity: MemberIdentity, record: MemberRecord, version: Version
    ) -> None:
        """Apply a newer member record."""
        member.identity = identity
        member.record = record
        member.version = version
        self._index_address(member)

    def change(self, member: Member, after: MemberState, reason: str, now: float) -> MemberChanged:
        """Set a member's status and return the change event."""
        before = member.status
        member.status = after
        member.changed_seconds = now
        if after is MemberState.LEFT:
            self.leaves_total += 1
        self._update_indexes(member)
        return MemberChanged(node_id=member.node_id, before=before, after=after, reason=reason)

    @property
    def racks_count(self) -> int:
        """About how many racks have members."""
        return max(len(self._racks), len(self._baseline.racks))

    @property
    def live_count(self) -> int:
        """The number of live members."""
        return len(self.live_ids)

    @property
    def live(self) -> list[Member]:
        """All live members; takes linear time."""
        return self._members_of(self.live_ids)

    @property
    def rack_peers(self) -> list[Member]:
        """Live members of the local rack."""
        return list(self._rack_peers.values())

    @property
    def suspects(self) -> list[Member]:
        """Members under suspicion."""
        return list(self._suspects.values())

    @property
    def failed(self) -> list[Member]:
        """Failed members, which are retried indefinitely."""
        return list(self._failed.values())

    def draw(self, rng: random.Random, count: int, without: NodeId | None = None) -> list[Member]:
        """Sample up to `count` live members."""
        return self._members_of(self.live_ids.draw(rng, count, without))

    def is_rack_peer(self, member: Member) -> bool:
        """Whether the member is live and in the local rack."""
        return member.node_id in self._rack_peers

    def is_live_at(self, address: Address) -> bool:
        """Whether a live member advertises this address."""
        node_id = self._addresses.get(address) or self._baseline.addresses.get(address)
        if node_id is None or node_id not in self.live_ids:
            return False
        member = self._members.get(node_id)
        return member is None or member.address == address

    def rack_members(self) -> list[Member]:
        """Return the members of the local rack, in any status."""
        rack = self._own_rack
        ids = dict.fromkeys((*self._baseline.racks.get(rack, ()), *self._racks.get(rack, ())))
        return self._members_of(ids)

    def rack_of(self, member: Member) -> list[NodeId]:
        """Return the node IDs in a member's rack, in any status."""
        rack = member.identity.rack
        return [*self._baseline.racks.get(rack, ()), *self._racks.get(rack, ())]

    def high_water_marks(
        self, stored_marks: dict[NodeId, HighWaterMark]
    ) -> tuple[HighWaterMark, ...]:
        """Merge current member versions with the persisted high-water marks."""
        newest = dict(self._baseline.marks)
        newest.pop(self._own_id, None)
        newest.update(stored_marks)
        for member in self._members.values():
            stored = stored_marks.get(member.node_id) or HighWaterMark(node_id=member.node_id)
            newest[member.node_id] = HighWaterMark(
                node_id=member.node_id,
                member=max(member.version, stored.member),
                state=max(member.state_version, stored.state),
                has_left=member.status is MemberState.LEFT,
            )
        return tuple(newest[node_id] for node_id in sorted(newest))

    def _is_listed(self, node_id: NodeId) -> bool:
        return node_id != self._own_id and node_id not in self._forgotten

    def _members_of(self, node_ids: Iterable[NodeId]) -> list[Member]:
        members = (self.get(node_id) for node_id in node_ids)
        return [member for member in members if member is not None]

    def _from_baseline(self, node_id: NodeId) -> Member:
        baseline = self._baseline
        return Member(
            identity=baseline.identities[node_id],
            record=baseline.bodies[node_id],
            version=baseline.entries[node_id].version,
            status=MemberState.ALIVE,
            changed_seconds=self._began_seconds,
        )

    def _index_address(self, member: Member) -> None:
        if member.address is not None:
            self._addresses[member.address] = member.node_id

    def _update_indexes(self, member: Member) -> None:
        """Update the status indexes for a member."""
        self.revision += 1
        node_id = member.node_id
        status = member.status
        if member.is_live:
            self.live_ids.add(node_id)
        else:
            self.live_ids.discard(node_id)
        is_rack_peer = member.identity.rack == self._own_rack
        _set_listed(self._rack_peers, member, is_listed=member.is_live and is_rack_peer)
        _set_listed(self._suspects, member, is_listed=status is MemberState.SUSPECT)
        _set_listed(self._failed, member, is_listed=status is MemberState.FAILED)


def _set_listed(members: dict[NodeId, Member], member: Member, *, is_listed: bool) -> None:
    if is_listed:
        members[member.node_id] = member
    else:
        members.pop(member.node_id, None)
