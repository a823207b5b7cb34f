"""The routes about automatic control, policies and usage."""

from esnode.model.documents.control import AuditEntryList, ControlStatus
from esnode.model.documents.policies import (
    EfficiencyStatus,
    PolicyChange,
    PolicyDrift,
    PolicyHistory,
    PolicyPlan,
    PolicyStatus,
)
from esnode.model.documents.report import UsageCopies, UsageReport
from esnode.model.routes.route import NO_QUERY, Role, Route, public_read

_PROFILES = "profiles affect every user's jobs"

CONTROL_STATUS = public_read(
    "/v1/control/rules", "esnode.control/1", ControlStatus, peer_query=NO_QUERY, is_forwarded=True
)
PAUSE_CONTROL = Route(
    "POST /v1/control/rules/pause",
    "esnode.control/1",
    ControlStatus,
    Role.NODE_OPERATOR,
    change="paused automatic actions:",
    adds_event=True,
)
RESUME_CONTROL = Route(
    "POST /v1/control/rules/resume",
    "esnode.control/1",
    ControlStatus,
    Role.NODE_OPERATOR,
    change="resumed automatic actions:",
    adds_event=True,
)
UNDO_CONTROL = Route(
    "POST /v1/control/rules/undo",
    "esnode.control/1",
    ControlStatus,
    Role.NODE_OPERATOR,
    change="undid automatic actions:",
    adds_event=True,
)
AUDIT_ENTRIES = Route(
    "GET /v1/control/audit",
    "esnode.audit_entries/1",
    AuditEntryList,
    Role.ROOT,
    reason="only root and the agent's user may read the audit log",
)
POLICY_STATUS = public_read(
    "/v1/policy", "esnode.policy_status/1", PolicyStatus, peer_query=NO_QUERY
)
EFFICIENCY = public_read(
    "/v1/efficiency", "esnode.efficiency/1", EfficiencyStatus, peer_query=NO_QUERY
)
REPORT = public_read("/v1/report", "esnode.report/1", UsageReport)
USAGE_COPIES = public_read("/v1/report/copies", "esnode.usage_copies/1", UsageCopies)
POLICY_HISTORY = Route(
    "GET /v1/policy/history", "esnode.policy_history/1", PolicyHistory, Role.JOB_USER
)
CLUSTER_POLICIES = Route(
    "GET /v1/policy/cluster", "esnode.policy_drift/1", PolicyDrift, Role.JOB_USER
)
PLAN_POLICY = Route(
    "POST /v1/control/policy/plan", "esnode.policy_plan/1", PolicyPlan, Role.JOB_USER
)
APPLY_POLICY = Route(
    "POST /v1/control/policy/apply",
    "esnode.policy_change/1",
    PolicyChange,
    Role.ROOT,
    reason=_PROFILES,
    change="applied profile",
    adds_event=True,
)
DELETE_POLICY = Route(
    "POST /v1/control/policy/delete",
    "esnode.policy_change/1",
    PolicyChange,
    Role.ROOT,
    reason=_PROFILES,
    change="deleted profile",
    adds_event=True,
)
