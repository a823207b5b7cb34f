"""The standard `dataclass` decorator, for classes with a row in `_aliases/fields.py`.

Some fields have been renamed since a release. The old, *released* name must remain the real field,
so that code which uses it, or which reads `dataclasses.fields`, keeps working. `_aliases/fields.py`
lists the renames.

Like `cluster.base.structs`, it builds a renamed field under its released name, and adds the name
that the source declares.
"""

from typing import TYPE_CHECKING

__all__ = ("dataclass",)

if TYPE_CHECKING:
    from dataclasses import dataclass
else:
    import dataclasses
    from collections.abc import Callable, Mapping
    from functools import wraps
    from typing import Any

    from cluster._compat import FieldAlias, _released_fields

    def dataclass(**options: bool) -> Callable[[type], type]:
        """Like `dataclasses.dataclass` with options."""

        def make(plain: type) -> type:
            released = _released_fields(plain.__module__, plain.__name__)
            _declare_released_fields(plain, released)
            built = dataclasses.dataclass(**options)(plain)
            if released:
                _add_declared_names(built, released)
            return built

        return make

    def _declare_released_fields(plain: type, released: Mapping[str, str]) -> None:
        """Move each renamed field's annotation and default to its released name."""
        hints = plain.__annotations__
        plain.__annotations__ = {released.get(name, name): hint for name, hint in hints.items()}
        for new, old in released.items():
            if new in vars(plain):  # the field's default
                setattr(plain, old, vars(plain)[new])
                delattr(plain, new)

    def _add_declared_names(built: type, released: Mapping[str, str]) -> None:
        initialize = built.__init__

        @wraps(initialize)
        def initialize_by_either_name(self: object, *arguments: Any, **keywords: Any) -> None:
            # A declared name wins, because `dataclasses.replace` adds every released one.
            for new, old in released.items():
                if new in keywords:
                    keywords[old] = keywords.pop(new)
            initialize(self, *arguments, **keywords)

        built.__init__ = initialize_by_either_name
        for new, old in released.items():
            setattr(built, new, FieldAlias(old))
