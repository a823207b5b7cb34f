"""Previews a cluster profile on every node."""

from collections.abc import Iterable

import msgspec

from cluster.base.errors import PeerFault
from esnode.base.inputs.errors import BadDocument
from esnode.control.policy.dependencies import PLAN_RPC
from esnode.control.policy.engine import PolicyEngine
from esnode.control.policy.parser import parse_profile
from esnode.control.policy.plan import plan_document
from esnode.control.policy.store import Source
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.fanout import ask_all, json_parts
from esnode.model.documents.policies import NodePolicyPlan, PolicyPlan, PolicyVerdict


class _NodePlan(msgspec.Struct):
    """The part of a plan that differs between nodes."""

    mode: str
    gpu_count: int
    selected_count: int
    rules: list[PolicyVerdict]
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


async def node_plans(peers: ClusterPeers, text: str, own_plan: PolicyPlan) -> PolicyPlan:
    """Return the plans of all nodes by name, and why the others are missing."""
    members = [peer for peer in peers.members() if not peer.has_left]
    replies, unreachable = await ask_all(peers, members, PLAN_RPC, text.encode(), _NodePlan)
    plans = {peer.name: plan for peer, plan in replies}
    plans[peers.own_name()] = _NodePlan(
        mode=own_plan["mode"],
        gpu_count=own_plan["gpu_count"],
        selected_count=own_plan["selected_count"],
        rules=own_plan["rules"],
        warnings=own_plan["warnings"],
        blocked=own_plan["blocked"],
    )
    nodes = [_describe(name, plans[name]) for name in sorted(plans)]
    return {**own_plan, "nodes": nodes, "unreachable": unreachable}


def _describe(name: str, plan: _NodePlan) -> NodePolicyPlan:
    return {
        "name": name,
        "mode": plan.mode,
        "gpu_count": plan.gpu_count,
        "selected_count": plan.selected_count,
        "rules": plan.rules,
        "warnings": plan.warnings,
        "blocked": plan.blocked,
    }
