"""The inputs and results of root-cause analysis. None means unknown.

Terms:

- A *dip* is a sustained drop below a GPU's usual utilization, clock or throughput.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated

import msgspec

from cluster.base.structs import dataclass
from esnode.model.documents.aiops import IncidentCause, IncidentRow


class Cause(StrEnum):
    """Why a GPU slowed down. Values follow esnode-core's `cause` label."""

    THERMAL = "ThermalThrottling"
    POWER = "PowerThrottling"
    NETWORK = "NetworkLatency"
    KUBERNETES = "KubernetesEvents"
    GPU_FAULT = "GpuFault"
    CPU = "CpuPressure"
    DISK = "DiskPressure"
    MEMORY = "MemoryPressure"
    PREEMPTION = "Preemption"
    MIGRATION = "Migration"
    UNKNOWN = "Unknown"


CONFIDENCE = {
    Cause.THERMAL: 1.0,
    Cause.POWER: 1.0,
    Cause.GPU_FAULT: 1.0,
    Cause.PREEMPTION: 1.0,
    Cause.MIGRATION: 1.0,
    Cause.KUBERNETES: 0.9,
    Cause.NETWORK: 0.8,
    Cause.MEMORY: 0.8,  # above disk, because swapping also loads the disk
    Cause.DISK: 0.7,
    Cause.CPU: 0.7,
    Cause.UNKNOWN: 0.4,
}
"""The highest confidence of each cause, and its `confidence` label. A rank, not a probability."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuSample:
    """One GPU's performance, and the state that explains its clock. Field names are stored."""

    index: int | None = None
    is_lost: bool = False
    utilization_ratio: float | None = None
    clock_hertz: float | None = None
    tokens_per_second: float | None = None
    requests: float | None = None
    """Running and queued requests of the inference server."""
    temperature_celsius: float | None = None
    throttle_reasons: tuple[str, ...] | None = None
    draw_watts: float | None = None
    limit_watts: float | None = None
    limit_source: str = "unknown"
    """See `PowerDevices.limit_source`; also ``emergency``, ``temporary`` or ``fallback``."""
    jobs: tuple[str, ...] = ()
    """Names and IDs of the workloads on the GPU."""
    pids: frozenset[int] = frozenset()
    is_batch: bool = False
    """The workload is expected to keep the GPU busy, unlike a server."""
    steps_per_second: float | None = None
    """Holds its value during an evaluation or a checkpoint."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Signal:
    """Something abnormal that could slow a GPU down."""

    cause: Cause
    key: str
    """Identifies the signal across observations."""
    evidence: str
    next_step: str
    gpu: str = ""
    """Empty if the whole node is affected."""
    level: float | None = None
    """Multiple of the threshold for an ongoing condition; None for a single event."""
    relevance: float = 1.0
    """From 0 to 1: how likely the signal is to concern the GPU. It scales the confidence."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Temperature:
    """The thermal state of a rack peer or of another GPU of this node."""

    celsius: float
    draw_watts: float | None
    is_overheating: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """The node at one time."""

    at_seconds: float
    """Monotonic."""
    unix_seconds: float
    gpus: Mapping[str, GpuSample]
    signals: tuple[Signal, ...] = ()
    rack: Mapping[str, Temperature] | None = None


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """A candidate cause."""

    cause: Cause
    confidence: float
    evidence: str
    next_step: str
    code: str | None = None
    """A `ReasonCode`, if one refines the cause."""


class Incident(msgspec.Struct, kw_only=True):
    """A sustained slowdown of one or more GPUs. Field names are stored and sent to peers."""

    timestamp_ms: int
    ended_ms: int | None = None
    gpus: Annotated[list[str], msgspec.Meta(min_length=1)]
    gpu_indices: list[int]
    jobs: tuple[str, ...]
    symptom: str
    causes: Annotated[list[Finding], msgspec.Meta(min_length=1)]
    """Most likely first."""

    def describe(self) -> IncidentRow:
        """Return the JSON form, which includes the fields of esnode-core."""
        top = self.causes[0]
        return {
            "gpu_id": self.gpus[0],
            "root_cause": str(top.cause),
            "confidence": top.confidence,
            "details": f"{self.symptom}: {top.evidence}",
            "timestamp_ms": self.timestamp_ms,
            "ended_ms": self.ended_ms,
            "gpus": list(self.gpus),
            "gpu_indices": list(self.gpu_indices),
            "jobs": list(self.jobs),
            "symptom": self.symptom,
            "causes": list(map(_describe_finding, self.causes)),
        }


def _describe_finding(finding: Finding) -> IncidentCause:
    return {
        "cause": str(finding.cause),
        "confidence": finding.confidence,
        "evidence": finding.evidence,
        "next_step": finding.next_step,
        "code": finding.code,
    }
