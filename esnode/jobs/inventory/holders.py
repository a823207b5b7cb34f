"""Describes the workloads that use a GPU (its *holders*), for messages to users.

A Slurm job or a pod holds a GPU through an *allocation*, even while it has no process there. The
agent learns of allocations from the scheduler, the kubelet or a job mapping file. That information
may be stale, so the description gives its source and age.
"""

from collections.abc import Sequence

from cluster.base.structs import replace
from esnode.jobs.inventory.workloads import UNMANAGED, Workload
from esnode.model.readings.gpu import ProcessOwner


def owner_of(workload: Workload) -> ProcessOwner:
    """Return the workload's manager and name."""
    return ProcessOwner(kind=workload.manager, name=workload.name)


def declared_user(workload: Workload) -> str:
    """Return the user that the workload's manager names; empty if none. A pod has a namespace."""
    if workload.manager == "kubernetes":
        return workload.id.rpartition("/")[0]
    return workload.tracked.job.user if workload.tracked else workload.labels.get("user", "")


def users_of(workload: Workload, gpu: str) -> list[str]:
    """Return the names or UIDs for which a GPU counts: in lists, the queue and the report."""
    if user := declared_user(workload):
        return [user]
    users = (entry.process.user for entry in workload.processes if entry.gpu == gpu)
    return list(dict.fromkeys(filter(None, users)))


def split_by_user(workload: Workload) -> list[Workload]:
    """Divide a workload that names no user among the users of its processes."""
    if declared_user(workload) or workload.tracked or not workload.processes:
        return [workload]
    gpus_by_user: dict[str, list[str]] = {}
    for gpu in workload.gpus:
        for user in users_of(workload, gpu) or [""]:
            gpus_by_user.setdefault(user, []).append(gpu)
    return [
        replace(workload, gpus=tuple(gpus), labels=workload.labels | {"user": user})
        for user, gpus in gpus_by_user.items()
    ]


def describe_holders(holders: Sequence[Workload], gpu: str) -> str:
    """Name a GPU's first holder, and count the others; empty if there is none."""
    if not holders:
        return ""
    text = _describe(holders[0], gpu)
    if len(holders) > 1:
        text += f" and {len(holders) - 1} more"
    return text.encode(errors="replace").decode()  # process names need not be UTF-8


def allocation_source(workload: Workload) -> str:
    """Say where the workload's allocation comes from, and its age; empty if it has none."""
    if workload.tracked:
        age = workload.listed_age_seconds
        when = "before the agent started" if age is None else _ago(age)
        return f"listed by {workload.kind.title()} {when}"
    for use in workload.uses:
        if use.kind == "hpc":
            return f"job mapping file written {_ago(use.age_seconds + use.file_age_seconds)}"
        if use.kind == "kubernetes" and not use.job_id:
            return f"listed by the kubelet {_ago(use.age_seconds)}"
    return ""


def _describe(workload: Workload, gpu: str) -> str:
    name = owner_of(workload).display_name
    if source := allocation_source(workload):
        return f"{name} ({source})"
    processes = [entry.process for entry in workload.processes if entry.gpu == gpu]
    if not processes:
        return "processes that the agent cannot see" if workload.kind == UNMANAGED else name
    first = processes[0]
    text = f"{first.name or 'a hidden process'} (pid {first.pid})"
    if len(processes) > 1:
        text += f" and {len(processes) - 1} more"
    if first.owner is None and workload.kind == UNMANAGED:
        return f"{text}, which is not an esnode job"
    if first.owner is not None and workload.kind == UNMANAGED:  # left by an ended job
        name = first.owner.display_name
    return f"{text} of {name}"


def _ago(seconds: float) -> str:
    """Round to minutes or more, so that a pending reason does not change every second."""
    if seconds < 60:
        return "in the last minute"
    if seconds < 2 * 3600:
        return f"{seconds // 60:.0f} min ago"
    if seconds < 2 * 86400:
        return f"{seconds // 3600:.0f} h ago"
    return f"{seconds // 86400:.0f} days ago"
