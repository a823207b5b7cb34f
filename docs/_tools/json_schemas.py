"""Builds the JSON Schema of esnode's documents from their types, for `generate.py`."""

import sys
from collections.abc import Sequence
from typing import Any

import msgspec

from cluster.status.conditions import ConditionDocument
from esnode.insights.accounting.report import Report
from esnode.model.documents.capacity import RackCapacity
from esnode.model.documents.cluster import ClusterStatus
from esnode.model.documents.control import ControlStatus
from esnode.model.documents.power import SitePlanDocument
from esnode.model.documents.status import NodeStatus
from esnode.model.routes.table import DECLARED

DESCRIPTION = """\
Validates a document by its key `schema`. A document of a format that is not listed here passes.
A later release can add keys, and an older agent omits them.
"""

_COMMAND_DOCUMENTS = {
    "esnode.power_capacity/1": RackCapacity,
    "esnode.report/1": Report,
    "esnode.site_plan/1": SitePlanDocument,
}
"""The typed documents that a command builds itself, or to which it adds optional keys."""


def describe_types(
    kinds: Sequence[Any], reference_template: str
) -> tuple[Sequence[dict[str, Any]], dict[str, Any]]:
    """Return a schema for each type, and the definitions to which those refer."""
    # These modules import `ConditionDocument` only for type checking.
    for document in (NodeStatus, ClusterStatus, ControlStatus):
        vars(sys.modules[document.__module__])["ConditionDocument"] = ConditionDocument
    return msgspec.json.schema_components(
        kinds, ref_template=reference_template, schema_hook=_describe_open_value
    )


def _describe_open_value(kind: type) -> dict[str, Any]:
    """Describe `object`, the type of the values in an audit entry."""
    if kind is not object:
        raise NotImplementedError
    return {"description": "Any JSON value."}


def names_format(schema: str) -> dict[str, Any]:
    """Return the JSON Schema of any object whose key `schema` has this value."""
    return {"type": "object", "properties": {"schema": {"const": schema}}, "required": ["schema"]}


def document_types() -> dict[str, list[Any]]:
    """Return the types of each format that has any. Routes can share a format."""
    declared = [(route.schema, route.document) for route in DECLARED if route.schema]
    types: dict[str, list[Any]] = {}
    for schema, kind in dict.fromkeys(declared):
        types.setdefault(schema, []).append(kind)
    types |= {schema: [kind] for schema, kind in _COMMAND_DOCUMENTS.items()}
    return dict(sorted(types.items()))


def describe_documents() -> dict[str, Any]:
    """Return one JSON Schema for all typed documents."""
    types = document_types()
    kinds = list(dict.fromkeys(kind for of_format in types.values() for kind in of_format))
    references, definitions = describe_types(kinds, "#/$defs/{name}")
    reference_of = dict(zip(kinds, references, strict=True))
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "esnode's JSON documents",
        "description": DESCRIPTION,
        "allOf": [
            {"if": names_format(schema), "then": {"anyOf": [reference_of[one] for one in typed]}}
            for schema, typed in types.items()
        ],
        "$defs": definitions,
    }
