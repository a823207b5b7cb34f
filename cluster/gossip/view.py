"""Immutable snapshots of gossip state.

The gossip protocol tracks which nodes are alive. These views are what the rest of the agent sees of
it.
"""

from collections.abc import Iterable, Mapping
from dataclasses import field

from cluster.base.fields import DecodeError
from cluster.base.ids import NodeId, NodeName, RackId
from cluster.base.members import MemberState
from cluster.base.structs import base_dataclass, dataclass
from cluster.gossip.local_node import LocalMember
from cluster.gossip.members import Member, MemberList
from cluster.gossip.messages import Address, RackSummary, Version
from cluster.gossip.records import StatementTable
from cluster.gossip.settings import GossipSettings
from cluster.gossip.statements import read_summary

_ISOLATED_SECONDS = 6.5
"""Longer than the reconnect interval, since a port unreachable reply also proves connectivity."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberView:
    """A snapshot of one member."""

    node_id: NodeId
    name: NodeName
    rack: RackId
    address: Address | None
    version: Version
    status: MemberState
    status_age_seconds: float
    contact_age_seconds: float | None
    """Time since the last ack or new state; None if there was none."""
    accusers: tuple[NodeId, ...]
    flaps_ratio: float
    """Exponentially decaying count of suspicions and restarts."""
    is_quarantined: bool
    round_trip_seconds: float | None
    state: bytes | None = field(repr=False)
    state_age_seconds: float | None
    state_version: Version
    is_refusing: bool = False
    """The member is not live, but its machine answers with port unreachable."""

    @property
    def is_live(self) -> bool:
        """Whether the member is live: alive, degraded or suspect."""
        return self.status in (MemberState.ALIVE, MemberState.DEGRADED, MemberState.SUSPECT)


@dataclass(frozen=True, slots=True, kw_only=True)
class RackView:
    """The latest summary of a rack."""

    speaker: NodeId
    version: Version
    payload: bytes = field(repr=False)
    age_seconds: float


@base_dataclass(frozen=True, slots=True, kw_only=True)
class LocalGossipStatus:
    """The local node's gossip status and counters."""

    node_id: NodeId
    version: Version
    digest: int
    """Equal on two nodes that hold the same member records."""
    health_score: int
    is_speaker: bool
    """Whether this node is to summarise its rack: it has the lowest live id there."""
    is_isolated: bool
    """Other members exist, but none has responded recently."""
    is_leaving: bool
    is_contested: bool
    """Another process uses this node's key, for example from a cloned or stolen disk."""
    checks_total: int
    """Signature verifications performed."""
    views_equal_total: int
    views_different_total: int
    """Pings and acks whose digest differed from the local digest."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GossipView(LocalGossipStatus):
    """A full snapshot of gossip state."""

    members: tuple[MemberView, ...]
    """Sorted by ID; excludes the local node."""
    racks: dict[RackId, RackView]
    """Excludes the local rack."""

    def get(self, node_id: NodeId) -> MemberView | None:
        """Look up a member by ID."""
        return next((member for member in self.members if member.node_id == node_id), None)


def view_members(
    members: Iterable[Member], settings: GossipSettings, now: float
) -> tuple[MemberView, ...]:
    """Return member snapshots, sorted by ID."""
    in_order = sorted(members, key=lambda member: member.node_id)
    return tuple(view_member(member, settings, now) for member in in_order)


def is_isolated(answered_seconds: float | None, now: float, *, has_others: bool) -> bool:
    """Whether other members exist but none has responded recently."""
    is_unanswered = answered_seconds is None or now - answered_seconds > _ISOLATED_SECONDS
    return has_others and is_unanswered


def view_member(member: Member, settings: GossipSettings, now: float) -> MemberView:
    """Return a snapshot of a member."""
    suspicion = member.suspicion
    return MemberView(
        node_id=member.node_id,
        name=member.identity.name,
        rack=member.identity.rack,
        address=member.address,
        version=member.version,
        status=member.reported_status(now, settings),
        status_age_seconds=now - member.changed_seconds,
        contact_age_seconds=_age(member.last_contact_seconds, now),
        accusers=() if suspicion is None else tuple(suspicion.accusers),
        flaps_ratio=member.flaps.score(now, settings.flap_half_life_seconds),
        is_quarantined=member.is_quarantined,
        round_trip_seconds=member.round_trips.mean_seconds,
        state=member.state_body,
        state_age_seconds=_age(member.state_seconds, now),
        state_version=member.state_version,
        is_refusing=member.is_refusing,
    )


def _age(time: float | None, now: float) -> float | None:
    return None if time is None else now - time


def is_speaker(own: LocalMember, members: MemberList) -> bool:
    """Whether the local node has the lowest live ID in its rack, and so publishes the summary."""
    return all(own.node_id < peer.node_id for peer in members.rack_peers)


def view_racks(
    own: LocalMember,
    members: MemberList,
    records: StatementTable,
    *,
    last_contact_seconds: Mapping[NodeId, float],
    now: float,
) -> dict[RackId, RackView]:
    """Return each other rack's summary, preferring the live origin with the lowest ID."""
    views: dict[RackId, RackView] = {}
    for node_id, entry in records.summaries():
        member = members.get(node_id)
        summary = _read_valid_summary(entry.statements[0].body)
        if member is None or summary is None or not member.is_live:
            continue
        previous = views.get(summary.rack)
        is_own_rack = summary.rack == own.identity.rack
        if not is_own_rack and (previous is None or node_id < previous.speaker):
            views[summary.rack] = RackView(
                speaker=node_id,
                version=entry.version,
                payload=summary.payload,
                age_seconds=now - last_contact_seconds.get(node_id, now),
            )
    return dict(sorted(views.items()))


def _read_valid_summary(body: bytes) -> RackSummary | None:
    try:
        return read_summary(body)
    except DecodeError:
        return None
