"""Parses and validates JSON request bodies."""

import base64
import binascii
from collections.abc import Mapping

from esnode.api.web import Request
from esnode.inputs.documents import BadSyntax, decode_text, parse_json
from esnode.inputs.errors import BadDocument


class BadOrder(Exception):
    """The request's body or parameters are invalid."""


async def order_of(request: Request) -> dict[str, object]:
    """Return the JSON object in a request body.

    Raises:
        BadOrder: the body is not a JSON object.
    """
    body = await request.body()
    try:
        document = parse_json(decode_text(body))
    except BadSyntax as error:
        raise BadOrder(f"the body {error.reason} (line {error.line})") from None
    except BadDocument as error:
        raise BadOrder(f"the body: {error}") from None
    if not isinstance(document, dict):
        raise BadOrder("the body is not a JSON object")
    return document


def text_of(order: Mapping[str, object], name: str) -> str:
    """Return a required, non-empty string field."""
    value = order.get(name)
    if not isinstance(value, str) or not value:
        raise BadOrder(f"{name}: must be a non-empty string")
    return value


def optional_of(order: Mapping[str, object], name: str) -> str | None:
    """Return an optional string field."""
    return None if order.get(name) is None else text_of(order, name)


def bytes_of(order: Mapping[str, object], name: str) -> bytes:
    """Return a required base64 field, decoded."""
    try:
        return base64.b64decode(text_of(order, name), validate=True)
    except (binascii.Error, ValueError):
        raise BadOrder(f"{name}: is not base64") from None
