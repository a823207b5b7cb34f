"""Finds a job's processes on GPUs that the job was not given. No I/O."""

from collections.abc import Iterable

from esnode.jobs.inventory.workloads import OWN, Workload
from esnode.jobs.model.job import Job
from esnode.model.readings.snapshot import Snapshot


def stray_process(job: Job, workloads: Iterable[Workload], snapshot: Snapshot) -> str:
    """Name the first such process and its GPU; empty if there is none."""
    indexes = {gpu.uuid: gpu.reading.identity.index for gpu in snapshot.gpus if gpu.reading}
    for workload in workloads:
        if workload.key != (OWN, job.id):
            continue
        for entry in workload.processes:
            if entry.gpu not in job.gpus:
                return (
                    f"{entry.name} uses GPU {indexes[entry.gpu]}, which the job was not given; "
                    "the program must not choose GPUs by itself"
                )
    return ""
