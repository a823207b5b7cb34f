"""Stable codes that accompany messages. Programs branch on these, and never on a message's wording.

A value is never renamed or reused. Documents carry codes as plain strings, because a newer agent
can send one that is unknown here. `uncoded_text` derives codes for records that have none.
"""

from enum import StrEnum
from typing import Self

from cluster.status.conditions import KIND_TRAITS, ConditionKind


class Code(StrEnum):
    """A string enum whose members are written as `NAME = value, meaning`."""

    meaning: str

    def __new__(cls, value: str, meaning: str = "") -> Self:
        """Create a member whose value is only the first of the two."""
        member = str.__new__(cls, value)
        member._value_ = value
        member.meaning = meaning
        return member


class EventCode(Code):
    """The `code` of an event in the cluster's timeline."""

    AGENT_STARTED = "agent-started", "This node's agent started as a member"
    AGENT_STOPPED = "agent-stopped", "A peer's agent announced a clean stop"
    AGENT_PAUSED = "agent-paused", "This node's agent did not run for a while"
    NODE_LEFT = "node-left", "This node left the cluster"
    NODE_REMOVED = "node-removed", "This node was removed from the cluster"
    MEMBER_CHANGED = "member-changed", "A peer's state changed from `before` to `after`"
    MEMBER_EQUIVOCATED = "member-equivocated", "A peer sent conflicting messages"
    CLUSTER_ALARM = "cluster-alarm", "A fault of identity or membership"
    OPERATOR_COMMAND = "operator-command", "A signed command was accepted"
    USER_COMMAND = "user-command", "A user changed this node; `reason` names the user"

    THROTTLE_CHANGED = "throttle-changed", "The rack's emergency throttle changed"
    OVERLOAD_BEGAN = "overload-began", "The rack's draw rose above its budget or peak"
    OVERLOAD_ENDED = "overload-ended", "The rack's draw is within its budget or peak again"
    LIMIT_BEGAN = "limit-began", "A temporary limit became active"
    LIMIT_ENDED = "limit-ended", "A temporary limit ended"
    FALLBACK_BEGAN = "fallback-began", "A feed is not known to work, so the fallback applies"
    FALLBACK_MET = "fallback-met", "The caps are within the fallback; says how long that took"
    FALLBACK_ENDED = "fallback-ended", "The fallback was lifted"
    GATE_CLOSED = "gate-closed", "The node's power gate closed"
    GATE_OPENED = "gate-opened", "The node's power gate opened again"
    CAP_IGNORED = "cap-ignored", "The node exceeds its cap in an overloaded rack"
    CAP_OBEYED = "cap-obeyed", "The node no longer exceeds its cap in an overloaded rack"
    BUDGET_EXCEEDED = "budget-exceeded", "The node exceeds its continuous budget"
    BUDGET_MET = "budget-met", "The node no longer exceeds its continuous budget"
    POWER_NOTICE = "power-notice", "Any other alarm or notice of power control"

    THERMAL_CHANGED = "thermal-changed", "A GPU's thermal level changed, and is not `ok`"
    THERMAL_RECOVERED = "thermal-recovered", "A GPU's thermal level returned to `ok`"
    THERMAL_ACTION = "thermal-action", "Thermal control changed a power limit"
    GPU_NOTICE = "gpu-notice", "A GPU error or its resolution, or a release of the GPUs"
    FAULT_BEGAN = "fault-began", "A power brake, or a fault of a supply, driver, GPU or host, began"
    FAULT_ENDED = "fault-ended", "A power brake or hardware fault is no longer reported"
    GPU_RECOVERED = "gpu-recovered", "A hot GPU has cooled, or a lost GPU answers again"
    GPU_SLOWED = "gpu-slowed", "A GPU slowed down; `after` is the most likely cause"
    GPU_CAPPED = "gpu-capped", "A GPU slowed down under the rack's budget or an efficiency policy"
    RISK_CHANGED = "risk-changed", "A GPU's failure risk changed from `before` to `after`"
    CONTROL_NOTICE = "control-notice", "An action, pause or failure of an automatic controller"
    POLICY_NOTICE = "policy-notice", "A change, alert or action of an efficiency profile"

    JOB_SUBMITTED = "job-submitted", "A job was accepted"
    JOB_STARTED = "job-started", "A job started"
    JOB_STOPPING = "job-stopping", "A job was asked to stop"
    JOB_REQUEUED = "job-requeued", "A job returned to the queue"
    JOB_ENDED = "job-ended", "A job ended"
    JOB_RECLAIMED = "job-reclaimed", "This node took over a job on an operator's command"
    JOB_OVERTAKEN = "job-overtaken", "Another node took over this node's job"
    JOB_CHANGED = "job-changed", "Any other change of a job; see `step`"
    MIGRATION_ADVANCED = "migration-advanced", "A migration from this node reached another step"
    MIGRATION_COMPLETED = "migration-completed", "A job migrated away from this node"
    MIGRATION_ABORTED = "migration-aborted", "A migration ended before the job was handed over"
    MIGRATION_RETURNED = "migration-returned", "The destination declined a job, which stays here"
    MIGRATION_RECEIVED = "migration-received", "A job migrated to this node"
    MIGRATION_DECLINED = "migration-declined", "This node declined a migrating job"
    REPLACEMENT_ADVANCED = "replacement-advanced", "A server's replacement reached another stage"

    OTHER = "other", "An event of an unknown kind"


class ReasonCode(Code):
    """The `code` of a slowdown's cause, or of a failure."""

    LIMITED_BY_BUDGET = "limited-by-budget", "The rack's budget lowered the GPU's power limit"
    LIMITED_BY_GATE = "limited-by-gate", "The node fails closed, and holds its lowest limits"
    LIMITED_BY_THROTTLE = "limited-by-throttle", "The rack's emergency throttle lowered it"
    LIMITED_BY_POLICY = "limited-by-policy", "An efficiency policy lowered it"
    LIMITED_BY_JOB = "limited-by-job", "The job asked for the limit"
    LIMITED_BY_CALIBRATION = "limited-by-calibration", "A calibration lowered it"
    LIMITED_EXTERNALLY = "limited-externally", "Another program lowered it"
    POWER_BRAKE = "power-brake", "The chassis asserts the GPU's power brake"
    CLOCK_LOCKED = "clock-locked", "The GPU's clock is locked"
    NVML_MISSING = "nvml-missing", "NVIDIA's management library cannot be loaded"
    TIMED_OUT = "timed-out", "A call to a device's driver has not returned"


INTENDED_LIMITS = (ReasonCode.LIMITED_BY_BUDGET, ReasonCode.LIMITED_BY_POLICY)
"""The causes of slowdowns that an operator asked for."""


class WarningCode(Code):
    """The `code` of a warning in the cluster's status, other than those of node conditions."""

    ADDRESS_DIFFERS = "address-differs", "Peers see another address than this node advertises"
    AWAITS_APPROVAL = "awaits-approval", "A node needs `esnode cluster approve`"
    CERTIFICATE_ENDED = "certificate-ended", "A node's certificate has expired"
    CERTIFICATE_ENDING = "certificate-ending", "A node's certificate expires soon"
    OPERATOR_KEY_ENDED = "operator-key-ended", "An operator's key has expired"
    OPERATOR_KEY_ENDING = "operator-key-ending", "An operator's key expires within 30 days"
    CERTIFICATE_NOT_YET = "certificate-not-yet", "A node's certificate is not valid yet"
    CLUSTER_FROZEN = "cluster-frozen", "An operator froze the cluster"
    CONTROLLER_OBSERVING = "controller-observing", "A controller would act, but may not"
    DISCOVERING = "discovering", "The agent has just started, and may not list every member yet"
    DOMAIN_OVER_BUDGET = "domain-over-budget", "A row or feed draws more than its budget or peak"
    DOMAIN_UNPROTECTED = "domain-unprotected", "A row's or feed's budget or limit is not enforced"
    FREEZE_IGNORED = "freeze-ignored", "A node of a frozen rack does not follow the freeze"
    GPU_OVERHEATING = "gpu-overheating", "A GPU is overheating, or in thermal slowdown"
    IDENTITY = "identity", "A fault of identity or membership"
    KEY_CONTESTED = "key-contested", "Another machine uses this node's key"
    NAME_CONFLICT = "name-conflict", "Several live nodes have one name"
    NAME_REUSED = "name-reused", "A reimaged node has the name of an old key"
    NO_STREAM = "no-stream", "This node cannot open a TCP connection to any peer"
    NODE_CONTRADICTS = "node-contradicts", "A node sends conflicting messages"
    NODE_DEGRADED = "node-degraded", "A node misses probes, or restarts repeatedly"
    NODE_FAILED = "node-failed", "A node was declared failed"
    NODE_STALE = "node-stale", "A node is reachable, but its telemetry is old"
    NODE_SUSPECT = "node-suspect", "A node does not respond"
    NOT_ADMITTED = "not-admitted", "No member has admitted this node"
    NOT_KEPT = "not-kept", "This node cannot persist its cluster state"
    RACK_CAPS_OVER_BUDGET = "rack-caps-over-budget", "A rack's caps exceed its budget or peak"
    RACK_CONDITION_UNMET = "rack-condition-unmet", "A condition of the power guarantee is not met"
    RACK_DARK = "rack-dark", "No node of a rack is reachable"
    RACK_FROZEN = "rack-frozen", "An operator froze a rack"
    RACK_OVER_BUDGET = "rack-over-budget", "A rack draws more than its budget or peak"
    RACK_SHADOW_MODE = "rack-shadow-mode", "Every node of a rack observes; nothing is enforced"
    RACK_UNPROTECTED = "rack-unprotected", "A rack's caps are not known to fit its budget"
    RECORDS_LOST = "records-lost", "Data was missing from this node's disk at startup"
    UDP_BLOCKED = "udp-blocked", "A failed member answers on TCP, but not on UDP"
    UNANSWERED = "unanswered", "No member responds to this node"
    CONTROL_MODES_DIFFER = "control-modes-differ", "Nodes have different control modes"
    VERSION_SKEW = "version-skew", "Agents are more than one minor version apart"


# Node conditions that are reported under a shared warning code, and not under their own name.
_MERGED_WARNINGS: dict[str, str] = {
    ConditionKind.OVERHEATING: WarningCode.GPU_OVERHEATING,
    ConditionKind.THERMAL_SLOWDOWN: WarningCode.GPU_OVERHEATING,
    ConditionKind.OBSERVE: WarningCode.CONTROLLER_OBSERVING,
    ConditionKind.RATE_LIMITED: WarningCode.CONTROLLER_OBSERVING,
}


def warning_code_of(kind: str) -> str:
    """Return the code under which the cluster's status reports a kind of node condition."""
    return str(_MERGED_WARNINGS.get(kind, kind.replace("_", "-")))


def warning_meanings() -> dict[str, str]:
    """Return the meaning of every warning code, in alphabetical order."""
    meanings = {
        warning_code_of(kind): traits.summary
        for kind, traits in KIND_TRAITS.items()
        if traits.is_cluster_warning or kind == ConditionKind.POLICY_FIRING
    }
    return dict(sorted((meanings | {code.value: code.meaning for code in WarningCode}).items()))


_BY_KIND = {
    "member": EventCode.MEMBER_CHANGED,
    "equivocation": EventCode.MEMBER_EQUIVOCATED,
    "pause": EventCode.AGENT_PAUSED,
    "alarm": EventCode.CLUSTER_ALARM,
    "operator": EventCode.OPERATOR_COMMAND,
    "power": EventCode.POWER_NOTICE,
    "heat": EventCode.THERMAL_ACTION,
    "gpu": EventCode.GPU_NOTICE,
    "rca": EventCode.GPU_SLOWED,
    "risk": EventCode.RISK_CHANGED,
    "control": EventCode.CONTROL_NOTICE,
    "policy": EventCode.POLICY_NOTICE,
    "job": EventCode.JOB_CHANGED,
}
# The code for an event's kind and its `step` or `after`. It takes precedence over `_BY_KIND`.
_BY_STATE: dict[tuple[str, str | None], EventCode] = {
    ("self", "alive"): EventCode.AGENT_STARTED,
    ("self", "left"): EventCode.NODE_LEFT,
    ("self", "removed"): EventCode.NODE_REMOVED,
    ("member", "stopped"): EventCode.AGENT_STOPPED,
    ("job", "submitted"): EventCode.JOB_SUBMITTED,
    ("job", "started"): EventCode.JOB_STARTED,
    ("job", "stopping"): EventCode.JOB_STOPPING,
    ("job", "queued again"): EventCode.JOB_REQUEUED,
    ("job", "ended"): EventCode.JOB_ENDED,
    ("job", "reclaimed"): EventCode.JOB_RECLAIMED,
    ("job", "overtaken"): EventCode.JOB_OVERTAKEN,
    ("job", "moving"): EventCode.MIGRATION_ADVANCED,
    ("job", "moved"): EventCode.MIGRATION_COMPLETED,
    ("job", "placed"): EventCode.MIGRATION_COMPLETED,
    ("job", "not moved"): EventCode.MIGRATION_ABORTED,
    ("job", "came back"): EventCode.MIGRATION_RETURNED,
    ("job", "came"): EventCode.MIGRATION_RECEIVED,
    ("job", "declined"): EventCode.MIGRATION_DECLINED,
}


def default_event_code(kind: str, state: str | None) -> EventCode:
    """Return the code that follows from an event's `kind`, and its `step` or `after`."""
    return _BY_STATE.get((kind, state)) or _BY_KIND.get(kind, EventCode.OTHER)


class EventMessage(str):
    """A message with its code. It is a string, so it passes through callbacks that take text."""

    code: EventCode
    rack_change: str | None
    """Identifies a change that every node of a rack reports, so that the timeline shows it once."""

    def __new__(cls, text: str, code: EventCode, rack_change: str | None = None) -> Self:
        """Attach the code to the text."""
        message = super().__new__(cls, text)
        message.code = code
        message.rack_change = rack_change
        return message
