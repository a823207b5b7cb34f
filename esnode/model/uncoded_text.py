"""Derives codes and facts from the text of messages that have no code.

Agents send a code with each message, so that programs need not parse its wording. Records that
earlier releases stored have none, and neither have a few refusals. An event's `rack_change`
identifies a change that every node of a rack reports, so that the timeline shows it once.

This is the only module that may match esnode's own wording. The phrases are those of released
versions: never change them along with a message. Each function prefers a code that is present.
"""

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from esnode.model.coded_reasons import Why, WhyCode
from esnode.model.codes import INTENDED_LIMITS, EventCode, ReasonCode, default_event_code

if TYPE_CHECKING:
    from esnode.model.documents.aiops import IncidentCause
    from esnode.model.documents.events import ClusterEvent
    from esnode.model.documents.migrations import MigrationRow

_LIMIT = r"temporary limit (\S+) of rack (\S+)"
_EVENTS = {
    "power": (
        (EventCode.THROTTLE_CHANGED, r"(\S+): emergency power throttle is now ([\d.]+)%"),
        (EventCode.OVERLOAD_BEGAN, r"(\S+): overload began"),
        (EventCode.OVERLOAD_ENDED, r"(\S+): overload ended"),
        (EventCode.LIMIT_BEGAN, _LIMIT + " began"),
        (EventCode.LIMIT_ENDED, _LIMIT + " ended"),
        (EventCode.GATE_CLOSED, "The power gate is closed"),
        (EventCode.GATE_OPENED, "The power gate is open again"),
        (EventCode.CAP_OBEYED, "The node no longer exceeds its cap"),
        (EventCode.BUDGET_MET, "The node no longer exceeds its continuous budget"),
    ),
    "heat": (
        (EventCode.THERMAL_RECOVERED, r"GPU \S+ is ok, was "),
        (EventCode.THERMAL_CHANGED, r"GPU \S+ is [\w ]+, was "),
    ),
}
"""For each kind of event, its codes and the patterns of their messages. A pattern's groups make up
the event's `rack_change`.
"""
# The code for each phrase with which the description of a slowdown's cause can end.
_CAUSES = {
    "by the rack's power budget": ReasonCode.LIMITED_BY_BUDGET,
    "by the rack's emergency throttle": ReasonCode.LIMITED_BY_THROTTLE,
    "by an efficiency policy": ReasonCode.LIMITED_BY_POLICY,
    "by the job's own request": ReasonCode.LIMITED_BY_JOB,
    "by `esnode power calibrate`": ReasonCode.LIMITED_BY_CALIBRATION,
    "by a program other than esnode": ReasonCode.LIMITED_EXTERNALLY,
}


def is_spec_rejection(reason: str) -> bool:
    """Whether a destination refused a job because it could not parse the spec."""
    return reason.startswith("the destination rejects the job spec")


def rejects_field(code: str, message: str, path: str) -> bool:
    """Whether an agent refused a submission for an unknown field, or for the field at `path`."""
    return code == "bad-spec" and ("unknown field" in message or f"{path}:" in message)


def event_code(event: ClusterEvent) -> str:
    """Return the code of a timeline event."""
    if code := event.get("code"):
        return str(code)
    decoded, _ = decode_event(event)
    return str(decoded)


def decode_event(event: Mapping[str, Any]) -> tuple[EventCode, str | None]:
    """Return the `code` and the `rack_change` of an event that has neither."""
    kind = str(event.get("kind"))
    reason = str(event.get("reason") or "")
    for code, pattern in _EVENTS.get(kind, ()):
        if match := re.match(pattern, reason):
            # A pattern's groups, if it has any, form the `rack_change`.
            return code, " ".join(match.groups()) or None
    if kind == "rca" and is_intended_capping(reason):
        return EventCode.GPU_CAPPED, None
    if kind == "job" and job_step(event).startswith("second copy"):
        return EventCode.REPLACEMENT_ADVANCED, None
    state = job_step(event) if kind == "job" else str(event.get("after"))
    return default_event_code(kind, state), None


def job_step(event: Mapping[str, Any]) -> str:
    """Return the `step` of a job event."""
    if step := event.get("step"):
        return str(step)
    step, _, _ = str(event.get("reason") or "").partition(": ")
    return step


def job_step_reason(event: Mapping[str, Any]) -> str:
    """Return the `step_reason` of a job event. Events up to 0.13.0 have it only after the step."""
    if "step_reason" in event:
        return str(event["step_reason"])
    return str(event.get("reason") or "").removeprefix(job_step(event)).removeprefix(": ")


def cause_code(cause: IncidentCause) -> str | None:
    """Return the code of a slowdown's cause, if it has one."""
    return cause.get("code") or _decode_cause(str(cause.get("evidence", "")))


def _decode_cause(evidence: str) -> str | None:
    return next((code for phrase, code in _CAUSES.items() if evidence.endswith(phrase)), None)


def is_intended_capping(evidence: str) -> bool:
    """Whether a slowdown's evidence names a cap that an operator asked for."""
    return _decode_cause(evidence) in INTENDED_LIMITS


def migration_cause(migration: MigrationRow) -> str:
    """Return why a migration began. The journal keeps only the reason, which starts with that."""
    cause = str(migration.get("cause", "resumed"))
    return str(migration["reason"]).partition(":")[0] if cause == "resumed" else cause


def limit_reason(reason: str) -> Why | None:
    """Return the limit of its own at which a job was stopped, from its stored reason.

    A recovery may have added to that reason.
    """
    if re.match(r"time limit of (\d+ days?, )?\d+:\d\d:\d\d reached", reason):
        return Why.of(WhyCode.TIME_LIMIT)
    return Why.of(WhyCode.GPU_SHARE) if re.match(r"used [^;]* of a shared GPU", reason) else None


def is_time_limit_reason(reason: str) -> bool:
    """Whether a job's stored reason is its time limit."""
    return limit_reason(reason) == Why.of(WhyCode.TIME_LIMIT)


def start_error(text: str) -> str:
    """Return the error in a job's stored reason, or a supervisor's `end`, if the start failed."""
    phrase, _, error = text.partition(": ")
    if phrase != "cannot start":
        return ""
    return error or phrase


BACKUP_PENDING = "no peer has confirmed the backup yet"


def is_backup_pending(unprotected_reason: str | None) -> bool:
    """Whether a job's first backup is merely on its way. No release has a field for that."""
    return unprotected_reason == BACKUP_PENDING
