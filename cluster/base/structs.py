"""Dataclasses whose methods are C's: declared as ever, made in a fraction of the time.

The standard decorator writes the methods of each class as text and compiles it at every start: that
was half of an agent's start. A frozen instance also takes several times as long to fill. Here the
same declaration makes an `msgspec.Struct`. Type checkers see the standard decorator, and judge by
that; `dataclasses.fields` and `asdict` work as before. A class with a field that is no argument
(`init=False`) or does not count in comparisons takes the standard decorator; one that others
inherit from takes `base_dataclass`.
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
        """As `dataclasses.dataclass`; `slots` has to be said for type checkers, and is so anyway.

        Raises:
            TypeError: a field asks for what a struct cannot do; or a class that inherits from a
                struct is not as its base is, or takes arguments by position, or its base was not
                made for it.
        """
        options = {"frozen": frozen, "eq": eq, "order": order}

        def make(plain: type) -> type:
            if isinstance(plain, _Base):  # its class statement has made it, as its base is
                return _check_heir(plain, options, kw_only=kw_only)
            if isinstance(plain, msgspec.StructMeta):
                raise TypeError(f"{plain.__name__}: its base has to be a `base_dataclass`")
            return _make(msgspec.StructMeta, plain, options | {"kw_only": kw_only})

        return make

    def base_dataclass(
        *, slots: bool, frozen: bool = False, kw_only: bool = False, eq: bool = True
    ) -> Callable[[type], type]:
        """As `dataclass`, for classes that others inherit from.

        Apart, because until Python 3.12 it takes three times as long to make an instance of a class
        whose metaclass inherits.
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
        """The struct of a class that has declared its fields."""
        bases = (msgspec.Struct, *(base for base in plain.__bases__ if base is not object))
        own = {name: one for name, one in vars(plain).items() if name not in _OF_INSTANCES}
        return metaclass(plain.__name__, bases, _translate(plain.__name__, own), **options)

    def _check_heir(heir: Any, options: Mapping[str, bool], *, kw_only: bool) -> type:
        config = heir.__struct_config__
        if not kw_only or any(getattr(config, k) != options[k] for k in options):
            raise TypeError(f"{heir.__name__}: say of it what is said of its base, and kw_only")
        return heir

    class _Base(msgspec.StructMeta):
        """Lets the class statement of an heir declare fields as a dataclass does."""

        def __new__(
            cls, name: str, bases: tuple[type, ...], own: dict[str, Any], **options: bool
        ) -> type:
            if "__dataclass_fields__" not in own:
                own = _translate(name, own)
            return super().__new__(cls, name, bases, own, **{"kw_only": True, **options})

    def _translate(name: str, own: dict[str, Any]) -> dict[str, Any]:
        """What a class declares in the standard's words, in those of msgspec."""
        declared = {key: one for key, one in own.items() if isinstance(one, dataclasses.Field)}
        own = {key: one for key, one in own.items() if key not in declared}
        for key, one in declared.items():
            if not one.init or one.compare is False:
                raise TypeError(f"{name}.{key}: only the standard dataclass can do that")
            if one.default is not dataclasses.MISSING:
                own[key] = one.default
            elif one.default_factory is not dataclasses.MISSING:
                own[key] = msgspec.field(default_factory=one.default_factory)
        if not all(one.repr for one in declared.values()):
            own.setdefault("__repr__", _tell)
        own["__dataclass_fields__"] = _Fields(declared)
        return own

    def _tell(self: Any) -> str:
        """Without secrets, and without what is large."""
        shown = [one.name for one in dataclasses.fields(self) if one.repr]
        told = ", ".join(f"{name}={getattr(self, name)!r}" for name in shown)
        return f"{type(self).__name__}({told})"

    class _Fields:
        """What `dataclasses.fields` reads, made when it is first asked for."""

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
            """Declare the same again, for the standard decorator to look at, and nothing more."""
            owner, hints = self._owner, self._owner.__annotations__
            known = zip(
                reversed(owner.__struct_fields__), reversed(owner.__struct_defaults__), strict=False
            )
            own = {k: one for k, one in known if one is not msgspec.NODEFAULT and k in hints}
            # With a text of its own: the decorator would take milliseconds to write one.
            names = {"__doc__": owner.__name__, "__annotations__": hints}
            shell = type(owner.__name__, (), {**names, **own, **self._declared})
            look = dataclasses.dataclass(init=False, repr=False, eq=False, kw_only=True)(shell)
            return getattr(owner.__base__, "__dataclass_fields__", {}) | look.__dataclass_fields__
