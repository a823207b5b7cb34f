"""The routes about the cluster and its members."""

from esnode.model.documents.cluster import ClusterStatus
from esnode.model.documents.events import ClusterEventList
from esnode.model.documents.membership import (
    AcceptedRecord,
    InstalledIssuer,
    JoinResult,
    LeaveResult,
    OperatorLogDocument,
    RackDetail,
    RenewalResult,
    ScrapeTarget,
)
from esnode.model.routes.route import Relayed, Role, Route, public_read

CLUSTER_STATUS = public_read("/v1/cluster", "esnode.cluster_status/1", ClusterStatus)
RACK_STATUS = public_read("/v1/racks/{rack}", "esnode.rack_status/1", RackDetail)
SCRAPE_TARGETS = public_read("/v1/sd/prometheus", "", list[ScrapeTarget])
CLUSTER_EVENTS = public_read("/v1/cluster/events", "esnode.cluster_events/1", ClusterEventList)
TIMELINE = public_read("/v1/cluster/timeline", "esnode.cluster_events/1", ClusterEventList)
OPERATOR_LOG = public_read("/v1/cluster/operator-log", "esnode.operator_log/1", OperatorLogDocument)
READ_FROM_NODE = Route("GET /v1/control/nodes/{node}", "", Relayed, Role.JOB_USER)
JOIN = Route(
    "POST /v1/control/cluster/join",
    "esnode.cluster_join/1",
    JoinResult,
    Role.ROOT,
    reason="a cluster's members can run jobs as this node's users",
    unprivileged_agent_role=Role.NODE_OPERATOR,
    change="joined this node to a cluster",
    adds_event=True,
)
REJOIN = Route(
    "POST /v1/control/cluster/rejoin",
    "esnode.cluster_join/1",
    JoinResult,
    Role.NODE_OPERATOR,
    change="returned this node to its cluster",
    adds_event=True,
)
LEAVE = Route(
    "POST /v1/control/cluster/leave",
    "esnode.cluster_leave/1",
    LeaveResult,
    Role.NODE_OPERATOR,
    change="took this node out of its cluster",
)
RENEW_CERTIFICATE = Route(
    "POST /v1/control/cluster/renew",
    "esnode.cluster_renew/1",
    RenewalResult,
    Role.NODE_OPERATOR,
    change="renewed this node's certificate",
    adds_event=True,
)
INSTALL_ISSUER = Route(
    "POST /v1/control/cluster/issuer",
    "esnode.cluster_issuer/1",
    InstalledIssuer,
    Role.NODE_OPERATOR,
    change="installed a certificate issuer",
    adds_event=True,
)
SUBMIT_RECORD = Route(
    "POST /v1/control/cluster/records",
    "esnode.operator_record/1",
    AcceptedRecord,
    Role.OPERATOR_KEY,
    change="submitted",
)
