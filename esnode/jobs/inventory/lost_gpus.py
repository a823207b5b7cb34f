"""Finds the GPUs of a job that do not answer or are faulty. No I/O."""

from esnode.jobs.model.job import Job
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.gpu_problems import gpu_problems


def lost_gpus(job: Job, snapshot: Snapshot) -> str:
    """Name a live job's GPUs that do not answer, or else a faulty one; empty if there is none."""
    states = {gpu.uuid: gpu for gpu in snapshot.gpus}
    has_losses = bool(snapshot.gpu_inventory and snapshot.gpu_inventory.lost)
    names = []
    for uuid in job.gpus if job.is_live else ():
        gpu = states.get(uuid)
        if gpu is None:
            if has_losses:  # lost before this agent started, so only its UUID is known
                names.append(uuid)
        elif gpu.is_up is False and not gpu.is_driver_busy:
            names.append(uuid if gpu.index is None else f"GPU {gpu.index}")
    if not names:
        return _faulty_gpu(job, snapshot) if job.is_live else ""
    verb = "does" if len(names) == 1 else "do"
    return f"{', '.join(names)} {verb} not answer; see `esnode status` on the job's node"


def _faulty_gpu(job: Job, snapshot: Snapshot) -> str:
    """Name the job's first GPU with a confirmed problem, and that problem."""
    for problem in gpu_problems(snapshot):
        for gpu in snapshot.gpus:
            if problem.is_confirmed and gpu.uuid in problem.gpus and gpu.uuid in job.gpus:
                name = gpu.uuid if gpu.index is None else f"GPU {gpu.index}"
                return f"{name} is faulty: {problem.reason}"
    return ""
