"""Node conditions: what is wrong with a node, or worth knowing about it.

`KIND_TRAITS` states the effects of each kind. `docs/internals/architecture.md` has the steps for
adding one.
"""

from dataclasses import field
from enum import StrEnum
from typing import NamedTuple, NotRequired, TypedDict

from cluster.base.structs import dataclass, replace
from cluster.migration.causes import Cause
from cluster.status.gpu_facts import GpuFacts, gpu_text


class Severity(StrEnum):
    """Most severe first. Anything above `INFO` makes the node degraded."""

    CRITICAL = "critical"
    WARNING = "warning"
    INFO = "info"


class ConditionKind(StrEnum):
    """The values are a stable interface: they are gossiped, and are metric labels."""

    GPU_FAULT = "gpu_fault"
    GPU_MISSING = "gpu_missing"
    DRIVER_MISMATCH = "driver_mismatch"
    FABRIC_NOT_READY = "fabric_not_ready"
    SUPPLY_FAULT = "supply_fault"
    HARDWARE_FAULT = "hardware_fault"
    HARDWARE_DEGRADED = "hardware_degraded"
    HARDWARE_WEAR = "hardware_wear"
    OVERHEATING = "overheating"
    THERMAL_SLOWDOWN = "thermal_slowdown"
    POWER_GATE_CLOSED = "power_gate_closed"
    POWER_QUARANTINED = "power_quarantined"
    POWER_BUDGET_EXCEEDED = "power_budget_exceeded"
    RACK_OVER_BUDGET = "rack_over_budget"
    POWER_CAP_IGNORED = "power_cap_ignored"
    EMERGENCY_THROTTLE = "emergency_throttle"
    POWER_BRAKE = "power_brake"
    CLUSTER_FAULT = "cluster_fault"
    INVITE_EXPIRING = "invite_expiring"
    POLICY_FIRING = "policy_firing"
    JOB_LIMIT_NOT_APPLIED = "job_limit_not_applied"
    FROZEN = "frozen"
    FREEZE_PENDING = "freeze_pending"
    POWER_LIMIT = "power_limit"
    POWER_LIMIT_UNMET = "power_limit_unmet"
    POWER_FALLBACK = "power_fallback"
    POWER_WITHHELD = "power_withheld"
    POWER_METER_UNUSABLE = "power_meter_unusable"
    WIRING_MISMATCH = "wiring_mismatch"
    CONTROLLER_FAILING = "controller_failing"
    HTTP_UNAVAILABLE = "http_unavailable"
    SERVICE_UNAVAILABLE = "service_unavailable"
    CLOCK_OFFSET = "clock_offset"
    REBOOT_LOOP = "reboot_loop"
    ALERT_UNDELIVERED = "alert_undelivered"
    SCHEDULER_UNAVAILABLE = "scheduler_unavailable"
    GPU_THROTTLE = "gpu_throttle"
    GPU_ECC = "gpu_ecc"
    DISK_BUSY = "disk_busy"
    DISK_LATENCY = "disk_latency"
    NETWORK_DROPS = "network_drops"
    TCP_RETRANSMISSIONS = "tcp_retransmissions"
    SWAP = "swap"
    RESOURCE_LOW = "resource_low"
    FOLDER_HUNG = "folder_hung"
    FAILED_SOURCE = "failed_source"
    STALLED_SOURCE = "stalled_source"
    GPU_EXCLUDED = "gpu_excluded"
    OBSERVE = "observe"
    RATE_LIMITED = "rate_limited"
    GPU_TOO_HOT = "gpu_too_hot"
    POWER_CAPPED = "power_capped"
    POWER_SHORTAGE = "power_shortage"
    CONTROL_PAUSED = "control_paused"
    GPUS_RELEASED = "gpus_released"
    USERS_REFUSED = "users_refused"
    SITE_LIMITED = "site_limited"
    OVER_ENVELOPE = "over_envelope"
    AGENT_STOPPED = "agent_stopped"
    DRAINING = "draining"
    DRAINED = "drained"
    GPU_DRAINING = "gpu_draining"
    GPU_DRAINED = "gpu_drained"
    MOVING = "moving"
    SCHEDULER_DRAINED = "scheduler_drained"
    SCHEDULER_BLOCKED = "scheduler_blocked"
    FAN_ABSENT = "fan_absent"
    CONDITION_IGNORED = "condition_ignored"


class KindTraits(NamedTuple):
    """What all conditions of one kind have in common."""

    severity: Severity
    summary: str
    """Shown in place of a message that was not gossiped."""
    is_cluster_warning: bool = False
    """Whether `esnode cluster status` lists it among the warnings."""
    has_flag: bool = True
    """Whether it is also gossiped in its short form, `Condition.flag`."""
    excludes_gpus: bool = False
    """Whether the affected GPUs get no new esnode job, in any control mode."""
    drain_cause: Cause | None = None
    """Set if the node is drained in Slurm or Kubernetes."""
    migration_cause: Cause | None = None
    """Set if running jobs move away."""
    event_kind: str = ""
    """Set if the timeline shows the start and the end as a fault."""
    is_agent_fault: bool = False
    """Whether a part of the agent does not work, so that `esnode diagnostics` fails."""


_K = ConditionKind
_CRITICAL = Severity.CRITICAL
_WARNING = Severity.WARNING
_INFO = Severity.INFO
# Each entry starts with the kind's severity and its summary.
KIND_TRAITS: dict[str, KindTraits] = {
    _K.GPU_FAULT: KindTraits(
        _CRITICAL,
        "A GPU needs a reset, reboot or repair",
        is_cluster_warning=True,
        excludes_gpus=True,
        drain_cause=Cause.FAULT,
        migration_cause=Cause.FAULT,
        event_kind="gpu",
    ),
    _K.DRIVER_MISMATCH: KindTraits(
        _CRITICAL,
        "New processes cannot use the GPU driver",
        is_cluster_warning=True,
        excludes_gpus=True,
        drain_cause=Cause.DRIVER,
        event_kind="gpu",
    ),
    _K.FABRIC_NOT_READY: KindTraits(
        _CRITICAL,
        "The NVLink fabric is not ready; check Fabric Manager",
        is_cluster_warning=True,
        excludes_gpus=True,
        drain_cause=Cause.FABRIC,
        event_kind="gpu",
    ),
    _K.POWER_CAP_IGNORED: KindTraits(
        _CRITICAL, "Ignores its cap in an overloaded rack", is_cluster_warning=True
    ),
    _K.RACK_OVER_BUDGET: KindTraits(_CRITICAL, "The rack is over its budget", has_flag=False),
    _K.CLUSTER_FAULT: KindTraits(
        _CRITICAL,
        "The node's cluster membership is impaired",
        is_cluster_warning=True,
        is_agent_fault=True,
    ),
    _K.POWER_BUDGET_EXCEEDED: KindTraits(
        _CRITICAL, "The node exceeds its continuous budget", is_cluster_warning=True
    ),
    _K.POWER_LIMIT_UNMET: KindTraits(
        _CRITICAL,
        "The rack does not meet a temporary limit or its fallback",
        is_cluster_warning=True,
    ),
    _K.POWER_QUARANTINED: KindTraits(
        _CRITICAL, "The node's power ledger is quarantined", is_cluster_warning=True
    ),
    _K.GPU_MISSING: KindTraits(
        _WARNING, "A GPU is missing", is_cluster_warning=True, event_kind="gpu"
    ),
    _K.POWER_FALLBACK: KindTraits(
        _WARNING, "A feed is not known to work: fallback in force", is_cluster_warning=True
    ),
    _K.WIRING_MISMATCH: KindTraits(
        _WARNING, "A PDU's currents contradict the rack's stated wiring", is_cluster_warning=True
    ),
    _K.OVERHEATING: KindTraits(_WARNING, "A GPU is overheating", is_cluster_warning=True),
    _K.THERMAL_SLOWDOWN: KindTraits(
        _WARNING, "A GPU is in thermal slowdown", is_cluster_warning=True
    ),
    _K.POWER_GATE_CLOSED: KindTraits(
        _WARNING,
        "The node's power cap is not in force",
        is_cluster_warning=True,
        drain_cause=Cause.GATE,
    ),
    _K.GPUS_RELEASED: KindTraits(_WARNING, "The GPUs were released", is_cluster_warning=True),
    _K.USERS_REFUSED: KindTraits(
        _WARNING, "The node refuses the jobs of the cluster's users", is_cluster_warning=True
    ),
    _K.CONTROLLER_FAILING: KindTraits(
        _WARNING, "A controller is failing", is_cluster_warning=True, is_agent_fault=True
    ),
    _K.HTTP_UNAVAILABLE: KindTraits(
        _WARNING,
        "The agent cannot serve its listen address",
        is_cluster_warning=True,
        is_agent_fault=True,
    ),
    _K.SERVICE_UNAVAILABLE: KindTraits(
        _WARNING, "A part of the agent cannot start", is_cluster_warning=True, is_agent_fault=True
    ),
    _K.CLOCK_OFFSET: KindTraits(_WARNING, "The node's clock is wrong", is_cluster_warning=True),
    _K.REBOOT_LOOP: KindTraits(_WARNING, "The node keeps rebooting", is_cluster_warning=True),
    _K.ALERT_UNDELIVERED: KindTraits(
        _WARNING, "Alerts do not reach a receiver", is_cluster_warning=True
    ),
    _K.SCHEDULER_UNAVAILABLE: KindTraits(
        _WARNING, "Slurm or Kubernetes is unavailable", is_cluster_warning=True, is_agent_fault=True
    ),
    _K.POWER_BRAKE: KindTraits(
        _WARNING,
        "The power brake slows a GPU",
        is_cluster_warning=True,
        excludes_gpus=True,
        drain_cause=Cause.BRAKE,
        event_kind="power",
    ),
    _K.SUPPLY_FAULT: KindTraits(
        _WARNING,
        "A power supply has failed or is missing",
        is_cluster_warning=True,
        event_kind="power",
    ),
    _K.HARDWARE_FAULT: KindTraits(
        _WARNING,
        "A drive, RAID array or DIMM is failing",
        is_cluster_warning=True,
        event_kind="alarm",
    ),
    _K.HARDWARE_DEGRADED: KindTraits(
        _WARNING,
        "A link, fabric, fan or drive works worse than it should",
        is_cluster_warning=True,
        event_kind="alarm",
    ),
    _K.INVITE_EXPIRING: KindTraits(
        _WARNING, "An invite for new nodes expires soon", is_cluster_warning=True
    ),
    _K.POLICY_FIRING: KindTraits(_INFO, "A policy is firing"),
    _K.GPU_THROTTLE: KindTraits(_WARNING, "A GPU has reduced its clocks"),
    _K.GPU_ECC: KindTraits(_WARNING, "A GPU has memory errors", is_cluster_warning=True),
    _K.DISK_BUSY: KindTraits(_WARNING, "A disk is saturated"),
    _K.DISK_LATENCY: KindTraits(_WARNING, "A disk is slow"),
    _K.NETWORK_DROPS: KindTraits(_WARNING, "A network interface drops packets"),
    _K.TCP_RETRANSMISSIONS: KindTraits(_WARNING, "TCP retransmits many segments"),
    _K.SWAP: KindTraits(_WARNING, "The node is swapping"),
    _K.RESOURCE_LOW: KindTraits(
        _WARNING, "Disk space, inodes, memory or processes run low", is_cluster_warning=True
    ),
    _K.FOLDER_HUNG: KindTraits(_WARNING, "A job's folder does not answer", is_cluster_warning=True),
    _K.FAILED_SOURCE: KindTraits(_WARNING, "A collector is failing", is_cluster_warning=True),
    _K.STALLED_SOURCE: KindTraits(
        _WARNING, "A collector is not responding", is_cluster_warning=True
    ),
    _K.GPU_EXCLUDED: KindTraits(
        _INFO, "A hot or failing GPU gets no new jobs", is_cluster_warning=True
    ),
    _K.HARDWARE_WEAR: KindTraits(_INFO, "A drive or GPU shows wear, but works", has_flag=False),
    _K.POWER_METER_UNUSABLE: KindTraits(
        _INFO, "A meter is unusable under a peak", is_cluster_warning=True
    ),
    _K.OBSERVE: KindTraits(
        _INFO, "A controller would act, but is in observe mode", is_cluster_warning=True
    ),
    _K.RATE_LIMITED: KindTraits(
        _INFO, "A controller exceeded its hourly limit", is_cluster_warning=True
    ),
    _K.GPU_TOO_HOT: KindTraits(
        _INFO,
        "A GPU is hot enough to evacuate",
        has_flag=False,
        drain_cause=Cause.HEAT,
        migration_cause=Cause.HEAT,
    ),
    _K.EMERGENCY_THROTTLE: KindTraits(
        _INFO, "An emergency throttle lowers the caps after an overload", has_flag=False
    ),
    _K.FROZEN: KindTraits(_INFO, "The node is frozen: no trading, migration or policies"),
    _K.FREEZE_PENDING: KindTraits(_INFO, "The frozen node has not reached its fixed limits"),
    _K.POWER_CAPPED: KindTraits(_INFO, "A GPU runs at its power cap, as intended"),
    _K.POWER_WITHHELD: KindTraits(_INFO, "An absent node holds power that others need"),
    _K.POWER_LIMIT: KindTraits(_INFO, "The rack is under a temporary power limit"),
    _K.JOB_LIMIT_NOT_APPLIED: KindTraits(_INFO, "A job's own limit is not applied", has_flag=False),
    _K.POWER_SHORTAGE: KindTraits(
        _INFO, "Power demand exceeds the node's cap", has_flag=False, migration_cause=Cause.SHORTAGE
    ),
    _K.CONTROL_PAUSED: KindTraits(_INFO, "Automatic actions are paused", is_cluster_warning=True),
    _K.SITE_LIMITED: KindTraits(
        _INFO, "Only GPU limits set outside esnode slow the work", is_cluster_warning=True
    ),
    _K.OVER_ENVELOPE: KindTraits(_INFO, "The node draws more than its power envelope"),
    _K.AGENT_STOPPED: KindTraits(_INFO, "The agent was stopped cleanly"),
    _K.DRAINING: KindTraits(_INFO, "The node is being drained"),
    _K.DRAINED: KindTraits(_INFO, "The node is drained"),
    _K.GPU_DRAINING: KindTraits(
        _INFO, "A GPU is being drained, and is still in use", is_cluster_warning=True
    ),
    _K.GPU_DRAINED: KindTraits(_INFO, "A GPU is drained", is_cluster_warning=True),
    _K.MOVING: KindTraits(_INFO, "A job is migrating from the node"),
    _K.SCHEDULER_DRAINED: KindTraits(_INFO, "The node is drained in Slurm or Kubernetes"),
    _K.SCHEDULER_BLOCKED: KindTraits(_INFO, "A drain or migration in the scheduler is held back"),
    _K.FAN_ABSENT: KindTraits(_INFO, "A fan is dead or absent", has_flag=False),
    _K.CONDITION_IGNORED: KindTraits(
        _INFO, "A fault is in ignore_conditions, or its GPU is drained", has_flag=False
    ),
}
GATE_CLOSED_PREFIX = "The power gate is closed: "
"""Precedes the gate's reason in the message of `POWER_GATE_CLOSED`."""
GPU_DRAIN_KINDS = (_K.GPU_DRAINING, _K.GPU_DRAINED)
SHARED_VOLUME_PREFIX = "volume:"
"""Begins the subject of `RESOURCE_LOW` for a network file system, which other nodes mount too."""
_CONTROLLER_KINDS = (_K.CONTROLLER_FAILING, _K.OBSERVE, _K.RATE_LIMITED)


class ConditionDocument(TypedDict):
    """A condition as JSON. `flag` and `text` are the keys of 0.2.0."""

    kind: str
    severity: str
    since_unix_seconds: int | None
    subject: str
    message: str
    flag: str
    text: str
    ignore_line: NotRequired[str]
    """The line of esnode.toml that ignores the condition. Only the node itself reports it."""
    gpu_index: NotRequired[int]
    """Of a condition of one GPU, as are the next three."""
    xid: NotRequired[int]
    temperature_celsius: NotRequired[int]
    is_cooling: NotRequired[bool]


@dataclass(frozen=True, slots=True, kw_only=True)
class Condition:
    """One condition of a node, identified by its kind and subject."""

    kind: str
    """A `ConditionKind`, unless a newer agent sent it."""
    severity: Severity
    since_unix_seconds: int | None = None
    """On the node's own clock; None if unknown. Restarts with the agent."""
    subject: str = ""
    """A GPU's UUID, a controller, a device or a job; empty for the whole node."""
    message: str = ""
    cause: str = field(default="", repr=False)
    """The end of the message, for views that word the rest themselves."""
    symptom: str = field(default="", repr=False)
    """The message without its remedy, if it has one. Not gossiped."""
    ignore_entries: tuple[str, ...] = field(default=(), repr=False)
    """The entries of `ignore_conditions` that end the alarm, if not its kind and subject."""
    ignore_line: str = field(default="", repr=False)
    """The line of esnode.toml that ignores the condition, if any does. Not gossiped."""
    gpu: GpuFacts | None = field(default=None, repr=False)
    """Set if the condition is about one GPU whose index is known."""

    @classmethod
    def of(cls, kind: str, message: str = "", subject: str = "") -> Condition:
        """Build a condition of a known kind, with that kind's severity."""
        traits = KIND_TRAITS[kind]
        return cls(
            kind=str(kind),
            severity=traits.severity,
            subject=subject,
            message=message or traits.summary,
        )

    def with_remedy(self, remedy: str) -> Condition:
        """Add to the message what an operator should do."""
        return replace(self, message=f"{self.text}; {remedy}", symptom=self.text)

    @property
    def flag(self) -> str:
        """The short form, which is gossiped even if the whole condition does not fit."""
        return f"{self.kind}:{self.subject}" if self.kind in _CONTROLLER_KINDS else self.kind

    @property
    def text(self) -> str:
        """The message, or else a description of the kind."""
        return self.message or coded_text(self.kind, self.gpu)

    @property
    def rank(self) -> int:
        """Sorts the most severe first."""
        return list(Severity).index(self.severity)

    def describe(self) -> ConditionDocument:
        """Return the condition as JSON."""
        document: ConditionDocument = {
            "kind": self.kind,
            "severity": self.severity.value,
            "since_unix_seconds": self.since_unix_seconds,
            "subject": self.subject,
            "message": self.text,
            "flag": self.flag,
            "text": self.text,
        }
        if self.ignore_line:
            document["ignore_line"] = self.ignore_line
        if gpu := self.gpu:
            document["gpu_index"] = gpu.gpu_index
            if gpu.xid is not None:
                document["xid"] = gpu.xid
            if gpu.celsius is not None:
                document["temperature_celsius"] = gpu.celsius
            if gpu.is_cooling:
                document["is_cooling"] = True
        return document


def coded_text(kind: str, gpu: GpuFacts | None) -> str:
    """Word a condition from its kind and its typed fields alone, which hold no name."""
    traits = KIND_TRAITS.get(kind)
    summary = kind if traits is None else traits.summary
    return summary if gpu is None else gpu_text(gpu, kind, summary)


def coded_text_of(document: ConditionDocument) -> str:
    """As `coded_text`, for a condition's document."""
    gpu = None
    if "gpu_index" in document:
        gpu = GpuFacts(
            document["gpu_index"],
            document.get("xid"),
            document.get("temperature_celsius"),
            document.get("is_cooling", False),
        )
    return coded_text(document["kind"], gpu)
