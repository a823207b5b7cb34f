"""What `esnode status` and `esnode diagnostics` say about the setting `ignore_conditions`."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from cluster.rack.conditions import ConditionKind

if TYPE_CHECKING:
    from esnode.cli.checks import Check
    from esnode.readings.schemas.status import NodeStatus

_LINES_MAX = 8


def ignored_entries(status: "NodeStatus") -> set[str]:
    """Return ``KIND:SUBJECT`` of each present condition that the agent ignores."""
    return {
        condition["subject"]
        for condition in status.get("conditions", ())
        if condition.get("kind") == ConditionKind.CONDITION_IGNORED
    }


def ignore_advice(status: "NodeStatus") -> str:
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
        "and reload it (`systemctl reload esnode`, or SIGHUP):"
    )
    return "\n  ".join((head, *lines))


def ignore_checks(configured: Sequence[str], status: "NodeStatus | None") -> Iterator["Check"]:
    """List the entries in force, or the configured ones if no agent runs."""
    from esnode.cli.checks import Check

    in_force = configured if status is None else status.get("ignore_conditions", ())
    for entry in in_force:
        yield Check(subject="ignore_conditions", state="note", detail=entry)
    for entry in configured:
        if entry not in in_force:
            yield Check(
                subject="ignore_conditions",
                state="note",
                detail=f"{entry} is configured here, but the running agent does not have it",
                advice="run `systemctl reload esnode`, or send the agent SIGHUP",
            )
    for condition in status.get("conditions", ()) if status else ():
        if condition["kind"] == ConditionKind.CONDITION_IGNORED:
            yield Check(subject="  present now", state="note", detail=condition["message"])
