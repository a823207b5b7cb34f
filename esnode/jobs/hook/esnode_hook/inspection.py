"""Reads the script's objects without running their code, which could change the training.

A lazy proxy creates its object when `isinstance` asks for its class. A module from `LazyLoader` is
imported at any access, even by `vars`. A subclass of `list` may shuffle itself in `__iter__`.
"""

from __future__ import annotations

import builtins
import types
from typing import Any

FROZEN_DICT: Any = getattr(builtins, "frozendict", ())
"""New in Python 3.15, and not a subclass of `dict`. No class is a subclass of the empty tuple."""


def is_instance(value: object, kinds: Any) -> bool:
    """Like `isinstance`, but does not read the object's `__class__`."""
    return issubclass(type(value), kinds)


def variables_of(value: object) -> dict[str, Any]:
    """Like `vars`, but bypasses `__getattribute__`. Empty for an object without a dictionary."""
    try:
        variables: dict[str, Any] = object.__getattribute__(value, "__dict__")
    except AttributeError:
        return {}
    return variables


def is_module(value: object) -> bool:
    """Return whether a value is a module, even one that has not been loaded yet."""
    return is_instance(value, types.ModuleType)
