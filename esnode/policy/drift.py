"""Compares the profiles in force on each node with those in the operator log."""

from collections.abc import Iterator, Mapping

import msgspec
import trio

from cluster.base.structs import dataclass
from cluster.gossip.effects import MemberStatus
from cluster.gossip.view import MemberView
from esnode.migration.peers import PeerRequestFailed
from esnode.policy.dependencies import STATUS_RPC
from esnode.policy.engine import PolicyEngine
from esnode.policy.store import Revision, Source
from esnode.runtime.decoding import convert, parse_object
from esnode.runtime.documents import Document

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


async def encode_summary(engine: PolicyEngine) -> bytes:
    """Return this node's response to a peer."""
    await engine.refresh()
    profiles = {
        name: ProfileSummary(source=item.source, revision=item.number, digest=item.digest)
        for name, (item, _) in engine.store.in_force.items()
    }
    return msgspec.json.encode(NodeSummary(mode=engine.mode, profiles=profiles))


async def drift_document(engine: PolicyEngine) -> Document:
    """Query every member, unless the cluster never had a profile."""
    own, host = await encode_summary(engine), engine.deps.cluster.host
    wanted = engine.store.latest(Source.CLUSTER)
    limiter = trio.CapacityLimiter(CONCURRENT_REQUESTS)
    rows: dict[str, Document] = {}

    async def query(member: MemberView) -> None:
        try:
            async with limiter:
                reply = await engine.deps.migration.neighbours.ask(member.node_id, STATUS_RPC, b"")
            rows[member.name] = _compare(reply, wanted)
        except PeerRequestFailed as error:
            advice = "; upgrade the agent" if error.is_refused else ""
            state = "unsupported" if error.is_refused else "unreachable"
            rows[member.name] = _row(state, f"{error}{advice}")

    if host is not None and any(item.source is Source.CLUSTER for item in engine.store.revisions):
        with trio.move_on_after(TIMEOUT_SECONDS):
            async with trio.open_nursery() as nursery:
                for member in host.view().gossip.members:
                    if member.status is not MemberStatus.LEFT:
                        rows[member.name] = _row("unreachable", "no response")
                    if member.is_here:
                        nursery.start_soon(query, member)
        rows[host.keys.identity.name] = _compare(own, wanted)
    nodes = [{"name": name} | rows[name] for name in sorted(rows)]
    return {"schema": "esnode.policy_drift/1", "nodes": nodes}


def _compare(reply: bytes, wanted: Mapping[str, Revision]) -> Document:
    summary = convert(parse_object(reply, PeerRequestFailed), NodeSummary, PeerRequestFailed)
    differences = "; ".join(_differences(summary.profiles, wanted))
    return _row("drifted" if differences else "in-sync", differences, summary.mode)


def _differences(
    actual: Mapping[str, ProfileSummary], wanted: Mapping[str, Revision]
) -> Iterator[str]:
    yield from (f"{name} is missing" for name in wanted if name not in actual)
    for name, profile in actual.items():
        if name not in wanted:
            if profile.source == Source.CLUSTER:
                yield f"{name} is not among the cluster's profiles"
        elif profile.source != Source.CLUSTER:
            yield f"{name} is overridden by a {profile.source} profile"
        elif profile.digest != wanted[name].digest:
            yield f"{name} is at revision {profile.revision}, not {wanted[name].number}"


def _row(state: str, detail: str, mode: str | None = None) -> Document:
    return {"state": state, "mode": mode, "detail": detail}
