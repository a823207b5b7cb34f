"""`GET /v1/aiops`: the causes of slowdowns, and each GPU's risk of failure."""

from typing import NotRequired, TypedDict


class IncidentCause(TypedDict):
    """A possible cause of a slowdown."""

    cause: str
    confidence: float
    evidence: str
    next_step: str
    code: NotRequired[str | None]


class IncidentRow(TypedDict):
    """A slowdown. The first four keys summarize it as esnode-core does."""

    gpu_id: str
    root_cause: str
    confidence: float
    details: str
    timestamp_ms: int
    ended_ms: int | None
    gpus: list[str]
    gpu_indices: list[int]
    jobs: list[str]
    symptom: str
    causes: list[IncidentCause]


class RiskVerdict(TypedDict):
    """A repair that the vendor's rules require."""

    action: str
    reason: str


class RiskRow(TypedDict):
    """One GPU's risk."""

    gpu_id: str
    index: int | None
    risk_score: int | None
    level: str
    factors: list[str]
    verdicts: list[RiskVerdict]
    unavailable: list[str]
    failure_probability: None


class NodeIncident(IncidentRow):
    """A slowdown, with its node."""

    node: str


class NodeRisk(RiskRow):
    """A GPU's risk, with its node."""

    node: str


class AiopsResults(TypedDict):
    """The results of one node, or of all."""

    schema: str
    rca_events: list[NodeIncident]
    risk_assessments: list[NodeRisk]
    warnings: list[str]
    unreachable: dict[str, str]
