"""Atomic writes and tolerant reads of the hook's small files."""

from __future__ import annotations

import contextlib
import json
import os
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


def read_document(path: Path, schema: str) -> dict[str, Any] | None:
    """Return the JSON object in a file; None if it is unreadable or has another schema."""
    try:
        with path.open("rb") as file:
            fields = json.loads(file.read(_DOCUMENT_BYTES_MAX))
    except (OSError, ValueError, RecursionError):
        return None
    if not isinstance(fields, dict) or fields.get("schema") != schema:
        return None
    return fields
