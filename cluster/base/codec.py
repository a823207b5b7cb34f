"""Canonical msgpack encoding, so that a signed document has exactly one representation.

A document is an array of integers, bytes, strings, booleans, None and nested arrays, with its
format version first. Maps, floats, extension types and non-canonical encodings are rejected.
"""

from collections.abc import Sequence
from typing import TypeAlias

import msgpack

from cluster.base.errors import Malformed, Misuse

Value: TypeAlias = "int | bytes | str | bool | tuple[Value, ...] | None"
Document: TypeAlias = tuple[Value, ...]

DOCUMENT_BYTES_MAX = 64 * 1024
"""Bounds the cost of decoding untrusted input; larger than any signed document."""
_DEPTH_MAX = 4
_ITEMS_MAX = 1024
_PLAIN = frozenset((int, bytes, str, bool, type(None)))
"""Common scalar types, checked first for speed."""
_LENGTHS = {b"\xc4": (1, 0), b"\xc5": (2, 2**8), b"\xc6": (4, 2**16)}
"""msgpack `bin` markers: (width of the length field, smallest length that needs that width)."""


def encode_document(document: Sequence[Value]) -> bytes:
    """Encode a document canonically.

    Raises:
        Misuse: a value has no canonical encoding.
    """
    _check(tuple(document), depth=0)
    try:
        encoded: bytes = msgpack.packb(document, use_bin_type=True)
    except (ValueError, OverflowError) as error:
        raise Misuse(f"cannot encode document: {error}") from None
    return encoded


def decode_document(data: bytes) -> Document:
    """Decode a document.

    Raises:
        Malformed: the encoding is invalid or not canonical.
    """
    if len(data) > DOCUMENT_BYTES_MAX:
        raise Malformed(f"document has {len(data)} bytes; at most {DOCUMENT_BYTES_MAX} are allowed")
    try:
        decoded: object = msgpack.unpackb(
            data,
            raw=False,
            use_list=False,
            max_str_len=DOCUMENT_BYTES_MAX,
            max_bin_len=DOCUMENT_BYTES_MAX,
            max_array_len=_ITEMS_MAX,
            max_map_len=0,
            max_ext_len=0,
        )
    except ValueError, RecursionError:
        # Every error of msgpack's decoder is a ValueError.
        raise Malformed("document is not msgpack") from None
    if not isinstance(decoded, tuple):
        raise Malformed("document is not an array")
    try:
        reencoded = encode_document(decoded)
    except Misuse as error:
        raise Malformed(str(error)) from None
    if reencoded != data:
        raise Malformed("document encoding is not canonical")
    return decoded


def _check(document: tuple[object, ...], *, depth: int) -> None:
    if depth >= _DEPTH_MAX and document:
        raise Misuse("cannot encode document: arrays are nested too deeply")
    for item in document:
        kind = type(item)
        if kind in _PLAIN:
            continue
        if isinstance(item, tuple):
            _check(item, depth=depth + 1)
        elif not isinstance(item, int | bytes | str):
            raise Misuse(f"cannot encode document: unsupported type {kind.__name__}")


def append_bytes_field(head: bytes, content: bytes) -> bytes:
    """Append a byte string to the encoded prefix `head`; the inverse of `read_trailing_bytes`."""
    length = len(content)
    # A canonical encoding uses the narrowest length field that fits.
    marker = next(marker for marker, (_, least) in reversed(_LENGTHS.items()) if length >= least)
    width, _ = _LENGTHS[marker]
    return b"".join((head, marker, length.to_bytes(width), content))


def read_trailing_bytes(head: bytes, data: bytes) -> bytes | None:
    """Extract the byte string after `head`, avoiding the four copies of `decode_document`.

    Returns None unless the remainder is exactly one canonically encoded byte string.
    """
    offset = len(head)
    marker = data[offset : offset + 1]
    if not data.startswith(head) or marker not in _LENGTHS:
        return None
    width, length_min = _LENGTHS[marker]
    begin = offset + 1 + width
    length = int.from_bytes(data[offset + 1 : begin])
    return data[begin:] if length >= length_min and len(data) == begin + length else None
