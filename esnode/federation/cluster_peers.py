"""Implements the peer client on top of gossip, certificates and streams."""

import socket
from bisect import bisect_left
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import trio

from cluster.base.errors import Malformed
from cluster.base.files import node_folder
from cluster.base.ids import WORK, ClusterId, NodeId, RackId
from cluster.base.members import MemberState
from cluster.base.structs import replace
from cluster.identity.chains import NodeIdentity
from cluster.identity.keyring import Ed25519Verifier
from cluster.identity.operator_records import NameForgotten, NodeRemoved, NodeRevoked
from cluster.migration.commands import WorkloadCommands, read_workload_commands
from cluster.migration.ownership import (
    OwnershipToken,
    SignedOwnershipToken,
    sign_ownership_token,
)
from cluster.node.lifecycle import has_left, is_node
from cluster.node.member_state import state_of
from cluster.status.model import NodeState, RackState
from cluster.status.wire import decode_rack_state
from cluster.transport.connection import StreamFailed, StreamRefused
from cluster.transport.tls import node_id_of
from esnode.base.clock import unix_seconds
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.federation.service import UNAVAILABLE, ClusterService, NotInCluster
from esnode.model.releases import OLDEST_SUPPORTED_VERSION, is_unsupported

if TYPE_CHECKING:
    from cluster.gossip.members import Member
    from cluster.identity.operator_records import SignedRecord
    from cluster.node.host import ClusterHost

RPC_TIMEOUT_SECONDS = 10.0
_ALWAYS_STEADY_SECONDS = 1e9
"""What `steady_seconds` reports if there are no other members."""
_CACHED_MEMBERS_MIN = 128
"""A cluster with fewer members does not use the cache."""
_CACHE_SECONDS_PER_MEMBER = 0.005
"""Bounds the age of other racks' free GPUs. A change of membership shows at once."""


class _PeerCache(NamedTuple):
    """The peers as last computed. Valid until the time given, and while the key is unchanged."""

    key: object = None
    until_seconds: float = 0.0
    peers: Sequence[PeerNode] = ()
    workers: Sequence[PeerNode] = ()


class ClusterPeers:
    """The peers of this agent's running cluster.

    Controllers use it in place of the cluster's host, which may start, stop or be replaced at any
    time. Without a host, queries return no peers, and `sign` and `ask` raise `PeerRequestFailed`.
    """

    def __init__(self, cluster_service: ClusterService, state_folder: Path) -> None:
        self._cluster = cluster_service
        self._folder = node_folder(state_folder)
        self._cache = _PeerCache()
        self._verifier = Ed25519Verifier()
        self._commands = WorkloadCommands()
        self._commands_source: tuple[SignedRecord, ...] = ()
        """The operator log from which `_commands` was read."""

    def own(self) -> PeerNode | None:
        """Return this node; None if it is not in a cluster."""
        host = self._host()
        if host is None:
            return None
        identity = host.keys.identity
        return PeerNode(
            node_id=identity.node_id,
            name=identity.name,
            rack=identity.rack,
            has_expired=_has_expired(self._cluster, identity),
        )

    def cluster_id(self) -> ClusterId | None:
        """Return the ID of this node's cluster; None if it is not in one."""
        host = self._host()
        return None if host is None else host.keys.identity.cluster_id

    def others(self) -> tuple[PeerNode, ...]:
        """Return all known peers that may run jobs, sorted by id."""
        return self._peers(only_workers=True)

    def is_discovering(self) -> bool:
        """Whether `others` still lacks members, because the agent has just started."""
        host = self._host()
        return host is not None and host.peer.gossip.queries.is_discovering(host.now)

    def why_cut_off(self) -> str:
        """Return why a member of a cluster cannot name its peers; empty for any other node."""
        cluster = self._cluster
        if cluster.host and not cluster.host.peer.roster.is_local_node_admitted:
            return "this node is still joining the cluster"
        if cluster.host or cluster.error_code == "withdrawn":
            return ""
        if not is_node(self._folder) or has_left(self._folder):
            return ""
        if cluster.error_code == UNAVAILABLE:
            return f"the cluster service cannot run: {cluster.error}"
        return "the cluster service is starting"

    def own_name(self) -> str:
        """Return this node's name, or the hostname outside a cluster."""
        local_node = self.own()
        return socket.gethostname().lower() if local_node is None else local_node.name

    def members(self) -> tuple[PeerNode, ...]:
        """Return all known peers, sorted by id."""
        return self._peers(only_workers=False)

    def _peers(self, *, only_workers: bool) -> tuple[PeerNode, ...]:
        """Return the other members, sorted by id; with `only_workers`, those that run jobs.

        Controllers ask every second, so in a large cluster the other racks come from a cache.
        """
        host = self._host()
        if host is None:
            return ()
        queries = host.peer.gossip.queries
        roster = host.peer.roster
        count = len(roster.member_ids)
        key = host, queries.members.revision, count, roster.log.forgotten
        cache = self._cache
        if count < _CACHED_MEMBERS_MIN or key != cache.key or host.now >= cache.until_seconds:
            free_gpus = _free_gpus_by_rack(host)
            peers = sorted(
                (
                    _peer_node(self._cluster, host, member, status, free_gpus)
                    for member, status in queries.statuses(host.now)
                ),
                key=lambda peer: peer.node_id,
            )
            workers = [peer for peer in peers if WORK in self._roles_of(peer.node_id)]
            until_seconds = host.now + count * _CACHE_SECONDS_PER_MEMBER
            cache = _PeerCache(key, until_seconds, peers, workers)
            self._cache = cache
        peers = list(cache.workers if only_workers else cache.peers)
        # The states of this rack's peers are never cached.
        for member in host.rack_peers():
            index = bisect_left(peers, member.node_id, key=lambda peer: peer.node_id)
            if index < len(peers) and peers[index].node_id == member.node_id:
                peers[index] = replace(peers[index], state=state_of(member))
        return tuple(peers)

    def roster(self) -> tuple[PeerNode, ...]:
        """Return every admitted peer, including those not seen since the agent started."""
        host = self._host()
        if host is None:
            return ()
        seen = {peer.node_id: peer for peer in self.members()}
        peers = []
        for node_id, identity in sorted(host.peer.roster.identities().items()):
            if node_id == host.keys.identity.node_id:
                continue
            peer = seen.get(node_id) or PeerNode(
                node_id=node_id, name=identity.name, rack=identity.rack, is_live=False
            )
            peers.append(replace(peer, serial=identity.serial))
        return tuple(peers)

    def removed(self) -> dict[NodeId, tuple[str, int]]:
        """Return the name and the Unix time of removal of each node that an operator removed."""
        host = self._host()
        if host is None:
            return {}
        current = {peer.node_id for peer in self.roster() if not peer.is_replaced}
        current.add(host.keys.identity.node_id)
        roster = host.peer.roster
        released_names = {node_id: name for name, node_id in roster.log.forgotten}
        removed = {}
        for signed in roster.log.records:
            command = signed.record.statement
            if not isinstance(command, NodeRemoved | NodeRevoked | NameForgotten):
                continue
            node_id = command.node_id
            if node_id not in current:
                name = released_names.get(node_id) or roster.name_of(node_id) or node_id.short
                removed[node_id] = (name, signed.record.written_unix_seconds)
        return removed

    def has_others(self) -> bool:
        """Return whether the cluster has other members, up or down; True if unknown."""
        host = self._host()
        if host is None:
            return is_node(self._folder) and not has_left(self._folder)
        return any(node_id != host.keys.identity.node_id for node_id in host.peer.roster.member_ids)

    def does_any_run_all_users(self) -> bool:
        """Return whether some peer is known to accept the jobs of every user."""
        if (host := self._host()) is None:
            return False
        states: list[NodeState | RackState | None] = list(map(state_of, host.rack_peers()))
        states += _rack_summaries(host).values()
        return any(
            state and state.work and state.work.gpus and state.work.gpus.runs_all_users
            for state in states
        )

    def why_not_now(self) -> str:
        """Return why cluster scheduling is suspended; empty if it is not."""
        host = self._host()
        if host is None:
            return self._cluster.error
        status = host.local_status()
        if status.is_isolated:
            return "the node is isolated from the cluster"
        if status.is_contested:
            return "another agent is using the node's key"
        return "the node is leaving the cluster" if status.is_leaving else ""

    def operator_commands(self) -> WorkloadCommands:
        """Return the operator drain and reclaim commands known to this node."""
        # A removed node must still stop its reclaimed jobs.
        host = self._cluster.host or self._cluster.removed_host
        if host is None:
            return self._commands
        records = host.peer.roster.log.records
        if records is not self._commands_source:
            self._commands = read_workload_commands(records)
            self._commands_source = records
        return self._commands

    def steady_seconds(self) -> float:
        """Return the time since a member last joined, left or became suspect."""
        host = self._host()
        if host is None:
            return 0.0
        steady_seconds = host.peer.gossip.queries.steady_seconds(host.now)
        return _ALWAYS_STEADY_SECONDS if steady_seconds is None else steady_seconds

    def name_of(self, node_id: NodeId) -> str:
        """Return a node's name."""
        return self._cluster.name_of(node_id)

    def sign(self, right: OwnershipToken) -> SignedOwnershipToken:
        """Sign an ownership token. Raises `PeerRequestFailed` outside a cluster."""
        host = self._host()
        if host is None:
            raise PeerRequestFailed(self._cluster.error)
        return sign_ownership_token(right, host.keys.signer)

    def is_signed(self, right: SignedOwnershipToken) -> bool:
        """Return whether the token is signed by the source node it names."""
        host = self._host()
        identity = None if host is None else host.peer.roster.identity_of(right.token.source)
        return identity is not None and right.is_signed_by(identity.public_key, self._verifier)

    async def ask(self, node_id: NodeId, kind: str, body: bytes) -> bytes:
        """Send an RPC and return the whole response. Raises `PeerRequestFailed`."""
        try:
            host = self._cluster.running()
        except NotInCluster as error:
            raise PeerRequestFailed(str(error)) from None
        member = host.peer.gossip.queries.members.get(node_id)
        address = None if member is None else member.address
        if address is None:
            raise PeerRequestFailed(f"no known address for {self.name_of(node_id)}")
        try:
            with trio.fail_after(RPC_TIMEOUT_SECONDS):
                answer = await host.stream_client.ask(address, kind, body)
        except StreamRefused as refused:
            raise PeerRequestFailed(str(refused), is_refused=True) from None
        except (StreamFailed, trio.TooSlowError) as error:
            line = str(error) or f"no answer within {RPC_TIMEOUT_SECONDS:g} s"
            raise PeerRequestFailed(line) from None
        if node_id_of(answer.peer.hello.certificate) != node_id:
            raise PeerRequestFailed(
                f"a different node responds at the address of {self.name_of(node_id)}"
            )
        return b"".join(answer.parts)

    def _host(self) -> ClusterHost | None:
        """Return the running host; None if there is none, or if the node has withdrawn."""
        host = self._cluster.host
        return None if host is None or host.withdrawn is not None else host

    def _roles_of(self, node_id: NodeId) -> tuple[str, ...]:
        host = self._host()
        identity = None if host is None else host.peer.roster.identity_of(node_id)
        return () if identity is None else identity.roles


def _has_expired(cluster: ClusterService, identity: NodeIdentity | None) -> bool:
    has_ended = identity is not None and identity.window.end_unix_seconds < unix_seconds()
    return has_ended and cluster.renewer.is_expiry_enforced()


def _peer_node(
    cluster: ClusterService,
    host: ClusterHost,
    member: Member,
    status: MemberState,
    free_gpus: dict[RackId, int],
) -> PeerNode:
    roster = host.peer.roster
    identity = member.identity
    is_live = member.is_live
    return PeerNode(
        node_id=identity.node_id,
        name=identity.name,
        rack=identity.rack,
        is_live=is_live,
        is_healthy=status is MemberState.ALIVE,
        free_gpus_of_rack=free_gpus.get(identity.rack),
        has_left=status in (MemberState.LEFT, MemberState.REMOVED),
        is_replaced=not is_live and (identity.name, identity.node_id) in roster.log.forgotten,
        has_expired=_has_expired(cluster, roster.identity_of(identity.node_id)),
        why_unsupported=_why_unsupported(cluster, host, member),
    )


def _why_unsupported(cluster: ClusterService, host: ClusterHost, member: Member) -> str:
    if not is_unsupported(cluster.release_of(member.identity.node_id)):
        return ""
    # Another rack gossips only which versions it has, so its oldest one counts for every node.
    is_in_own_rack = member.identity.rack == host.keys.identity.rack
    agent = "its agent" if is_in_own_rack else "an agent in its rack"
    return f"{agent} is older than {OLDEST_SUPPORTED_VERSION}; upgrade that agent"


def _free_gpus_by_rack(host: ClusterHost) -> dict[RackId, int]:
    """Return free GPUs per rack from rack summaries, omitting unknown counts."""
    counts = {rack: _free_gpus(state) for rack, state in _rack_summaries(host).items()}
    return {rack: count for rack, count in counts.items() if count is not None}


def _rack_summaries(host: ClusterHost) -> dict[RackId, RackState]:
    summaries = {}
    for rack, view in host.peer.gossip.queries.racks(host.now).items():
        with suppress(Malformed):
            summaries[rack] = decode_rack_state(view.payload)
    return summaries


def _free_gpus(state: RackState) -> int | None:
    if state.gpu_count is None or state.gpu_busy_count is None:
        return None
    healthy = state.gpu_count if state.gpu_healthy_count is None else state.gpu_healthy_count
    return healthy - state.gpu_busy_count
