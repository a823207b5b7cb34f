"""What `esnode status` and `esnode diagnostics` say about the setting `ignore_conditions`."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from cluster.status.conditions import ConditionKind

if TYPE_CHECKING:
    from esnode.cli.checks import Check
    from esnode.model.documents.status import NodeStatus

_LINES_MAX = 8


def ignored_entries(status: NodeStatus) -> set[str]:
    """Return ``KIND:SUBJECT`` of each present condition that the agent ignores."""
    return {
        condition["subject"]
        for condition in status.get("conditions", ())
        if condition.get("kind") == ConditionKind.CONDITION_IGNORED
    }


def drained_faults_of(status: NodeStatus) -> frozenset[tuple[str, str]]:
    """Return (kind, UUID) of the faults that are notices because their GPU is out of service."""
    from esnode.model.readings.ignoring.drained_gpus import drained_faults

    conditions = status.get("conditions", ())
    uuids = [one["subject"] for one in conditions if one.get("kind") == ConditionKind.GPU_DRAINED]
    return drained_faults(uuids, (), ()) - {(one.get("kind"), one["subject"]) for one in conditions}


def ignored_gpus(status: NodeStatus) -> set[str]:
    """Return the UUIDs of the GPUs whose failed readings the agent ignores."""
    return {
        source["target"]
        for source in status.get("sources", ())
        if source["collector"] == "gpu" and source.get("is_ignored")
    }


def ignore_advice(status: NodeStatus) -> str:
    """Return the lines of esnode.toml that would each end one warning; empty if there is none."""
    conditions = status.get("conditions", ())
    warnings = (condition for condition in conditions if condition["severity"] != "info")
    lines = list(dict.fromkeys(filter(None, (warning.get("ignore_line") for warning in warnings))))
    if not lines:
        return ""
    which = "this line" if len(lines) == 1 else "one of these lines"
    if len(lines) > _LINES_MAX:
        lines[_LINES_MAX:] = [f"(--json has {len(lines) - _LINES_MAX} more)"]
    head = (
        f"To ignore a false or accepted fault, put {which} at the top of the agent's esnode.toml, "
        "in place of an earlier one, and reload it (`systemctl reload esnode`, or SIGHUP):"
    )
    return "\n  ".join((head, *lines))


def ignore_checks(configured: Sequence[str], status: NodeStatus | None) -> Iterator[Check]:
    """List the entries in force, or the configured ones if no agent runs."""
    from esnode.cli.checks import Check

    in_force = configured if status is None else status.get("ignore_conditions", ())
    for entry in in_force:
        advice = "this node has no such GPU; write a whole UUID, or an index"
        advice = advice if status and _names_unknown_gpu(entry, status) else ""
        yield Check(subject="ignore_conditions", state="note", detail=entry, advice=advice)
    for entry in configured:
        if entry not in in_force:
            yield Check(
                subject="ignore_conditions",
                state="note",
                detail=f"{entry} is configured here, but the running agent does not have it",
                advice="run `systemctl reload esnode`, or send the agent SIGHUP. If the agent has "
                "the flag or ESNODE_IGNORE_CONDITIONS, that overrides the file",
            )
    for condition in status.get("conditions", ()) if status else ():
        if condition["kind"] == ConditionKind.CONDITION_IGNORED:
            yield Check(subject="  present now", state="note", detail=condition["message"])


def _names_unknown_gpu(entry: str, status: NodeStatus) -> bool:
    """Whether an entry is for one GPU, but matches neither a GPU nor a present condition."""
    from esnode.model.readings.ignoring.entries import IgnoredConditions
    from esnode.model.readings.ignoring.kinds import DIAGNOSES, Parts

    kind, _, part = entry.partition(":")
    if not part or DIAGNOSES.get(kind) is not Parts.GPUS or entry in ignored_entries(status):
        return False
    gpus = status.get("gpus", ())
    indices = tuple((gpu["uuid"], int(gpu["gpu"])) for gpu in gpus if gpu["gpu"])
    ignored = IgnoredConditions(entries=(entry,), gpu_indices=indices)
    return not any(ignored.covers(kind, gpu["uuid"]) for gpu in gpus)
