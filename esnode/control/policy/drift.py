"""Compares the profiles in force on each node with those in the operator log.

A node has *drifted* if it lacks a cluster profile, runs another revision of it, overrides it with a
profile of its own, or still runs one that the cluster has deleted.
"""

from collections import Counter
from collections.abc import Iterator, Mapping

from cluster.base.members import MemberState
from esnode.control.policy.calls import POLICY_STATUS, NodeSummary, ProfileSummary
from esnode.control.policy.engine import PolicyEngine
from esnode.control.policy.store import Revision, Source
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.model.documents.policies import DriftState, NodeDrift, PolicyDrift
from esnode.model.routes.control import CLUSTER_POLICIES

CONCURRENT_REQUESTS = 32
TIMEOUT_SECONDS = 20.0


async def own_summary(engine: PolicyEngine) -> NodeSummary:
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
    return NodeSummary(mode=engine.mode, profiles=profiles, firing=dict(firing))


async def drift_document(engine: PolicyEngine) -> PolicyDrift:
    """Query every member, unless the cluster never had a profile."""
    own = await own_summary(engine)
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
        results = await POLICY_STATUS.ask_each(
            engine.deps.migration.peers,
            peers,
            None,
            node_seconds=TIMEOUT_SECONDS,
            all_seconds=TIMEOUT_SECONDS,
            concurrency=CONCURRENT_REQUESTS,
        )
        for peer in sorted(peers, key=lambda peer: peer.is_live):  # a live node's name wins
            result = results[peer.node_id]
            rows[peer.name] = (
                _failed(result)
                if isinstance(result, PeerRequestFailed)
                else _compare(result, desired)
            )
        rows[host.keys.identity.name] = _compare(own, desired)
    nodes: list[NodeDrift] = [{"name": name, **rows[name]} for name in sorted(rows)]
    return {"schema": CLUSTER_POLICIES.schema, "nodes": nodes}


def _failed(error: PeerRequestFailed) -> DriftState:
    if error.is_refused:
        return _row("unsupported", f"{error}; upgrade the agent")
    return _row("unreachable", str(error))


def _compare(summary: NodeSummary, desired: Mapping[str, Revision]) -> DriftState:
    """Return the row of a node, given its summary and the cluster's profiles."""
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
