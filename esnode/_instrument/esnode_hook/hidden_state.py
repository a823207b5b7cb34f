"""Keeps the hook's folder out of `os.listdir`.

Scripts that follow the examples of transformers refuse an output folder that is not empty and holds
no checkpoint of theirs.
"""

from __future__ import annotations

import os
from typing import Any

from .formats import STATE_FOLDER


class _ListDirectory:
    """An object, because a function would become a method where a class stores `os.listdir`."""

    def __init__(self) -> None:
        self._original = os.listdir

    def __call__(self, *arguments: Any, **keywords: Any) -> list[Any]:
        return [name for name in self._original(*arguments, **keywords) if name != STATE_FOLDER]


def hide_state_folder() -> None:
    """Replace `os.listdir` in this process."""
    replacement = _ListDirectory()
    if os.listdir in os.supports_fd:
        os.supports_fd.add(replacement)
    vars(os)["listdir"] = replacement
