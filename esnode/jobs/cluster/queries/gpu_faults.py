"""The ignored faults of GPUs, as the listing of GPUs shows them."""

from collections.abc import Iterable

from cluster.status.conditions import Condition, ConditionKind


def ignored_kinds(conditions: Iterable[Condition], uuid: str) -> list[str]:
    """Return the kinds of a GPU's present conditions that `ignore_conditions` covers."""
    entries = (
        condition.subject.partition(":")
        for condition in conditions
        if condition.kind == ConditionKind.CONDITION_IGNORED
    )
    return [kind for kind, _, part in entries if part == uuid]
