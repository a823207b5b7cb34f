"""Finds the GPUs of a job that do not answer. No I/O."""

from esnode.readings.snapshot import Snapshot
from esnode.workloads._model.job import Job


def lost_gpus(job: Job, snapshot: Snapshot) -> str:
    """Name a live job's GPUs that do not answer; empty if there is none."""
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
        return ""
    verb = "does" if len(names) == 1 else "do"
    return f"{', '.join(names)} {verb} not answer; see `esnode status` on the job's node"
