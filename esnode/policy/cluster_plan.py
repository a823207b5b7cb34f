"""Previews a cluster profile on every node."""

from collections.abc import Iterable
from typing import Any

import msgspec

from cluster.base.errors import PeerFault
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.fanout import ask_all, json_parts
from esnode.inputs.errors import BadDocument
from esnode.policy.dependencies import PLAN_RPC
from esnode.policy.engine import PolicyEngine
from esnode.policy.parser import parse_profile
from esnode.policy.plan import plan_document
from esnode.policy.store import Source
from esnode.runtime.documents import Document


class _Verdict(msgspec.Struct):
    """The result of one rule on one GPU, as `plan._verdict` builds it."""

    policy: str
    condition: str
    gpu: str
    index: int | None
    value: float | None
    verdict: str
    action: str | None


class _NodePlan(msgspec.Struct):
    """The part of a plan that differs between nodes."""

    mode: str
    gpu_count: int
    selected_count: int
    rules: list[_Verdict]
    warnings: list[str]
    blocked: str | None = None


async def answer_plan(engine: PolicyEngine, request: bytes) -> Iterable[bytes]:
    """Preview a peer's profile on this node. Raises `PeerFault` if it is invalid."""
    try:
        profile = parse_profile(request.decode())
    except (BadDocument, UnicodeDecodeError) as error:
        raise PeerFault(f"profile: {error}") from None
    await engine.refresh()
    return json_parts(plan_document(engine, profile, Source.CLUSTER))


async def node_plans(peers: ClusterPeers, text: str, own_plan: Document) -> Document:
    """Return the plans of all nodes by name, and why the others are missing."""
    members = [peer for peer in peers.members() if not peer.has_left]
    replies, unreachable = await ask_all(peers, members, PLAN_RPC, text.encode(), _NodePlan)
    plans: dict[str, Any] = {peer.name: msgspec.to_builtins(plan) for peer, plan in replies}
    plans[peers.own_name()] = {name: own_plan[name] for name in _NodePlan.__struct_fields__}
    nodes = [{"name": name, **plans[name]} for name in sorted(plans)]
    return {"nodes": nodes, "unreachable": unreachable}
