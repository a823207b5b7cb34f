"""Released functions for status that the agent no longer uses."""

from collections.abc import Sequence
from typing import Any

import msgspec

from cluster.base.ids import RackId
from cluster.gossip.view import GossipView
from esnode.api.cluster import _log_steps
from esnode.client import AgentEndpoint, request_document
from esnode.federation.service import ClusterService
from esnode.federation.stats import _state_ages
from esnode.federation.status import (
    ClusterSnapshot,
    RemoteView,
    _cluster_steps,
    _node_row_steps,
    _rack_steps,
)
from esnode.federation.status_rows import NodeRow
from esnode.metrics.model import Sample
from esnode.readings.schemas._membership import RackDetail
from esnode.readings.schemas.cluster import ClusterStatus
from esnode.runtime._steps import at_once
from esnode.runtime.documents import Document
from esnode.sdk._base.log import LOG_PATH


def describe_log(cluster_service: ClusterService, after: str | None = None) -> Document:
    """Return this node's copy of the operator log.

    With `after`, records have no description, and those up to that `log_position` are skipped.

    Raises:
        NotInCluster: the node has not joined a cluster.
    """
    return dict(msgspec.to_builtins(at_once(_log_steps(cluster_service, after))))


def state_ages(gossip: GossipView, rack: RackId) -> tuple[Sample, ...]:
    """Return each rack peer's state age; the newest wins if keys share a name (reimaged node)."""
    return _state_ages(member for member in gossip.members if member.rack == rack)


def describe_cluster(
    known: ClusterSnapshot, views: Sequence[RemoteView] | None = None
) -> ClusterStatus:
    """Build the cluster status document, including other members' `views` if given."""
    return at_once(_cluster_steps(known, views))


def describe_one_rack(known: ClusterSnapshot, rack: RackId) -> RackDetail | None:
    """Build one rack's status document; None if the rack is unknown."""
    return at_once(_rack_steps(known, rack))


def node_rows(known: ClusterSnapshot) -> list[NodeRow]:
    """Return a row for every node, including this one, sorted by rack and name."""
    return at_once(_node_row_steps(known))


def fetch_log(endpoint: AgentEndpoint) -> dict[str, Any]:
    """Fetch the operator log. Raises as `esnode.client.ask` does."""
    return request_document(endpoint, LOG_PATH, schema="esnode.operator_log/")
