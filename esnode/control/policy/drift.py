"""Compares the profiles in force on each node with those in the operator log.

A node has *drifted* if it lacks a cluster profile, runs another revision of it, overrides it with a
profile of its own, or still runs one that the cluster has deleted.
"""

from collections import Counter
from collections.abc import Iterator, Mapping

import msgspec

from cluster.base.members import MemberState
from cluster.base.structs import dataclass
from esnode.base.decoding import convert, parse_object
from esnode.control.policy.dependencies import STATUS_RPC
from esnode.control.policy.engine import PolicyEngine
from esnode.control.policy.store import Revision, Source
from esnode.federation.fanout import ask_peers
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.model.documents.policies import DriftState, NodeDrift, PolicyDrift
from esnode.model.routes.control import CLUSTER_POLICIES

CONCURRENT_REQUESTS = 32
TIMEOUT_SECONDS = 20.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ProfileSummary:
    """A profile in force on a node."""

    source: str
    revision: int
    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSummary:
    """A node's response. Unknown fields are ignored."""

    format_version: int = 1
    mode: str
    profiles: dict[str, ProfileSummary]
    firing: dict[str, int] | None = None
    """GPU counts by PROFILE/POLICY; None if unknown."""


async def encode_summary(engine: PolicyEngine) -> bytes:
    """Return this node's response to a peer."""
    await engine.refresh()
    profiles = {
        name: ProfileSummary(source=item.source, revision=item.number, digest=item.digest)
        for name, (item, _) in engine.store.in_force.items()
    }
    firing = Counter(
        f"{binding.rule.profile}/{binding.rule.name}"
        for binding in engine.enforcer.table.bindings.values()
        if binding.trigger.is_active
    )
    summary = NodeSummary(mode=engine.mode, profiles=profiles, firing=dict(firing))
    return msgspec.json.encode(summary)


async def drift_document(engine: PolicyEngine) -> PolicyDrift:
    """Query every member, unless the cluster never had a profile."""
    own = await encode_summary(engine)
    host = engine.deps.cluster.host
    desired = engine.store.latest(Source.CLUSTER)
    rows: dict[str, DriftState] = {}
    if host is not None and any(item.source is Source.CLUSTER for item in engine.store.revisions):
        peers = [
            PeerNode(
                node_id=member.node_id, name=member.name, rack=member.rack, is_live=member.is_live
            )
            for member in host.view().gossip.members
            if member.status is not MemberState.LEFT
        ]
        results = await ask_peers(
            engine.deps.migration.peers,
            peers,
            STATUS_RPC,
            b"",
            lambda reply: _compare(reply, desired),
            node_seconds=TIMEOUT_SECONDS,
            all_seconds=TIMEOUT_SECONDS,
            concurrency=CONCURRENT_REQUESTS,
        )
        for peer in sorted(peers, key=lambda peer: peer.is_live):  # a live node's name wins
            result = results[peer.node_id]
            rows[peer.name] = _failed(result) if isinstance(result, PeerRequestFailed) else result
        rows[host.keys.identity.name] = _compare(own, desired)
    nodes: list[NodeDrift] = [{"name": name, **rows[name]} for name in sorted(rows)]
    return {"schema": CLUSTER_POLICIES.schema, "nodes": nodes}


def _failed(error: PeerRequestFailed) -> DriftState:
    if error.is_refused:
        return _row("unsupported", f"{error}; upgrade the agent")
    return _row("unreachable", str(error))


def _compare(reply: bytes, desired: Mapping[str, Revision]) -> DriftState:
    """Return the row of a node, given its encoded `NodeSummary` and the cluster's profiles."""
    summary = convert(parse_object(reply, PeerRequestFailed), NodeSummary, PeerRequestFailed)
    differences = "; ".join(_differences(summary.profiles, desired))
    row = _row("drifted" if differences else "in-sync", differences, summary.mode)
    return row | {"firing": summary.firing}


def _differences(
    actual: Mapping[str, ProfileSummary], desired: Mapping[str, Revision]
) -> Iterator[str]:
    yield from (f"{name} is missing" for name in desired if name not in actual)
    for name, profile in actual.items():
        if name not in desired:
            if profile.source == Source.CLUSTER:
                yield f"{name} is not among the cluster's profiles"
        elif profile.source != Source.CLUSTER:
            yield f"{name} is overridden by a {profile.source} profile"
        elif profile.digest != desired[name].digest:
            yield f"{name} is at revision {profile.revision}, not {desired[name].number}"


def _row(state: str, detail: str, mode: str | None = None) -> DriftState:
    return {"state": state, "mode": mode, "detail": detail, "firing": None}
