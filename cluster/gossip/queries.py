"""Read-only gossip queries. Prefer partial views: a full view can take milliseconds."""

from collections.abc import Container
from dataclasses import fields

from cluster.base.ids import NodeId, RackId
from cluster.base.members import MemberState
from cluster.gossip.failure_detector import FailureDetector
from cluster.gossip.graceful_leave import GracefulLeave
from cluster.gossip.handlers import GossipHandlers
from cluster.gossip.local_node import LocalMember
from cluster.gossip.members import Member, MemberList
from cluster.gossip.refutation import Refuter
from cluster.gossip.settings import GossipSettings
from cluster.gossip.state_merge import StateMerger
from cluster.gossip.view import (
    GossipView,
    LocalGossipStatus,
    MemberView,
    RackView,
    is_isolated,
    is_speaker,
    view_member,
    view_members,
    view_racks,
)


class GossipQueries:
    """Builds snapshots of gossip state."""

    def __init__(
        self,
        *,
        own: LocalMember,
        settings: GossipSettings,
        merger: StateMerger,
        detector: FailureDetector,
        graceful_leave: GracefulLeave,
        refuter: Refuter,
        handlers: GossipHandlers,
    ) -> None:
        self._own = own
        self._settings = settings
        self._merger = merger
        self._members = merger.members
        self._detector = detector
        self._graceful_leave = graceful_leave
        self._refuter = refuter
        self._handlers = handlers

    def view(self, now: float) -> GossipView:
        """Return a full snapshot; scans all members."""
        status = self.local_status(now)
        return GossipView(
            members=view_members((*self._members, *self._merger.absent(now)), self._settings, now),
            racks=self.racks(now),
            **{
                definition.name: getattr(status, definition.name)
                for definition in fields(LocalGossipStatus)
            },
        )

    def local_status(self, now: float) -> LocalGossipStatus:
        """Return the local node's status."""
        answered = self._detector.answered_seconds
        return LocalGossipStatus(
            node_id=self._own.node_id,
            version=self._own.member.version,
            digest=self._merger.records.digest,
            health_score=self._detector.health.score,
            is_speaker=is_speaker(self._own, self._members),
            is_isolated=is_isolated(answered, now, has_others=self._merger.has_others()),
            is_leaving=self._graceful_leave.has_started,
            is_contested=self._refuter.is_contested(now),
            checks_total=self._merger.authenticator.checks_total,
            views_equal_total=self._handlers.views_equal_total,
            views_different_total=self._handlers.views_different_total,
        )

    def rack_peers(self, now: float) -> tuple[MemberView, ...]:
        """Return the local rack's members in any status, sorted by ID."""
        in_order = sorted(self._members.rack_members(), key=lambda member: member.node_id)
        return tuple(view_member(member, self._settings, now) for member in in_order)

    def members_in(self, racks: Container[RackId], now: float) -> tuple[MemberView, ...]:
        """Return the members of `view` that are in these racks."""
        members = (*self._members, *self._merger.absent(now))
        inside = (member for member in members if member.identity.rack in racks)
        return view_members(inside, self._settings, now)

    @property
    def members(self) -> MemberList:
        """The live list, for reading. Unlike `view`, it copies nothing."""
        return self._members

    def statuses(self, now: float) -> list[tuple[Member, MemberState]]:
        """Return the members of `view` with their status, at a fraction of its cost."""
        members = (*self._members, *self._merger.absent(now))
        return [(member, member.reported_status(now, self._settings)) for member in members]

    def is_discovering(self, now: float) -> bool:
        """Whether `statuses` omits a member from before the restart that may yet answer."""
        return len(list(self._merger.absent(float("inf")))) > len(list(self._merger.absent(now)))

    def advertised_chain_hash(self, node_id: NodeId) -> bytes:
        """Return the certificate chain hash that a member advertises; empty if unknown."""
        member = self._members.get(node_id)
        return b"" if member is None else member.record.chain_hash

    def racks(self, now: float) -> dict[RackId, RackView]:
        """Return the latest summary of each other rack."""
        return view_racks(
            self._own,
            self._members,
            self._merger.records,
            last_contact_seconds=self._merger.summary_seconds,
            now=now,
        )

    def steady_seconds(self, now: float) -> float | None:
        """Return the time since the last status change, or None without other members."""
        return min((now - member.changed_seconds for member in self._members), default=None)
