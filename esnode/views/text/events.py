"""Describes cluster events."""

from esnode.base.text import UNKNOWN
from esnode.model.documents.events import ClusterEvent
from esnode.model.uncoded_text import job_step, job_step_reason
from esnode.views.text.cluster_text import cell_text

_CAUSES = {
    "ThermalThrottling": "thermal throttling",
    "PowerThrottling": "power throttling",
    "NetworkLatency": "network latency",
    "KubernetesEvents": "Kubernetes events",
    "GpuFault": "GPU fault",
    "CpuPressure": "CPU pressure",
    "DiskPressure": "disk pressure",
    "MemoryPressure": "memory pressure",
    "Preemption": "preemption",
    "Migration": "migration",
    "Unknown": "unknown cause",
}


def cause_text(cause: object) -> str:
    """Return the plain name of a slowdown's `cause` label."""
    return _CAUSES.get(str(cause), cell_text(cause))


def what_and_why(event: ClusterEvent) -> tuple[str, str]:
    """Return an event's headline and its detail."""
    kind = cell_text(event.get("kind"))
    reason = cell_text(event.get("reason"))
    if kind == "job":
        step = cell_text(job_step(event))
        why = job_step_reason(event)
        return f"job {cell_text(event.get('subject'))} {step}", why and cell_text(why)
    why = "" if reason == UNKNOWN else reason
    before = event.get("before")
    after = event.get("after")
    if after is None:
        return kind, why
    if kind == "rca":
        return f"slowdown: {cause_text(after)}", why
    change = cell_text(after) if before is None else f"{cell_text(before)} -> {cell_text(after)}"
    return (change if kind in ("member", "self") else f"{kind} {change}"), why
