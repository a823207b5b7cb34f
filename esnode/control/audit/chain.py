"""Hash chain: each line holds its sequence number and the SHA-256 of the previous line.

The hash covers the stored bytes without the newline; the first line holds zeros. Editing, removing
or inserting a line breaks the chain. Removal of the last lines is detectable only against a head
hash (see `verify`) recorded elsewhere.
"""

import hashlib
import json
from collections.abc import Mapping

FIRST = "0" * 64
"""The hash that the first line holds in place of a previous line's."""
NAMES = ("number", "previous")
"""The fields that the chain adds to each line."""


def hash_of(line: bytes) -> str:
    """Return the hash that the next line must hold."""
    return hashlib.sha256(line).hexdigest()


def make_line(fields: Mapping[str, object], *, number: int, previous: str) -> bytes:
    """Encode a line, without the newline."""
    record = {"number": number, **fields, "previous": previous}
    return json.dumps(record, ensure_ascii=True, separators=(",", ":"), allow_nan=False).encode()


def read_line(line: bytes) -> dict[str, object] | None:
    """Decode a line, or return None if it is malformed."""
    try:
        record = json.loads(line)
    except ValueError, RecursionError:
        return None
    if not isinstance(record, dict) or not isinstance(record.get("previous"), str):
        return None
    number = record.get("number")
    return record if isinstance(number, int) and not isinstance(number, bool) else None


def lines_of(data: bytes) -> list[bytes]:
    """Split on newline only: accepting other line endings could hide an edit."""
    lines = data.split(b"\n")
    return lines if lines[-1] else lines[:-1]
