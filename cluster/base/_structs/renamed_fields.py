"""Builds a struct under the released names of its renamed fields.

The source declares `Credit.donor`, but earlier releases called that field `giver`, and other
programs and stored records still use that word. A row in `_aliases/fields.py` links the *declared*
name to the *released* one. The struct is built with the field `giver`, so its keywords, its stored
keys and `dataclasses.asdict` stay as they were. `donor` is then added as a second name of the same
slot, and as a keyword.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

_construct = msgspec.StructMeta.__call__


class RenamingMeta(msgspec.StructMeta):
    """The metaclass of structs that also take the declared names of their fields as keywords."""

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        if keywords:
            use_released_keywords(self, keywords)
        return _construct(self, *arguments, **keywords)


def with_released_names(namespace: dict[str, Any], released: Mapping[str, str]) -> dict[str, Any]:
    """Return a class's namespace, with its annotations and defaults under their released names."""
    namespace = {released.get(name, name): value for name, value in namespace.items()}
    # From Python 3.14, a function computes the annotations. Format 1 asks it for their values.
    annotate = namespace.pop("__annotate_func__", None)
    hints = annotate(1) if annotate else namespace["__annotations__"]
    namespace["__annotations__"] = {released.get(name, name): hint for name, hint in hints.items()}
    return namespace


def add_declared_names(struct: Any, released: Mapping[str, str]) -> None:
    """Let each declared name share the slot of its released name."""
    inherited = getattr(struct, "__released_names__", ())
    struct.__released_names__ = (*inherited, *released.items())
    for declared_name, released_name in released.items():
        setattr(struct, declared_name, getattr(struct, released_name))


def use_released_keywords(struct: Any, keywords: dict[str, Any]) -> None:
    """Translate keywords in place.

    If both names are present, the declared one wins: `dataclasses.replace` passes every field under
    its released name, besides the changes that its caller asked for.
    """
    for declared_name, released_name in struct.__released_names__:
        if declared_name in keywords:
            keywords[released_name] = keywords.pop(declared_name)
