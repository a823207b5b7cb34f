"""Reads what a job's last start has recorded between fork and exec. All calls block."""

import json
import os
from pathlib import Path

import msgspec

from cluster.base import system

_BYTES_MAX = 65_536


def read_start_record(path: Path) -> list[str] | None:
    """Return the record's texts; None if it is missing, incomplete or damaged."""
    try:
        with open(os.open(path, os.O_RDONLY | system.NONBLOCK | system.NOFOLLOW), "rb") as file:
            # msgspec's decoder would refuse the whole list for one file name that is not UTF-8.
            texts = msgspec.convert(json.loads(file.read(_BYTES_MAX)), list[str])
    except OSError, ValueError, RecursionError, msgspec.ValidationError:
        return None
    return [text.encode(errors="backslashreplace").decode() for text in texts]
