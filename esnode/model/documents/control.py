"""The documents of `/v1/control`: automatic actions, the audit log, GPU access and alert tests."""

from typing import TYPE_CHECKING, NotRequired, TypedDict

if TYPE_CHECKING:
    from cluster.status.conditions import ConditionDocument


class ControlPause(TypedDict):
    """A pause or a freeze."""

    by: str
    reason: str
    at: str


class ControlFeature(TypedDict):
    """A controller, with its mode and its rate limit."""

    name: str
    summary: str
    mode: str
    configured_mode: str
    tripped: str
    """Why the circuit breaker has tripped; empty if it has not."""
    pause: ControlPause | None
    budget_per_hour: int
    budget_remaining: int


class ProposedAction(TypedDict):
    """What a controller proposes, and why."""

    feature: str
    rule: str
    target: str
    action: str
    expects: str
    about: list[str]
    evidence: list[str]


class ControlDecision(ProposedAction):
    """A recent proposal, and the guardrails' verdict on it."""

    word: str
    is_over: NotRequired[bool]
    line: str
    ticket: str
    age_seconds: float


class ControlLease(TypedDict):
    """A change that is reverted unless its controller renews it."""

    id: str
    feature: str
    kind: str
    target: str
    original: str
    changed: str
    left_seconds: float


class ThermalLimit(TypedDict):
    """A power limit that thermal control holds."""

    gpu: str
    index: NotRequired[int | None]
    word: str
    watts: int | None
    before_watts: int | None
    in_force_watts: int | None
    limited_by: NotRequired[str | None]
    is_returning: bool
    lines: list[str]


class HostAbility(TypedDict):
    """Whether the agent is able to do something that controllers need."""

    name: str
    is_able: bool
    needed_by: list[str]
    reason: str


class ControlStatus(TypedDict):
    """The state of automatic control on one node."""

    schema: str
    trouble: str
    pause: ControlPause | None
    freeze: NotRequired[ControlPause | None]
    features: list[ControlFeature]
    decisions: list[ControlDecision]
    leases: list[ControlLease]
    held_limits: NotRequired[list[ThermalLimit]]
    abilities: NotRequired[list[HostAbility]]
    gpu_indices: NotRequired[dict[str, int | None]]
    conditions: NotRequired[list["ConditionDocument"]]
    unusable_gpus: NotRequired[dict[str, str]]


class AuditEntryList(TypedDict):
    """Entries of the audit log, whose keys depend on their `phase`."""

    schema: str
    entries: list[dict[str, object]]


class GpuAccess(TypedDict):
    """Whether the agent has closed the GPUs."""

    schema: str
    is_released: bool
    is_releasing: bool
    left_seconds: float | None
    open_files: list[str]
    trouble: str
    pid: int


class AbsentGpu(TypedDict):
    """A GPU that the node should have, but that the agent cannot read."""

    uuid: str | None
    message: str


class GpuAcceptance(TypedDict):
    """What `esnode node accept-gpus` would change, or has changed."""

    schema: str
    node: str
    """The node's name, or its hostname outside a cluster."""
    removed_gpus: list[AbsentGpu]
    lost_gpus: list[AbsentGpu]
    """The driver still counts these GPUs, so they stay expected."""
    budget_gpu_count: int | None
    """The number of GPUs that power control expects, if the node has fewer."""


class AlertTestResult(TypedDict):
    """One receiver's answer to a test alert."""

    host: str
    format: str
    is_recognized_by_answer: NotRequired[bool]
    is_accepted: bool
    http_status: int | None
    error: str | None
    answer: str


class AlertTest(TypedDict):
    """The result of a test alert."""

    schema: str
    receivers: list[AlertTestResult]
    gets_cluster_alerts: bool
