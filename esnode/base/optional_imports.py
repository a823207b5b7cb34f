"""Keeps the console's dependencies out of the agent and of other commands.

httpx and structlog import Rich whenever it is installed, for features that esnode does not use.
"""

import sys
from typing import Any

_MODULES = ("rich", "httpx._main")
_loaded: dict[str, Any] = sys.modules
"""`sys.modules`, with a type that allows None, which marks a module as blocked."""


def block_optional_imports() -> None:
    """Make the modules look uninstalled: importing a name that maps to None raises ImportError."""
    for name in _MODULES:
        _loaded.setdefault(name, None)


def allow_rich() -> None:
    """Undo the block for the console."""
    if _loaded.get("rich") is None:
        _loaded.pop("rich", None)
