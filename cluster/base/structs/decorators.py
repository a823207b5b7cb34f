"""Turns a class with dataclass-style fields into a `msgspec.Struct`.

A decorator receives an ordinary class, and builds a struct from its namespace. A subclass of a
struct is different: Python builds it with its base's metaclass before any decorator runs. A
`base_dataclass` therefore has a metaclass that does the translation, and the decorator of the
subclass only checks the options.
"""

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from cluster.base.structs.dataclass_fields import translate_fields

_INSTANCE_DESCRIPTORS = ("__dict__", "__weakref__")
"""An ordinary class has these, and a class with slots must not copy them."""


def dataclass(
    *,
    slots: bool,
    frozen: bool = False,
    kw_only: bool = False,
    eq: bool = True,
    order: bool = False,
) -> Callable[[type], type]:
    """Like `dataclasses.dataclass`. Slots are always used; `slots` informs type checkers.

    Raises:
        TypeError: a field option is unsupported, or a subclass is not keyword-only, differs
            from its base's options or does not derive from a `base_dataclass`.
    """
    options = {"frozen": frozen, "eq": eq, "order": order}

    def decorate(cls: type) -> type:
        if isinstance(cls, _BaseMeta):
            return _check_subclass(cls, options, kw_only=kw_only)
        if isinstance(cls, msgspec.StructMeta):
            raise TypeError(f"{cls.__name__}: its base has to be a `base_dataclass`")
        return _rebuild_as_struct(msgspec.StructMeta, cls, options | {"kw_only": kw_only})

    return decorate


def base_dataclass(
    *, slots: bool, frozen: bool = False, kw_only: bool = False, eq: bool = True
) -> Callable[[type], type]:
    """Like `dataclass`, for base classes, which need a derived metaclass."""
    options = {"frozen": frozen, "eq": eq, "order": False}

    def decorate(cls: type) -> type:
        if isinstance(cls, _BaseMeta):
            return _check_subclass(cls, options, kw_only=kw_only)
        return _rebuild_as_struct(_BaseMeta, cls, options | {"kw_only": kw_only})

    return decorate


def replace(instance: Any, /, **changes: Any) -> Any:
    """As `dataclasses.replace`."""
    if isinstance(instance, msgspec.Struct):
        return msgspec.structs.replace(instance, **changes)
    return dataclasses.replace(instance, **changes)


class _BaseMeta(msgspec.StructMeta):
    """The metaclass that lets subclasses declare dataclass-style fields."""

    def __new__(
        cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any], **options: bool
    ) -> Any:
        return _build_struct(cls, name, bases, namespace, {"kw_only": True, **options})


def _rebuild_as_struct(metaclass: type, cls: type, options: Mapping[str, bool]) -> type:
    bases = (msgspec.Struct, *(base for base in cls.__bases__ if base is not object))
    namespace = {
        name: value for name, value in vars(cls).items() if name not in _INSTANCE_DESCRIPTORS
    }
    return _build_struct(metaclass, cls.__name__, bases, namespace, options)


def _build_struct(
    metaclass: Any,
    name: str,
    bases: tuple[type, ...],
    namespace: dict[str, Any],
    options: Mapping[str, Any],
) -> type:
    namespace = translate_fields(name, namespace)
    struct: type = msgspec.StructMeta.__new__(metaclass, name, bases, namespace, **options)
    return struct


def _check_subclass(subclass: Any, options: Mapping[str, bool], *, kw_only: bool) -> type:
    """Refuse options that differ from those with which the metaclass has built a subclass."""
    config = subclass.__struct_config__
    if not kw_only or any(getattr(config, name) != value for name, value in options.items()):
        raise TypeError(f"{subclass.__name__}: must use the options of its base class, and kw_only")
    checked: type = subclass
    return checked
