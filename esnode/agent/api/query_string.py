"""Typed parsing of query parameters."""

import msgspec

from esnode.agent.api.web import Request


class BadQuery(Exception):
    """The query parameters are invalid."""


def parse_query[T](request: Request, options: type[T]) -> T:
    """Convert the parameters to a struct. Empty parameters take their defaults."""
    given = {name: value for name, value in request.query_params.items() if value}
    try:
        return msgspec.convert(given, options, strict=False)
    except msgspec.ValidationError as error:
        raise BadQuery(f"Invalid query parameter: {str(error).replace('$.', '')}") from None
