"""Lets a struct declare its fields with `dataclasses.field`, and pass for a dataclass."""

import dataclasses
from annotationlib import Format, get_annotations
from collections.abc import Mapping
from typing import Any

import msgspec


def translate_fields(class_name: str, namespace: dict[str, Any]) -> dict[str, Any]:
    """Return a class's namespace, with each `dataclasses.field` in the form that msgspec takes."""
    declared = {
        name: value for name, value in namespace.items() if isinstance(value, dataclasses.Field)
    }
    # A field without a default must have no class attribute, so only the defaults are put back.
    namespace = {name: value for name, value in namespace.items() if name not in declared}
    for name, field in declared.items():
        if not field.init or field.compare is False:
            raise TypeError(
                f"{class_name}.{name}: init=False and compare=False need the standard dataclass"
            )
        if field.default is not dataclasses.MISSING:
            namespace[name] = field.default
        elif field.default_factory is not dataclasses.MISSING:
            namespace[name] = msgspec.field(default_factory=field.default_factory)

    if not all(field.repr for field in declared.values()):
        namespace.setdefault("__repr__", _repr_without_hidden_fields)
    namespace["__dataclass_fields__"] = _LazyFields(declared)
    return namespace


def _repr_without_hidden_fields(self: Any) -> str:
    names = [field.name for field in dataclasses.fields(self) if field.repr]
    arguments = ", ".join(f"{name}={getattr(self, name)!r}" for name in names)
    return f"{type(self).__name__}({arguments})"


class _LazyFields:
    """`__dataclass_fields__`, computed on first use, because few classes are ever asked for it."""

    def __init__(self, declared: Mapping[str, Any]) -> None:
        self._declared = declared
        self._fields: Mapping[str, Any] | None = None

    def __set_name__(self, struct: Any, name: str) -> None:
        self._struct = struct

    def __get__(self, instance: object, owner: type) -> Mapping[str, Any]:
        if self._fields is None:
            self._fields = self._compute()
        return self._fields

    def _compute(self) -> Mapping[str, Any]:
        """Apply the standard decorator to a stand-in class with the same fields."""
        struct = self._struct
        hints = get_annotations(struct, format=Format.FORWARDREF)
        # msgspec lists the defaults of the last fields only, so pair them from the end.
        pairs = zip(
            reversed(struct.__struct_fields__), reversed(struct.__struct_defaults__), strict=False
        )
        defaults = {
            name: value for name, value in pairs if value is not msgspec.NODEFAULT and name in hints
        }
        # Set __doc__, which the decorator would take milliseconds to generate.
        header = {"__doc__": struct.__name__, "__annotations__": hints}
        stand_in = type(struct.__name__, (), {**header, **defaults, **self._declared})
        decorate = dataclasses.dataclass(init=False, repr=False, eq=False, kw_only=True)
        decorated: Any = decorate(stand_in)
        inherited = getattr(struct.__base__, "__dataclass_fields__", {})
        return {**inherited, **decorated.__dataclass_fields__}
