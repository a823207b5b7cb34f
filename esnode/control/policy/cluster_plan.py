"""Previews a cluster profile on every node."""

from cluster.base.errors import PeerFault
from esnode.base.inputs.errors import BadDocument
from esnode.control.policy.calls import POLICY_PLAN
from esnode.control.policy.engine import PolicyEngine
from esnode.control.policy.parser import parse_profile
from esnode.control.policy.plan import plan_document
from esnode.control.policy.store import Source
from esnode.federation.cluster_peers import ClusterPeers
from esnode.model.documents.policies import NodePolicyPlan, PolicyPlan


async def answer_plan(engine: PolicyEngine, text: str) -> PolicyPlan:
    """Preview a peer's profile on this node. Raises `PeerFault` if it is invalid."""
    try:
        profile = parse_profile(text)
    except BadDocument as error:
        raise PeerFault(f"profile: {error}") from None
    await engine.refresh()
    return plan_document(engine, profile, Source.CLUSTER)


async def node_plans(peers: ClusterPeers, text: str, own_plan: PolicyPlan) -> PolicyPlan:
    """Return the plans of all nodes by name, and why the others are missing."""
    members = [peer for peer in peers.members() if not peer.has_left]
    replies, unreachable = await POLICY_PLAN.ask_all(peers, members, text)
    plans = {peer.name: plan for peer, plan in replies}
    plans[peers.own_name()] = own_plan
    nodes = [_describe(name, plans[name]) for name in sorted(plans)]
    return {**own_plan, "nodes": nodes, "unreachable": unreachable}


def _describe(name: str, plan: PolicyPlan) -> NodePolicyPlan:
    return {
        "name": name,
        "mode": plan["mode"],
        "gpu_count": plan["gpu_count"],
        "selected_count": plan["selected_count"],
        "rules": plan["rules"],
        "warnings": plan["warnings"],
        "blocked": plan["blocked"],
    }
