"""A `dataclass` decorator backed by `msgspec.Struct`, for faster imports and construction.

The standard decorator's code generation would double agent startup time. Type checkers,
`dataclasses.fields` and `asdict` still work. Use the standard decorator for fields with
`init=False` or `compare=False`, and `base_dataclass` for base classes.

A field with a row in `_aliases/fields.py` is built under its released name, because that name is a
keyword of other programs and a key of stored records. The declared name shares its slot.
"""

import dataclasses
from typing import TYPE_CHECKING

__all__ = ("base_dataclass", "dataclass", "replace")

if TYPE_CHECKING:
    from dataclasses import dataclass, replace
    from dataclasses import dataclass as base_dataclass
else:
    from collections.abc import Callable, Mapping
    from typing import Any

    import msgspec

    from cluster._compat import _released_fields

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

        def make(plain: type) -> type:
            if isinstance(plain, _Base):  # already built by the inherited metaclass
                return _check_heir(plain, options, kw_only=kw_only)
            if isinstance(plain, msgspec.StructMeta):
                raise TypeError(f"{plain.__name__}: its base has to be a `base_dataclass`")
            return _make(msgspec.StructMeta, plain, options | {"kw_only": kw_only})

        return make

    def base_dataclass(
        *, slots: bool, frozen: bool = False, kw_only: bool = False, eq: bool = True
    ) -> Callable[[type], type]:
        """Like `dataclass`, for base classes.

        Needs a derived metaclass, which makes instantiation three times slower until Python 3.12.
        """
        options = {"frozen": frozen, "eq": eq, "order": False}

        def make(plain: type) -> type:
            if isinstance(plain, _Base):
                return _check_heir(plain, options, kw_only=kw_only)
            return _make(_Base, plain, options | {"kw_only": kw_only})

        return make

    def replace(instance: Any, /, **changes: Any) -> Any:
        """As `dataclasses.replace`."""
        if isinstance(type(instance), _Renamed):
            _use_released_names(type(instance), changes)
        if isinstance(instance, msgspec.Struct):
            return msgspec.structs.replace(instance, **changes)
        return dataclasses.replace(instance, **changes)

    _OF_INSTANCES = ("__dict__", "__weakref__")

    def _make(metaclass: type, plain: type, options: Mapping[str, bool]) -> type:
        """Build a struct from a class's field declarations."""
        bases = (msgspec.Struct, *(base for base in plain.__bases__ if base is not object))
        own = {name: value for name, value in vars(plain).items() if name not in _OF_INSTANCES}
        return _build(metaclass, plain.__name__, bases, own, options)

    def _build(
        metaclass: type,
        name: str,
        bases: tuple[type, ...],
        own: dict[str, Any],
        options: Mapping[str, bool],
    ) -> type:
        """Build a struct from a class's namespace, with the released names of its fields."""
        released = _released_fields(own.get("__module__", ""), name)
        if released:
            own = _with_released_fields(own, released)
            metaclass = _RenamedBase if issubclass(metaclass, _Base) else _Renamed
        struct = msgspec.StructMeta.__new__(
            metaclass, name, bases, _translate(name, own), **options
        )
        if released:
            struct.__released_names__ = (
                *getattr(struct, "__released_names__", ()),
                *released.items(),
            )
        for new, old in released.items():
            setattr(struct, new, getattr(struct, old))
        return struct

    def _with_released_fields(own: dict[str, Any], released: Mapping[str, str]) -> dict[str, Any]:
        """Rename the annotations and defaults in a class's namespace."""
        own = {released.get(key, key): value for key, value in own.items()}
        # From Python 3.14, a function computes the annotations. Format 1 asks it for their values.
        annotate = own.pop("__annotate_func__", None)
        hints = annotate(1) if annotate else own["__annotations__"]
        own["__annotations__"] = {released.get(key, key): hint for key, hint in hints.items()}
        return own

    def _use_released_names(struct: Any, keywords: dict[str, Any]) -> None:
        """Translate keywords. A declared name wins: `dataclasses.replace` adds all the others."""
        for new, old in struct.__released_names__:
            if new in keywords:
                keywords[old] = keywords.pop(new)

    class _Renamed(msgspec.StructMeta):
        """Metaclass whose classes also take the declared names of their fields as keywords."""

        def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
            if keywords:
                _use_released_names(self, keywords)
            return _construct(self, *arguments, **keywords)

    _construct = msgspec.StructMeta.__call__

    def _check_heir(heir: Any, options: Mapping[str, bool], *, kw_only: bool) -> type:
        config = heir.__struct_config__
        if not kw_only or any(getattr(config, k) != options[k] for k in options):
            raise TypeError(f"{heir.__name__}: must use the options of its base class, and kw_only")
        return heir

    class _Base(msgspec.StructMeta):
        """Metaclass that lets subclasses declare dataclass-style fields."""

        def __new__(
            cls, name: str, bases: tuple[type, ...], own: dict[str, Any], **options: bool
        ) -> type:
            return _build(cls, name, bases, own, {"kw_only": True, **options})

    class _RenamedBase(_Renamed, _Base):
        """Metaclass of a base class or subclass with renamed fields."""

    def _translate(name: str, own: dict[str, Any]) -> dict[str, Any]:
        """Translate dataclass field declarations to msgspec."""
        declared = {
            key: value for key, value in own.items() if isinstance(value, dataclasses.Field)
        }
        own = {key: value for key, value in own.items() if key not in declared}
        for key, value in declared.items():
            if not value.init or value.compare is False:
                raise TypeError(
                    f"{name}.{key}: init=False and compare=False need the standard dataclass"
                )
            if value.default is not dataclasses.MISSING:
                own[key] = value.default
            elif value.default_factory is not dataclasses.MISSING:
                own[key] = msgspec.field(default_factory=value.default_factory)
        if not all(value.repr for value in declared.values()):
            own.setdefault("__repr__", _describe)
        own["__dataclass_fields__"] = _Fields(declared)
        return own

    def _describe(self: Any) -> str:
        """Format an instance, omitting `repr=False` fields."""
        shown = [definition.name for definition in dataclasses.fields(self) if definition.repr]
        arguments = ", ".join(f"{name}={getattr(self, name)!r}" for name in shown)
        return f"{type(self).__name__}({arguments})"

    class _Fields:
        """Lazy descriptor for `__dataclass_fields__`."""

        def __init__(self, declared: Mapping[str, Any]) -> None:
            self._declared = declared
            self._found: Mapping[str, Any] | None = None

        def __set_name__(self, owner: type, name: str) -> None:
            self._owner = owner

        def __get__(self, instance: object, owner: type) -> Mapping[str, Any]:
            if self._found is None:
                self._found = self._find()
            return self._found

        def _find(self) -> Mapping[str, Any]:
            """Obtain field metadata by applying the standard decorator to a dummy class."""
            owner, hints = self._owner, self._owner.__annotations__
            known = zip(
                reversed(owner.__struct_fields__), reversed(owner.__struct_defaults__), strict=False
            )
            own = {k: value for k, value in known if value is not msgspec.NODEFAULT and k in hints}
            # Set __doc__, which the decorator would take milliseconds to generate.
            names = {"__doc__": owner.__name__, "__annotations__": hints}
            shell = type(owner.__name__, (), {**names, **own, **self._declared})
            decorated = dataclasses.dataclass(init=False, repr=False, eq=False, kw_only=True)(shell)
            return (
                getattr(owner.__base__, "__dataclass_fields__", {}) | decorated.__dataclass_fields__
            )
