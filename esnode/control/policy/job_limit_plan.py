"""Decides which GPUs get the power limit that their job asks for. No I/O.

A power limit applies to a whole GPU, so a job gets one only on the GPUs that it uses alone.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from esnode.jobs.inventory.workloads import OWN, Workload
from esnode.model.readings.helper_pods import is_reservation
from esnode.model.readings.snapshot import GpuJob, Snapshot

_SLURM_UNITS = ("slurmd.service", "slurmstepd.scope")
"""Without cgroup tracking, a Slurm job's processes belong to these units."""


class LimitRequest(NamedTuple):
    """A workload's request, and the GPUs that it may limit."""

    workload: Workload
    watts: int | None
    """None if the value is invalid."""
    gpus: tuple[str, ...]
    refusals: dict[str, str]
    """The reason for each other GPU. The key is empty if the reason applies to all."""


def plan_limits(snapshot: Snapshot, workloads: Sequence[Workload]) -> list[LimitRequest]:
    """Return a request for each workload that asks for a limit."""
    requests = []
    for workload in workloads:
        watts = None
        error = ""
        if workload.tracked:
            job = workload.tracked.job
            watts = job.power_limit_watts
            error = job.power_limit_error
        elif workload.job and workload.job.spec:
            watts = workload.job.spec.power_limit_watts
        if error:
            # The error concerns the whole request, so its key names no GPU.
            requests.append(LimitRequest(workload, None, (), {"": error}))
        elif watts:
            reasons = {
                gpu: _why_shared(gpu, workload, snapshot, workloads) for gpu in workload.gpus
            }
            exclusive_gpus = tuple(gpu for gpu, reason in reasons.items() if not reason)
            refusals = {gpu: reason for gpu, reason in reasons.items() if reason}
            requests.append(LimitRequest(workload, watts, exclusive_gpus, refusals))
    return requests


def has_left(workload: Workload, snapshot: Snapshot, local_jobs: Collection[str]) -> bool:
    """Decide without the scheduler whether its job has ended. Missing data is no evidence.

    `local_jobs` are the jobs with a step on this node; empty if there are none, or unknown.
    """
    uses = [use for use in snapshot.gpu_jobs.jobs if use.uuid in workload.gpus]
    if any(_is_of(use, workload) for use in uses):
        return False
    # Use the best evidence available: Slurm's local steps, then the kubelet's list of pods, and
    # otherwise whether the job's GPUs have no work processes.
    if workload.kind == "slurm" and local_jobs:
        return _names(workload).isdisjoint(local_jobs)
    kubelet = [source.state for source in snapshot.sources if source.collector == "kubelet"]
    if workload.kind == "kubernetes" and kubelet and set(kubelet) != {"unavailable"}:
        return set(kubelet) == {"ok"}
    readings = [gpu.reading for gpu in snapshot.gpus if gpu.uuid in workload.gpus]
    return bool(readings) and all(
        reading and reading.processes is not None and not reading.work_processes
        for reading in readings
    )


def _why_shared(
    gpu: str, workload: Workload, snapshot: Snapshot, workloads: Sequence[Workload]
) -> str:
    """Return why the workload does not hold the GPU alone; empty if it does."""
    uses = [
        use for use in snapshot.gpu_jobs.jobs if use.uuid == gpu and not is_reservation(use.pod)
    ]
    reading = next((state.reading for state in snapshot.gpus if state.uuid == gpu), None)
    if (reading and reading.is_mig_enabled) or any(use.mig_uuid for use in uses):
        return "the GPU is in MIG mode"
    if any(use.is_time_sliced for use in uses):
        return "the GPU is time-sliced"
    if workload.tracked and workload.tracked.job.gpu_count == 0:
        return "the job is not allocated a whole GPU"
    # The listing trusts the scheduler, which may not know a GPU's newest user yet.
    others = [use.name for use in uses if use.kind != OWN and not _is_of(use, workload)]
    others += [
        other.name
        for other in workloads
        if (other.job or other.tracked) and other.key != workload.key and gpu in other.gpus
    ]
    if workload.kind == "slurm":
        others = [name for name in others if name not in _SLURM_UNITS]
    return f"the GPU is shared with {min(others)}" if others else ""


def _names(workload: Workload) -> set[str]:
    """Return the IDs under which the GPU telemetry may list a workload."""
    return {workload.id, workload.tracked.job.cgroup_id} if workload.tracked else {workload.id}


def _is_of(use: GpuJob, workload: Workload) -> bool:
    """Whether a use of a GPU belongs to the workload."""
    return use in workload.uses or not _names(workload).isdisjoint((use.name, use.job_id))
