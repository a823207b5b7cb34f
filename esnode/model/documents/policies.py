"""The documents about efficiency profiles, their policies, and what they save."""

from typing import NotRequired, TypedDict


class ProfileRevision(TypedDict):
    """One revision of a profile."""

    name: str
    source: str
    revision: int
    digest: str
    at: str


class ProfileInForce(ProfileRevision):
    """The revision that applies on this node."""

    version: str | None


class StoredRevision(ProfileRevision):
    """A revision with its text, which is empty for a deletion."""

    by: str
    text: str
    is_in_force: bool


class PolicyHistory(TypedDict):
    """All revisions, oldest first."""

    schema: str
    revisions: list[StoredRevision]


class PolicyChange(ProfileRevision):
    """The revision that a request has stored."""

    schema: str


class PolicyOnGpu(TypedDict):
    """A policy and the value that it tests on one GPU."""

    policy: str
    condition: str
    gpu: str
    index: int | None
    value: float | None


class PolicyRuleState(PolicyOnGpu):
    """Whether a policy fires on one GPU."""

    profile: str
    severity: str
    action: str
    is_alert: bool
    state: str
    detail: str


class PolicyLimit(TypedDict):
    """The limits that policies hold on one GPU."""

    gpu: str
    index: int | None
    power_watts: int | None
    clock_megahertz: int | None
    enforced_watts: NotRequired[int | None]
    limited_by: NotRequired[str | None]


class PolicyStatus(TypedDict):
    """The profiles and policies of one node."""

    schema: str
    mode: str
    blocked: str
    errors: list[str]
    profiles: list[ProfileInForce]
    rules: list[PolicyRuleState]
    limits: list[PolicyLimit]


class DriftState(TypedDict):
    """Whether a node has the cluster's profiles."""

    state: str
    mode: str | None
    detail: str
    firing: NotRequired[dict[str, int] | None]


class NodeDrift(DriftState):
    """One node's `DriftState`."""

    name: str


class PolicyDrift(TypedDict):
    """Every node's profiles, compared with the cluster's."""

    schema: str
    nodes: list[NodeDrift]


class PolicyVerdict(PolicyOnGpu):
    """What a policy would do on one GPU now."""

    verdict: str
    action: str | None


class ProfileDifference(TypedDict):
    """A policy that a profile adds, changes or removes."""

    name: str
    before: str | None
    after: str | None


class _PlanOnNode(TypedDict):
    mode: str
    gpu_count: int
    selected_count: int
    rules: list[PolicyVerdict]
    warnings: list[str]
    blocked: str | None


class NodePolicyPlan(_PlanOnNode):
    """What a cluster profile would do on the node `name`."""

    name: str


class PolicyPlan(_PlanOnNode):
    """What the profile `name` would do on this node; for a cluster profile, on every node."""

    schema: str
    name: str
    dampening_seconds: float
    changes: list[ProfileDifference]
    nodes: NotRequired[list[NodePolicyPlan]]
    unreachable: NotRequired[dict[str, str]]


class EfficiencyFigure(TypedDict):
    """A value, whose `basis` is `measured` or `estimated`."""

    value: float
    basis: str


class NodeEfficiency(TypedDict):
    """A node's energy and output since its agent started."""

    power_watts: EfficiencyFigure | None
    energy_joules: EfficiencyFigure | None
    tokens_per_joule: EfficiencyFigure | None
    saved_joules: EfficiencyFigure | None


class WorkloadUsage(NodeEfficiency):
    """A workload's energy and output."""

    id: str
    name: str
    kind: str
    is_running: bool
    gpus: list[str]
    capped_seconds: EfficiencyFigure | None


class WorkloadTuning(TypedDict):
    """What the power optimizer does for a workload."""

    optimizer: str
    detail: str
    limit_watts: int | None
    saved_ratio: EfficiencyFigure | None
    slowdown_ratio: EfficiencyFigure | None


class WorkloadEfficiency(WorkloadUsage, WorkloadTuning):
    """One workload."""


class EfficiencyStatus(TypedDict):
    """The efficiency of a node and its workloads."""

    schema: str
    node: NodeEfficiency
    jobs: list[WorkloadEfficiency]
