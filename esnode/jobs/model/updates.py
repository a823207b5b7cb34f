"""Applies a user's corrections to a job's spec. No I/O."""

from collections.abc import Mapping
from typing import Any

from cluster.base.structs import replace
from esnode.jobs.model.caller import COMMAND_VARIABLES, UPDATES_VARIABLE, update_count
from esnode.jobs.model.job import Job
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.spec_parser import SpecRefused, document_of, submitted_spec

FIELDS = ("command", "environment", "devices", "cpus", "memory", "time_limit", "retries")
"""The fields that can change. New predecessors, for example, could form a cycle."""
_SECTIONS = ("environment", "devices")


def updated_spec(spec: JobSpec, changes: object) -> JobSpec:
    """Return the spec with some fields of a job file replaced, and one more update counted.

    The keys of a section change one by one, and None removes a key.

    Raises:
        SpecRefused: a field cannot change, or a submission of the result would be refused.
    """
    if not (isinstance(changes, Mapping) and changes):
        raise SpecRefused((f"nothing to change; give any of {', '.join(FIELDS)}",))
    if others := [str(name)[:40] for name in changes if name not in FIELDS]:
        raise SpecRefused((f"{others[0]}: cannot be updated; only {', '.join(FIELDS)} can",))
    document: dict[str, Any] = dict(document_of(spec))
    if "command" in changes:
        stale = dict.fromkeys(COMMAND_VARIABLES)
        document["environment"] = _merged(document.get("environment", {}), stale)
    for name, value in changes.items():
        is_section = name in _SECTIONS and isinstance(value, Mapping)
        document[name] = _merged(document.get(name, {}), value) if is_section else value
    updated = submitted_spec(_merged({}, document))
    count = update_count(spec.environment) + 1
    environment = dict(updated.environment) | {UPDATES_VARIABLE: str(count)}
    return replace(updated, environment=tuple(sorted(environment.items())))


def _merged(old: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in {**old, **changes}.items() if value is not None}


def discarded_step(job: Job, updated: JobSpec) -> int | None:
    """Return the saved step that the training hook would not continue from; None if there is none.

    The hook resumes only a training with the same arguments.
    """
    if job.spec is None or job.checkpoint is None or updated.command == job.spec.command:
        return None
    return job.checkpoint.saved_step
