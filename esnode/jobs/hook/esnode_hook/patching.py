"""Checks and temporary changes of a framework's objects."""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextlib.contextmanager
def replaced(target: Any, **values: Any) -> Iterator[None]:
    """Set attributes of an instance for the duration of the block."""
    own = {name: vars(target)[name] for name in values if name in vars(target)}
    vars(target).update(values)
    try:
        yield
    finally:
        for name in values:
            vars(target).pop(name, None)
        vars(target).update(own)


def version_problem(name: str, version: str, oldest: tuple[int, int], newest: int) -> str | None:
    """Return why a version is unsupported; None if it is from `oldest` to major `newest`."""
    numbers = tuple(int(number) for number in re.findall(r"\d+", version)[:2])
    if oldest <= numbers < (newest + 1,):
        return None
    return f"{name} {version} is not supported; use {oldest[0]}.{oldest[1]} to {newest}.x"


def missing_attribute(module: Any, paths: tuple[str, ...]) -> str | None:
    """Return the first dotted path that a module lacks."""
    for path in paths:
        value = module
        for name in path.split("."):
            value = getattr(value, name, None)
        if value is None:
            return path
    return None
