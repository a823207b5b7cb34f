"""Explains a job's placement by re-evaluating all filters and scoring terms.

A running job is evaluated as if it were being scheduled now.
"""

from typing import Any

from cluster.base.structs import replace
from esnode.workloads.job import Job
from esnode.workloads.scheduler.decide import explain_places
from esnode.workloads.scheduler.filters import fit, gpu_refusal
from esnode.workloads.scheduler.machine import NodeCapacity, release
from esnode.workloads.scheduler.packing import level_of
from esnode.workloads.scheduler.request import ResourceRequest

SCHEMA = "esnode.job_explained/1"


def explain_job(
    job: Job, need: ResourceRequest, machine: NodeCapacity | None, now: float
) -> dict[str, Any]:
    """Build the explanation; `machine` is None if there is no telemetry yet."""
    document: dict[str, Any] = {"schema": SCHEMA, "id": job.id, "terms": [], "filters": []}
    if machine is None:
        return document | {
            "filters": [{"rule": "machine", "line": "the node has no telemetry yet"}]
        }
    if job.is_live:
        machine = _without(job, machine)
    fitted = fit(need, machine)
    document["terms"] = [
        {
            "node": row.node,
            "term": row.term,
            "raw": row.raw,
            "unit": row.unit,
            "ratio": round(row.normalised_ratio, 4),
            "weight": row.weight,
            "contribution": round(row.contribution, 4),
        }
        for row in explain_places(need, [machine], now)
    ]
    document["filters"] = [{"rule": one.what, "line": one.line} for one in fitted.refusals]
    document["gpus"] = [
        {
            "gpu": gpu.uuid,
            "index": gpu.index,
            "is_its": gpu.uuid in job.gpus,
            "refusal": gpu_refusal(need, gpu),
            "margin_celsius": gpu.margin_celsius,
        }
        for gpu in machine.gpus
    ]
    packing = fitted.packing
    document["gpus_now"] = [] if packing is None else [gpu.uuid for gpu in packing.gpus]
    document["gpus_share"] = level_of([gpu for gpu in machine.gpus if gpu.uuid in job.gpus])
    return document


def _without(job: Job, machine: NodeCapacity) -> NodeCapacity:
    """Return the node without the job's reservations and power draw."""
    released = release(machine, [job.id])
    if machine.power.bound_watts is not None:
        return released  # under a cap, guaranteed power counts instead of draw
    gpus = (replace(one, draw_watts=one.idle_watts) for one in released.gpus)
    kept = zip(released.gpus, gpus, strict=True)
    own = tuple(idle if gpu.uuid in job.gpus else gpu for gpu, idle in kept)
    return replace(released, gpus=own)
