"""The routes about one node's hardware, history and events."""

from esnode.model.documents.agent import AgentSettings, Liveness, Readiness
from esnode.model.documents.aiops import AiopsResults
from esnode.model.documents.control import AlertTest, GpuAcceptance, GpuAccess
from esnode.model.documents.gpu_events import GpuEventDetail, GpuEventList, ResolvedGpuEvents
from esnode.model.documents.history import HistoryDocument
from esnode.model.documents.status import NodeStatus
from esnode.model.routes.route import NO_QUERY, Role, Route, public_read

_HISTORY_QUERY = r"\?[\w=&%.+-]{1,500}"

INDEX = Route("GET /", "", str, Role.READER, on_socket=False, on_tcp=True)
METRICS = public_read("/metrics", "", str)
STATUS = public_read("/status", "esnode.status/1", NodeStatus, peer_query=NO_QUERY)
VERSIONED_STATUS = public_read("/v1/status", "esnode.status/1", NodeStatus)
STATUS_STREAM = public_read("/events", "esnode.status/1", NodeStatus)
LIVENESS = public_read("/healthz", "", Liveness)
READINESS = public_read("/readyz", "", Readiness)
SETTINGS = public_read("/v1/settings", "esnode.settings/1", AgentSettings, peer_query=NO_QUERY)
GPU_EVENTS = public_read("/v1/events", "esnode.events/1", GpuEventList, peer_query=NO_QUERY)
GPU_EVENT = public_read("/v1/events/{text}", "esnode.events/1", GpuEventDetail)
HISTORY = public_read("/v1/history", "esnode.history/1", HistoryDocument, peer_query=_HISTORY_QUERY)
DEMAND = public_read("/v1/demand", "esnode.history/1", HistoryDocument, peer_query=_HISTORY_QUERY)
MINUTE_HISTORY = public_read("/v1/history/minutes", "esnode.history/1", HistoryDocument)
HISTORY_EXPORT = public_read("/tsdb/export", "", str)
AIOPS = public_read("/v1/aiops", "esnode.aiops/1", AiopsResults, is_forwarded=True)
RESOLVE_GPU_EVENTS = Route(
    "POST /v1/control/events/resolve",
    "esnode.events/1",
    ResolvedGpuEvents,
    Role.NODE_OPERATOR,
    change="cleared the fault of",
)
GPU_ACCESS = Route("GET /v1/control/gpus", "esnode.gpus_held/1", GpuAccess, Role.JOB_USER)
RELEASE_GPUS = Route(
    "POST /v1/control/gpus/release",
    "esnode.gpus_held/1",
    GpuAccess,
    Role.NODE_OPERATOR,
    reason="a release closes every GPU of the node (`esnode job cancel` frees a job's GPUs)",
    change="released the GPUs",
)
RESUME_GPUS = Route(
    "POST /v1/control/gpus/resume",
    "esnode.gpus_held/1",
    GpuAccess,
    Role.NODE_OPERATOR,
    change="resumed GPU access",
)
ABSENT_GPUS = Route(
    "GET /v1/control/gpus/absent", "esnode.gpu_acceptance/1", GpuAcceptance, Role.JOB_USER
)
ACCEPT_GPUS = Route(
    "POST /v1/control/gpus/accept",
    "esnode.gpu_acceptance/1",
    GpuAcceptance,
    Role.NODE_OPERATOR,
    change="accepted the removal of",
    adds_event=True,
)
TEST_ALERT = Route(
    "POST /v1/control/alerts/test",
    "esnode.alert_test/1",
    AlertTest,
    Role.NODE_OPERATOR,
    reason="a test alert reaches everyone who is on call",
    change="sent a test alert",
)
