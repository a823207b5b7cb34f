"""A node's place in its cluster, for the node status document."""

from cluster.power.domain_ids import rack_domain_id
from cluster.power.ledger.domain_config import domain_configs_of
from cluster.status.model import NodeState
from esnode.federation.reports import own_summary
from esnode.federation.service import ClusterService
from esnode.model.documents.verdict import NodeCluster
from esnode.power.report.rack_verdict import describe_work, verdict_of_summary


def describe_node_cluster(cluster: ClusterService) -> NodeCluster | None:
    """Return None outside a cluster. Asks no other node."""
    if (host := cluster.host) is None or host.withdrawn is not None:
        return None
    identity = host.keys.identity
    if (verdict := cluster.rack_verdict) is None:
        state = cluster.own_state or NodeState(agent_version="")
        rack = own_summary(host, state, cluster.rack_power)
        verdict = verdict_of_summary(
            rack,
            None,
            describe_work(rack.work, is_complete="failed" not in dict(rack.counts)),
            has_budget=rack_domain_id(identity.rack) in domain_configs_of(host.peer.roster.log),
        )
    return {
        "name": host.keys.authority.name,
        "node": identity.name,
        "rack": identity.rack,
        "verdict": verdict,
    }
