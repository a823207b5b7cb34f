"""Parses and validates JSON request bodies."""

import base64
import binascii
from collections.abc import Mapping

from esnode.agent.api.web import Request
from esnode.base.inputs.documents import BadSyntax, decode_text, parse_json
from esnode.base.inputs.errors import BadDocument


class BadRequest(Exception):
    """The request's body or parameters are invalid."""


async def json_body(request: Request) -> dict[str, object]:
    """Return the JSON object in a request body.

    Raises:
        BadRequest: the body is not a JSON object.
    """
    body = await request.body()
    try:
        document = parse_json(decode_text(body))
    except BadSyntax as error:
        raise BadRequest(f"the body {error.reason} (line {error.line})") from None
    except BadDocument as error:
        raise BadRequest(f"the body: {error}") from None
    if not isinstance(document, dict):
        raise BadRequest("the body is not a JSON object")
    return document


def required_string(body: Mapping[str, object], name: str) -> str:
    """Return a required, non-empty string field."""
    value = body.get(name)
    if not isinstance(value, str) or not value:
        raise BadRequest(f"{name}: must be a non-empty string")
    return value


def optional_string(body: Mapping[str, object], name: str) -> str | None:
    """Return an optional string field."""
    return None if body.get(name) is None else required_string(body, name)


def base64_field(body: Mapping[str, object], name: str) -> bytes:
    """Return a required base64 field, decoded."""
    try:
        return base64.b64decode(required_string(body, name), validate=True)
    except binascii.Error, ValueError:
        raise BadRequest(f"{name}: is not base64") from None
