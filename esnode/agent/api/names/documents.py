"""Removes the names of users and jobs from a JSON document, by the document's type.

Any sentence about a job can hold its name. In the types that describe jobs or people's actions,
every string is therefore hidden unless its key is listed here. A name can look like a number or a
time, so the key decides, and not the value. A new key of such a type is hidden until it is listed.
"""

import typing
from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import Any, cast

from cluster.status.conditions import KIND_TRAITS, ConditionDocument, coded_text_of
from esnode.agent.api.names.identifiers import is_generated_id, is_job_identifier
from esnode.model import coded_reasons
from esnode.model.hidden_names import HIDDEN

_JOB = (
    "state phase result stopped_state last_state scheduler limited_by engine kind node node_name "
    "submitted_at started_at ended_at expected_start_at progress_lost_at promised_by oom_warning "
    "gpus replaces from_node to_node to_node_id backup_node "
    "why_code reason_code wait_code requeued_at"
)
_EVENT = "kind code node seen_by before after at subject_id step record"
_INCIDENT = "symptom root_cause node gpu_id gpus"
SAFE_KEYS = {
    **dict.fromkeys(("JobSummary", "JobDocument", "ClusterJob", "ListedJobRow", "FoundJob"), _JOB),
    **dict.fromkeys(("IncidentRow", "NodeIncident"), _INCIDENT),
    "BlockedMigrationRow": "cause job",
    "CheckpointProgress": "status",
    "ClusterEvent": _EVENT,
    "ClusterWarning": "code severity subject",
    "ConditionDocument": "kind severity flag",
    "ControlDecision": "action feature word ticket",
    "ControlLease": "feature kind original changed",
    "ControlPause": "at",
    "GpuJobRow": "kind uuid mig_uuid",
    "GpuProcessRow": "kind",
    "HeldJobBackup": "",
    "IncidentCause": "cause code",
    "JobConflict": "phase",
    "JobDirectory": "",
    "JobLocation": "phase node node_name from_node to_node to_name progress_lost_at",
    "JobReadiness": "state code",  # the code of an error response
    "LoggedRecord": "written_at",
    "MigrationRow": "cause outcome step job decision to_node to_name began_at ended_at down_since",
    "OtherWorkload": "kind gpus",
    "ProcessOwnerRow": "kind",
    "ReplacementRow": "stage job copy to_name began_at",
    "ReportRow": "kind currency nodes",
    "ReservationRow": "job from_node from_name",
    "SchedulerCondition": "flag severity",
    "SchedulerMigration": "cause step began_at",
    "SpecDocument": "",
    "UserGpus": "",
    "UserLimitsRow": "",
    "VerdictJob": "node",
    "WorkRow": "kind",
    "WorkloadEfficiency": "kind gpus",
}
"""For each type that describes jobs or people's actions, the keys whose strings hold no name."""
_JOB_ID_KEYS = ("id", "job", "job_id", "job_ids", "gang")
"""These identify a job. The ID of a pod or a container is its name."""
_OWNER_TYPES = ("OtherWorkload", "ProcessOwnerRow", "WorkRow")
"""Their `name` identifies a job in the same way."""
_MIXED_KEYS = ("subject", "target", "about", "jobs")
"""These can hold a job's name, or else the ID of a job or a GPU."""
_CODED_KEYS = {"why": "why", "why_not_free": "why", "reason": "reason", "waits": "wait"}
"""For each text that can have a code, the prefix of the keys of that code and its fields."""
NAMING_KEYS = {
    "ClusterJobList": "warning",
    "DeviceStatus": "set_by",
    "FoundJobs": "warning",
    "FreezeStatus": "operator reason",
    "GpuEvent": "process text",
    "GpuRow": "jobs job_ids users why_not_free why_fields drain_reason",
    "LimitDocument": "operator reason",
    "NodeJobList": "trouble",
    "PolicyRuleState": "detail",
    "SchedulerStatus": "gang foreign_drain",
    "ServingReserveStatus": "reason",
    "SlotStatus": "gang",
    "ThermalLimit": "lines",
}
"""For the other types, the keys that can hold a name."""


def without_names(value: Any, kind: object, own_user: str | None = None) -> Any:
    """Return a decoded document of this type without names, except in the jobs of `own_user`."""
    if isinstance(value, list):
        return [without_names(item, kind, own_user) for item in value]
    if not isinstance(value, dict) or (own_user is not None and value.get("user") == own_user):
        return value
    for document_type in _document_types(kind):
        value = _without_names_in(value, document_type, own_user)
    if value_type := _mapping_value_type(kind):
        value = {key: without_names(item, value_type, own_user) for key, item in value.items()}
    return value


def _without_names_in(document: dict[str, Any], kind: type, own_user: str | None) -> dict[str, Any]:
    hints = _hints(kind)
    safe_keys = SAFE_KEYS.get(kind.__name__)
    naming_keys = NAMING_KEYS.get(kind.__name__, "").split()
    result = {}
    for key, value in document.items():
        hint = hints.get(key, str)
        may_name = key in naming_keys or (safe_keys is not None and key not in safe_keys.split())
        if may_name and key != "schema" and _holds_free_text(hint):
            result[key] = _hidden(value, partial(_shown_part, kind.__name__, document, key))
        else:
            result[key] = without_names(value, hint, own_user)
    return result | _neutral_texts(kind.__name__, document) | _coded_texts(document)


def _coded_texts(document: dict[str, Any]) -> dict[str, Any]:
    """Return the wording and the fields of each coded reason, in which only names are hidden."""
    result: dict[str, Any] = {}
    for key, prefix in _CODED_KEYS.items():
        if document.get(key) and (code := document.get(f"{prefix}_code")):
            why = coded_reasons.without_names(code, document.get(f"{prefix}_fields", {}))
            text = why.text or HIDDEN
            result[key] = [text] if isinstance(document[key], list) else text
            result[f"{prefix}_fields"] = dict(why.fields)
    return result


def _neutral_texts(kind: str, document: dict[str, Any]) -> dict[str, str]:
    """Return what can be said in place of a hidden message."""
    if kind == "ConditionDocument" and document["kind"] in KIND_TRAITS:
        text = coded_text_of(cast("ConditionDocument", document))
        return {"message": text, "text": text}
    if kind == "ClusterWarning":
        traits = KIND_TRAITS.get(document["code"].replace("-", "_"))
        return {"text": traits.summary if traits else document["code"].replace("-", " ")}
    if kind == "ClusterEvent" and document["kind"] in ("member", "self"):
        return {"subject": document["subject"]}  # a node
    if kind == "ReportRow" and document.get("kind") in ("node", "rack", "day"):
        return {"name": document["name"]}
    return {}


def _shown_part(kind: str, document: dict[str, Any], key: str, text: str) -> str:
    """Return the part of a key's text that holds no name; empty if there is none."""
    if key in _JOB_ID_KEYS or (key == "name" and kind in _OWNER_TYPES):
        manager = document.get("scheduler") or document.get("kind")
        return text if is_job_identifier(text, manager) else ""
    return text if key in _MIXED_KEYS and is_generated_id(text) else ""


def _hidden(value: Any, shown_part: Callable[[str], str]) -> Any:
    if isinstance(value, str):
        return value and (shown_part(value) or HIDDEN)
    if isinstance(value, list):
        return [_hidden(item, shown_part) for item in value]
    return {} if isinstance(value, dict) else value


@cache
def _hints(kind: type) -> dict[str, Any]:
    # The documents import that type only for mypy, to keep the commands' start short.
    return typing.get_type_hints(kind, localns={"ConditionDocument": ConditionDocument})


def _parts(hint: object) -> Iterator[object]:
    """Yield the types within unions and lists. A mapping is one part."""
    arguments = typing.get_args(hint)
    if not arguments or typing.get_origin(hint) in (dict, typing.Literal):
        yield hint
    else:
        for argument in arguments:
            yield from _parts(argument)


@cache
def _document_types(hint: object) -> tuple[type, ...]:
    return tuple(
        part for part in _parts(hint) if isinstance(part, type) and typing.is_typeddict(part)
    )


@cache
def _mapping_value_type(hint: object) -> object:
    mappings = (part for part in _parts(hint) if typing.get_origin(part) is dict)
    return next((typing.get_args(mapping)[1] for mapping in mappings), None)


@cache
def _holds_free_text(hint: object) -> bool:
    """Whether a value can hold any string, unlike a number, a fixed word or a typed document."""
    return any(
        part in (str, Any, object) or typing.get_origin(part) is dict for part in _parts(hint)
    )
