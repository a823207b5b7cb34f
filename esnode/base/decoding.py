"""Typed decoding of stored and received JSON.

msgspec checks types and ranges; unknown fields are ignored and missing ones take their defaults.
The standard library does the parsing, because msgspec rejects the lone surrogates that stand for
non-UTF-8 bytes in file and process names.
"""

import json
import math
import sys
from typing import Annotated, Any

import msgspec

Finite = Annotated[float, msgspec.Meta(ge=-sys.float_info.max, le=sys.float_info.max)]


def parse_object(text: bytes, error: type[Exception]) -> dict[str, Any]:
    """Parse a JSON object whose numbers are all finite, or raise `error`."""
    try:
        document = json.loads(text, parse_float=_finite, parse_constant=_finite)
    except (ValueError, RecursionError) as cause:
        raise error(f"not JSON ({cause})") from None
    if not isinstance(document, dict):
        raise error("not a JSON object")
    return document


def convert[T](value: object, kind: type[T], error: type[Exception]) -> T:
    """Build a `kind` from parsed JSON, or raise `error` naming the invalid field."""
    try:
        return msgspec.convert(value, kind)
    except (msgspec.ValidationError, UnicodeError) as cause:
        raise error(str(cause)[:200]) from None


def _finite(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError(f"{number} is not finite")
    return number
