"""GPUs as people call them: by their number in this machine, in place of 40 letters.

Its own file because what is decided names GPUs by what never changes, in every line of it.
"""

import re
from collections.abc import Mapping

_WITH_WORD = r"(?i:\bgpu )?"
_UNKNOWN = re.compile(_WITH_WORD + r"\b(GPU-[0-9a-f]{8})[0-9a-f-]{8,}")


def named_gpus(text: str, indices: Mapping[str, int | None]) -> str:
    """The text with ``GPU 0`` for each GPU of the machine; of others the first letters are left."""
    for uuid, index in indices.items():
        if index is not None:
            text = re.sub(_WITH_WORD + re.escape(uuid), f"GPU {index}", text)
    return _UNKNOWN.sub(r"\1", text)
