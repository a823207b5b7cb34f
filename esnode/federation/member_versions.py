"""Remembers the agent version of every member, also while it is down and across restarts.

These versions show which members run an unsupported release (see `esnode.model.releases`). A
member of this rack gossips its own version. Other racks gossip only a *summary*, which counts their
nodes by version.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.base.structs import dataclass
from cluster.identity.chains import NodeIdentity
from cluster.node.member_state import state_of
from cluster.status.wire import decode_rack_state
from esnode.base.beat import next_snapshot
from esnode.base.state_file import StateFile
from esnode.model.releases import OLDEST_SUPPORTED, Release, parse_release

if TYPE_CHECKING:
    from cluster.gossip.view import GossipView, MemberView
    from cluster.node.host import ClusterHost

_POLL_SECONDS = 5.0
_REUSED_FROM_MEMBERS = 256
"""From this many members on, `recent` reuses its last result."""
_MEMBERS_PER_SECOND = 30
"""A poll reads every member, so a large cluster polls less often. A command always reads afresh."""
_GONE = (MemberState.LEFT, MemberState.REMOVED)


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberVersion:
    """A member and its last known release."""

    identity: NodeIdentity
    release: Release | None
    """None if this node has never seen it."""


class MemberVersions:
    """The last known release of each member.

    Other racks gossip only which versions their live nodes run, so each of those nodes counts at
    the oldest one.
    """

    def __init__(self, state_folder: Path) -> None:
        self._file = StateFile(state_folder / "member-versions.json", dict[str, Release])
        self._releases: dict[str, Release] = {}
        self._recent: list[MemberVersion] = []
        """The result that `recent` reuses."""
        self._recent_seconds = 0.0
        """When that result was computed, by the host's clock."""
        self._recent_member_count = 0

    async def run(self, host: Callable[[], ClusterHost | None]) -> None:
        """Follow the members and persist their versions, until cancelled."""
        self._releases = await self._file.load() | self._releases
        while True:
            await next_snapshot(_POLL_SECONDS)
            if running := host():
                self.update(running)
                await self._file.save(self._releases)
                await trio.sleep(len(running.peer.roster.member_ids) // _MEMBERS_PER_SECOND)

    def release_of(self, node_id: NodeId) -> Release | None:
        """Return a member's release as of the last poll."""
        return self._releases.get(node_id.hex())

    def recent(self, host: ClusterHost) -> list[MemberVersion]:
        """Like `update`, but a burst of records in a large cluster shares one pass."""
        count = len(host.peer.roster.member_ids)
        if count < _REUSED_FROM_MEMBERS:
            return self.update(host)
        now = host.now
        if count != self._recent_member_count or now - self._recent_seconds > _POLL_SECONDS:
            self._recent = self.update(host)
            self._recent_seconds = now
            self._recent_member_count = count
        return self._recent

    def update(self, host: ClusterHost) -> list[MemberVersion]:
        """Return every other member, including those not seen since the agent started."""
        view = host.view().gossip
        identities = host.peer.roster.identities()
        seen = {member.node_id: member for member in view.members}
        # A node's own report overrides its rack's summary. Without either, the last release stays.
        reported = _from_summaries(view, self._releases)
        for member in view.members:
            if (state := state_of(member)) and (release := parse_release(state.agent_version)):
                reported[member.node_id.hex()] = release
        admitted = {node_id.hex() for node_id in identities}
        self._releases = {
            key: release for key, release in (self._releases | reported).items() if key in admitted
        }
        return [
            MemberVersion(identity=identity, release=self._releases.get(node_id.hex()))
            for node_id, identity in identities.items()
            if node_id != view.node_id and not (node_id in seen and seen[node_id].status in _GONE)
        ]


def _from_summaries(view: GossipView, previous: Mapping[str, Release]) -> dict[str, Release]:
    """Return the releases that the racks' summaries imply for their live nodes, by node id.

    A rack's summary only counts versions, so a node gets the oldest one in its rack, or none.
    """
    live: dict[str, list[MemberView]] = {}
    for member in view.members:
        if member.is_live:
            live.setdefault(member.rack, []).append(member)
    releases: dict[str, Release] = {}
    for rack, summary in view.racks.items():
        with suppress(Malformed):
            versions = decode_rack_state(summary.payload).versions
            oldest = min(
                filter(None, (parse_release(version) for version, _ in versions)), default=None
            )
            members = live.get(rack, [])
            is_complete = sum(count for _, count in versions) >= len(members)
            for key in (member.node_id.hex() for member in members):
                # A summary that omits a node cannot show that this node was upgraded.
                if oldest and (is_complete or oldest < previous.get(key, OLDEST_SUPPORTED)):
                    releases[key] = oldest
    return releases
