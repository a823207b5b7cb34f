"""Reads what a job's last start has recorded between fork and exec. All calls block."""

import os
from pathlib import Path

import msgspec

from cluster.base import system

_BYTES_MAX = 65_536


def read_start_record(path: Path) -> list[str] | None:
    """Return the record's texts; None if it is missing, incomplete or damaged."""
    try:
        with open(os.open(path, os.O_RDONLY | system.NONBLOCK | system.NOFOLLOW), "rb") as file:
            return msgspec.json.decode(file.read(_BYTES_MAX), type=list[str])
    except OSError, TypeError, msgspec.DecodeError:
        return None
