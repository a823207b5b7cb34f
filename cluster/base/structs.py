"""A `dataclass` decorator backed by `msgspec.Struct`, for faster imports and construction.

The standard decorator's code generation would double agent startup time. Type checkers,
`dataclasses.fields` and `asdict` still work. Use the standard decorator for fields with
`init=False` or `compare=False`, and `base_dataclass` for base classes.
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
        if isinstance(instance, msgspec.Struct):
            return msgspec.structs.replace(instance, **changes)
        return dataclasses.replace(instance, **changes)

    _OF_INSTANCES = ("__dict__", "__weakref__")

    def _make(metaclass: type, plain: type, options: Mapping[str, bool]) -> type:
        """Build a struct from a class's field declarations."""
        bases = (msgspec.Struct, *(base for base in plain.__bases__ if base is not object))
        own = {name: value for name, value in vars(plain).items() if name not in _OF_INSTANCES}
        return metaclass(plain.__name__, bases, _translate(plain.__name__, own), **options)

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
            if "__dataclass_fields__" not in own:
                own = _translate(name, own)
            return super().__new__(cls, name, bases, own, **{"kw_only": True, **options})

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
