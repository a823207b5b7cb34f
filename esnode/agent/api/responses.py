"""JSON responses."""

import json
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from esnode.agent.api.web import Response

if TYPE_CHECKING:
    from esnode.base.documents import Document


def json_response(
    document: Mapping[str, object] | Sequence[Mapping[str, object]], code: int = 200
) -> Response:
    """Return a JSON response."""
    body = json.dumps(document, separators=(",", ":"), allow_nan=False) + "\n"
    return Response(body, code, media_type="application/json")


def error_response(message: str, code: int, word: str = "") -> Response:
    """Return an error response with a message and an optional machine-readable code."""
    document: Document = {"error": message, "code": word} if word else {"error": message}
    return json_response(document, code)
