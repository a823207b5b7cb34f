"""Builds the OpenAPI description from `api.toml` and the document types, for `generate.py`."""

import re
from collections.abc import Callable
from typing import Any, NotRequired, TypedDict

import msgspec
from json_schemas import describe_types, names_format

from esnode import __version__
from esnode.model.routes.cluster import READ_FROM_NODE
from esnode.model.routes.jobs import FORWARD_REQUEST
from esnode.model.routes.route import Route
from esnode.model.routes.table import DECLARED, ROUTES

DESCRIPTION = """\
An agent serves HTTP on TCP and on its control socket, `STATE_DIR/agent.sock`. Operations with
`x-esnode-access: socket` exist only on the socket; those with `token` need the socket or a bearer
token. `x-esnode-role` is the least role that a caller on the socket needs. A later release can add
keys to a document, and an older agent omits them.
"""

_FIELD_TYPES: dict[str, Any] = {
    "string": str,
    "integer": int,
    "number": float,
    "boolean": bool,
    "object": dict[str, Any],
    "strings": list[str],
    "objects": list[dict[str, Any]],
    "numbers": list[float],
}
_REFERENCE = "#/components/schemas/{name}"
_JSON = "application/json"


class Error(TypedDict):
    """A failed request. Branch on the status and `code`, and never on the message."""

    error: str
    code: NotRequired[str]
    lines: NotRequired[list[str]]
    """Each problem of a rejected job spec."""


def describe_api(api: dict[str, Any]) -> dict[str, Any]:
    """Return the OpenAPI 3.1 document for the contents of `api.toml`."""
    documents = [Error, *(route.document for route in DECLARED)]
    (error, *references), schemas = describe_types(documents, _REFERENCE)
    responses: dict[str, list[dict[str, Any]]] = {name: [] for name in ROUTES}
    for declared, reference in zip(DECLARED, references, strict=True):
        responses[declared.name].append(_document(declared.schema, reference))
    responses[READ_FROM_NODE.name] = _relayed(responses, lambda one: one.peer_query is not None)
    responses[FORWARD_REQUEST.name] = _relayed(
        responses, lambda one: one.forwarded_role is not None
    )
    paths: dict[str, dict[str, Any]] = {}
    for tag, routes in api["routes"].items():
        for route, text in routes.items():
            method, path = route.split()
            operation = _operation(route, responses[route], text, api["operations"].get(route, {}))
            paths.setdefault(path, {})[method.lower()] = {"tags": [tag], **operation}
    return {
        "openapi": "3.1.0",
        "info": {"title": "esnode agent", "version": __version__, "description": DESCRIPTION},
        "servers": [{"url": "http://localhost:9100"}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "responses": {"Error": _response("An error", {_JSON: error})},
        },
    }


def _relayed(
    responses: dict[str, list[dict[str, Any]]], is_relayed: Callable[[Route[Any]], bool]
) -> list[dict[str, Any]]:
    """Return the documents of the routes that a relay can reach, each once."""
    documents = [one for name in ROUTES if is_relayed(ROUTES[name]) for one in responses[name]]
    return [one for index, one in enumerate(documents) if one not in documents[:index]]


def access_of(route: Route[Any]) -> str:
    """Return where a route is served: `tcp`, `both`, `token` or `socket`."""
    if not route.on_tcp:
        return "socket"
    if route.needs_token:
        return "token"
    return "both" if route.on_socket else "tcp"


def _operation(
    route: str, documents: list[dict[str, Any]], text: str, details: dict[str, Any]
) -> dict[str, Any]:
    access = access_of(ROUTES[route])
    content = {_JSON: documents[0] if len(documents) == 1 else {"oneOf": documents}}
    if "media" in details:
        content = {media: content.get(media, {}) for media in details["media"]}
    responses = {"200": _response(ROUTES[route].schema or "Success", content)}
    if details.get("is_probe"):
        responses["503"] = _response("Not healthy, or not ready", content)
    operation = {
        "operationId": "_".join(re.findall(r"[a-z0-9]+", route.lower())),
        "description": re.sub(
            r"\[([^]]+)\]\([^)]+\)", r"\1", text
        ),  # without links into the manual
        "x-esnode-access": access,
        "x-esnode-role": ROUTES[route].role.value,
        "parameters": [
            *_parameters("path", {f"{name}!": "string" for name in re.findall("{(.*?)}", route)}),
            *_parameters("query", details.get("query", {})),
            *_parameters("header", details.get("headers", {})),
        ],
        "responses": responses | {"default": {"$ref": "#/components/responses/Error"}},
    }
    if access == "token":
        operation["security"] = [{"token": []}]
    if route.startswith("POST"):
        body = {_JSON: {"schema": _object(details.get("body", {}))}}
        operation["requestBody"] = {"required": "body" in details, "content": body}
    return operation


def _response(description: str, content: dict[str, Any]) -> dict[str, Any]:
    media = {name: {"schema": schema} for name, schema in content.items()}
    return {"description": description, "content": media}


def _document(schema: str, reference: dict[str, Any]) -> dict[str, Any]:
    if not schema:
        return reference
    return names_format(schema) | reference


def _object(fields: dict[str, Any]) -> dict[str, Any]:
    """A name that ends in `!` is required. A list gives the allowed values."""
    return {
        "type": "object",
        "properties": {
            name.rstrip("!"): {"enum": kind}
            if isinstance(kind, list)
            else msgspec.json.schema(_FIELD_TYPES[kind])
            for name, kind in fields.items()
        },
        "required": [name.rstrip("!") for name in fields if name.endswith("!")],
    }


def _parameters(place: str, fields: dict[str, Any]) -> list[dict[str, Any]]:
    described = _object(fields)
    return [
        {"name": name, "in": place, "required": name in described["required"], "schema": schema}
        for name, schema in described["properties"].items()
    ]
