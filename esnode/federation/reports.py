"""Rack summaries and node reports that this agent sends to other members.

Within a rack, nodes gossip their full state. One member, the rack's *speaker*, condenses those
states into a summary for the other racks. An agent that needs the details of another rack requests
the node *reports* by RPC. The *all-clear* in a summary lets a reader in a large cluster skip that
request for a rack without problems.

`host` is this agent's running cluster member.
"""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from cluster.base.structs import replace
from cluster.node.member_state import state_of
from cluster.status.conditions import Condition, ConditionKind
from cluster.status.model import NodeState, RackBudgetSummary, RackState
from cluster.status.report import NodeReport, encode_report
from cluster.status.summary import ObservedNode, summarise
from cluster.status.wire import encode_node_state
from cluster.transport.addresses import is_ip
from cluster.transport.resolver import is_loopback
from esnode.federation.all_clear import all_clear_of
from esnode.federation.calls import Call
from esnode.federation.codecs import FRAMES, NOTHING
from esnode.federation.status.warnings import KEY_CONTESTED
from esnode.model.documents.power import DomainStatus

if TYPE_CHECKING:
    from cluster.gossip.view import MemberView
    from cluster.node.host import ClusterHost

RACK_REPORTS = Call("rack", NOTHING, FRAMES)
"""Reports on the responder's rack, one in each frame."""
VIEW_REPORTS = Call("view", NOTHING, FRAMES)
"""Every member's status, without node states."""


def own_summary(
    host: ClusterHost,
    own_state: NodeState,
    power: RackBudgetSummary,
    domains: Iterable[DomainStatus] | None = None,
) -> RackState:
    """Build the summary that this rack's speaker gossips to other racks.

    With the `domains` of this node, the summary has an all-clear.
    """
    rack = host.keys.identity.rack
    rack_peers = (
        ObservedNode(
            status=str(member.status),
            state=state_of(member),
            age_seconds=member.state_age_seconds,
        )
        for member in host.rack_peers()
    )
    own = ObservedNode(status="alive", state=own_state, age_seconds=0.0)
    nodes = [own, *rack_peers]
    summary = summarise(rack, nodes, power=power)
    return summary if domains is None else replace(summary, all_clear=all_clear_of(nodes, domains))


def rack_reports(host: ClusterHost, own_state: NodeState | None) -> Iterable[bytes]:
    """Encode reports for this node, then for its rack peers."""
    status = host.local_status()
    own = NodeReport(
        node_id=status.node_id,
        status="alive",
        contact_age_seconds=0.0,
        state=None if own_state is None else encode_node_state(own_state),
        state_age_seconds=None if own_state is None else 0.0,
        view_digest=status.digest,
    )
    return [encode_report(own), *(_report(peer) for peer in host.rack_peers())]


def view_reports(host: ClusterHost) -> Iterable[bytes]:
    """Encode this node's view of every member's status."""
    gossip = host.view().gossip
    own = NodeReport(node_id=gossip.node_id, status="alive", view_digest=gossip.digest)
    others = (
        NodeReport(
            node_id=member.node_id,
            status=str(member.status),
            status_age_seconds=member.status_age_seconds,
            contact_age_seconds=member.contact_age_seconds,
        )
        for member in gossip.members
    )
    return [encode_report(own), *(encode_report(report) for report in others)]


def _report(member: MemberView) -> bytes:
    return encode_report(
        NodeReport(
            node_id=member.node_id,
            status=str(member.status),
            status_age_seconds=member.status_age_seconds,
            contact_age_seconds=member.contact_age_seconds,
            state=None if member.is_quarantined else member.state,
            state_age_seconds=member.state_age_seconds,
        )
    )


def membership_conditions(host: ClusterHost | None) -> Iterator[Condition]:
    """Yield the faults that only this node can see."""
    if host is None:
        return
    if host.disk_error is not None:
        yield Condition.of(ConditionKind.CLUSTER_FAULT, host.disk_error, "not-kept")
    if host.local_status().is_contested:
        yield Condition.of(ConditionKind.CLUSTER_FAULT, KEY_CONTESTED, "key-contested")
    if not host.peer.roster.is_local_node_admitted and (line := admission_line(host)):
        yield Condition.of(ConditionKind.CLUSTER_FAULT, line, "not-admitted")


def admission_line(host: ClusterHost) -> str | None:
    """Return a warning if this node is alone and no member has admitted it."""
    if host.is_accepted or host.view().gossip.members:
        return None
    cause = "check that a seed is running and reachable, and whether approval is pending"
    if host.is_own_seed:
        cause = (
            "its only seed is its own address. Set cluster_seeds to a member's address and "
            "restart the agent"
        )
    return f"no member has admitted this node yet: {cause}"


def address_line(host: ClusterHost, bind_host: str = "") -> str | None:
    """Return a warning if peers cannot use the advertised address, or observe another one."""
    if host.address_error is not None:
        return host.address_error
    if bind_host not in ("", "localhost") and not is_ip(bind_host) and is_loopback(host.address):
        return (
            f"cluster_bind: {bind_host} is a loopback address on this machine, so other machines "
            "cannot reach it; bind an IP address or 0.0.0.0, or correct /etc/hosts"
        )
    seen = host.observed_elsewhere()
    if seen is None:
        return None
    return (
        f"this node advertises {host.address}, but peers see it at {seen}: set cluster_advertise "
        "to a reachable address"
    )
