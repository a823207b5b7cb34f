"""The ignored faults and the drains of GPUs, as the listing of GPUs shows them."""

from collections.abc import Iterable

from cluster.status.conditions import GPU_DRAIN_KINDS, Condition, ConditionKind


def ignored_kinds(conditions: Iterable[Condition], uuid: str) -> list[str]:
    """Return the kinds of a GPU's present conditions that are only notices."""
    entries = (
        condition.subject.partition(":")
        for condition in conditions
        if condition.kind == ConditionKind.CONDITION_IGNORED
    )
    return [kind for kind, _, part in entries if part == uuid]


def drain_of(conditions: Iterable[Condition], uuid: str) -> Condition | None:
    """Return the notice of a GPU's drain."""
    drains = (condition for condition in conditions if condition.kind in GPU_DRAIN_KINDS)
    return next((drain for drain in drains if drain.subject == uuid), None)
