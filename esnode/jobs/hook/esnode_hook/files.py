"""Atomic writes and tolerant reads of the hook's small files."""

from __future__ import annotations

import contextlib
import json
import os
import stat
import threading
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pathlib import Path

_DOCUMENT_BYTES_MAX = 1 << 20


def replace_file(
    path: Path, content: bytes, *, mode: int | None = None, is_durable: bool = False
) -> None:
    """Replace a file by renaming. Without `mode`, the umask applies."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}-{threading.get_ident()}.tmp")
    try:
        temporary.unlink(missing_ok=True)
        with temporary.open("xb") as file:
            if mode is not None:
                os.chmod(file.fileno() if os.chmod in os.supports_fd else temporary, mode)
            file.write(content)
            if is_durable:
                file.flush()
                os.fsync(file.fileno())
        temporary.replace(path)
    except BaseException:
        with contextlib.suppress(OSError):
            temporary.unlink()
        raise


def read_regular_file(path: Path | str, bytes_max: int) -> bytes:
    """Return the start of a file; nothing if it is unreadable, or a pipe or device."""
    try:
        # Checked before the open, because opening a device can have side effects.
        if not stat.S_ISREG(os.stat(path).st_mode):
            return b""
        with open(path, "rb", opener=_open_without_blocking) as file:
            return file.read(bytes_max) or b""
    except (OSError, ValueError):
        return b""


def _open_without_blocking(path: str, flags: int) -> int:
    return os.open(path, flags | getattr(os, "O_NONBLOCK", 0))


def read_document(path: Path, schema: str) -> dict[str, Any] | None:
    """Return the JSON object in a file; None if it is unreadable or has another schema."""
    try:
        fields = json.loads(read_regular_file(path, _DOCUMENT_BYTES_MAX))
    except (ValueError, RecursionError):
        return None
    if not isinstance(fields, dict) or fields.get("schema") != schema:
        return None
    return fields
