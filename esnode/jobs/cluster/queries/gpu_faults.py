"""The faults of GPUs, as the listings of jobs and of GPUs show them."""

from collections.abc import Collection, Iterable

from cluster.status.conditions import Condition, ConditionKind
from esnode.model.readings.snapshot import Snapshot


def gpu_fault_text(snapshot: Snapshot, uuids: Collection[str]) -> str:
    """Name a job's GPUs that are lost, or else those with a fault; empty if all of them work."""
    gpus = [gpu for gpu in snapshot.gpus if gpu.uuid in uuids]
    lost = [gpu for gpu in gpus if gpu.is_up is False]
    faulty = [
        gpu
        for gpu in gpus
        if any(fault.gpu == gpu.uuid for fault in snapshot.faults)
        and not snapshot.ignored.covers(ConditionKind.GPU_FAULT, gpu.uuid)
    ]
    if not (lost or faulty):
        return ""
    names = ", ".join(gpu.uuid if gpu.index is None else str(gpu.index) for gpu in lost or faulty)
    return f"GPU {names} {'does not answer' if lost else 'has a fault'}; the job may be stuck"


def ignored_kinds(conditions: Iterable[Condition], uuid: str) -> list[str]:
    """Return the kinds of a GPU's present conditions that `ignore_conditions` covers."""
    entries = (
        condition.subject.partition(":")
        for condition in conditions
        if condition.kind == ConditionKind.CONDITION_IGNORED
    )
    return [kind for kind, _, part in entries if part == uuid]
