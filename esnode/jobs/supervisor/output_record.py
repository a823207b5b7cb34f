"""The record in which a supervisor tells the agent about output that has left the store."""

import json
from typing import Any

RECORD_FILE = "long-output.json"
FALLBACK_FOLDER = "long-output"
"""In the job's directory, for a job whose working directory is private or read-only."""


def cut_mark(cut_bytes: int, reason: str) -> str:
    """Return the line that stands for missing output."""
    return f"--- esnode: {cut_bytes:,} bytes of output were deleted here: {reason} ---\n"


def read_record(path: str = RECORD_FILE) -> dict[str, Any]:
    """Return the record; an empty one if the store has dropped nothing, or it is damaged.

    `path` is the kept file, and its first `kept_bytes` precede the store. `cut_bytes` are missing
    between the two, for `cut_reason`. The store begins with the file of `first_inode`.
    `has_cuts` stays true once the kept file and the store no longer hold exactly the whole output.
    """
    empty = {
        "path": "",
        "kept_bytes": 0,
        "cut_bytes": 0,
        "cut_reason": "",
        "first_inode": 0,
        "has_cuts": False,
    }
    try:
        with open(path, "rb") as file:
            record = json.load(file)
        is_valid = all(type(record[key]) is type(value) for key, value in empty.items())
    except OSError, ValueError, KeyError, TypeError, RecursionError:
        return empty
    return record if is_valid else empty
