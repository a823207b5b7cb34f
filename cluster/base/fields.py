"""Type and range checks for the fields of a decoded msgpack document.

Each reader returns a value of its type or raises `DecodeError`.
"""

from cluster.base.codec import DOCUMENT_BYTES_MAX, Document, Value
from cluster.base.errors import Malformed

U64_MAX = 2**64 - 1


class DecodeError(Malformed):
    """A message has a missing or invalid field."""


def read_number(value: Value, at_most: int = U64_MAX, *, at_least: int = 0) -> int:
    """Read an integer within inclusive bounds. Booleans are rejected."""
    if isinstance(value, bool) or not isinstance(value, int) or not at_least <= value <= at_most:
        raise DecodeError(f"expected an integer from {at_least} to {at_most}")
    return value


def read_bytes(value: Value) -> bytes:
    """Read a byte string."""
    if not isinstance(value, bytes):
        raise DecodeError("expected bytes")
    return value


def read_text(value: Value, characters_max: int = DOCUMENT_BYTES_MAX) -> str:
    """Read a string, which may contain control characters."""
    if not isinstance(value, str) or len(value) > characters_max:
        raise DecodeError(f"expected a string of at most {characters_max} characters")
    return value


def read_printable(value: Value, characters_max: int) -> str:
    """Read a string that is safe to show in a terminal."""
    text = read_text(value, characters_max)
    if not text.isprintable():
        raise DecodeError("expected one line of printable text")
    return text


def read_array(value: Value, count_max: int = DOCUMENT_BYTES_MAX) -> Document:
    """Read an array of bounded length."""
    if not isinstance(value, tuple) or len(value) > count_max:
        raise DecodeError(f"expected an array of at most {count_max} items")
    return value
