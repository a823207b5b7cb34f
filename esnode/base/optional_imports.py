"""Keeps the console's dependencies out of the agent and of other commands.

httpx and structlog import Rich whenever it is installed, for features that esnode does not use.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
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


@contextmanager
def synchronous_httpcore() -> Iterator[None]:
    """Import httpcore without trio and HTTP/2, which take a third of a short command's time.

    The caller imports httpcore inside the `with` block, where those packages look uninstalled. On
    exit, httpcore is removed from `sys.modules`. The caller keeps its reduced copy, and a later
    asynchronous client imports a complete one.
    """
    # Only the command line calls `block_optional_imports`, which leaves None in this entry. The
    # default "" tells a missing entry from that None.
    is_command = _loaded.get("httpx._main", "") is None
    # Once trio or httpcore is loaded, blocking would save little or nothing.
    if not is_command or "trio" in _loaded or "httpcore" in _loaded:
        yield
        return
    blocked = [name for name in ("trio", "anyio", "h2") if name not in _loaded]
    _loaded.update(dict.fromkeys(blocked))
    try:
        yield
    finally:
        for name in (*blocked, *(name for name in _loaded if name.startswith("httpcore"))):
            del _loaded[name]
