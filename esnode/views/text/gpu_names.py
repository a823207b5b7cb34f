"""Shortens GPU UUIDs in messages."""

import re
from collections.abc import Mapping

_WITH_WORD = r"(?i:\bgpu )?"
_UNKNOWN = re.compile(_WITH_WORD + r"\b(GPU-[0-9a-f]{8})[0-9a-f-]{8,}")


def named_gpus(text: str, indices: Mapping[str, int | str | None]) -> str:
    """Replace local GPU UUIDs with ``GPU <index>`` and abbreviate all others."""
    for uuid, index in indices.items():
        if index is not None:
            text = re.sub(_WITH_WORD + re.escape(uuid), f"GPU {index}", text)
    return _UNKNOWN.sub(r"\1", text)
