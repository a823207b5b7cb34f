"""Keeps released import paths and names working, from each root package's `_aliases`.

The project itself never uses the old names in those tables; docs/compatibility.md has the rules.
An import hook adds old modules, names, members and parameters when their module is loaded. Fields
are different: their names are stored keys, so the dataclass decorators of `cluster.base` build each
class with its released fields, and add the names that the source declares.

Job supervisors load this module under `python -I -S`, so it imports only the standard library.
"""

import importlib
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial, wraps
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any, Generic, TypeVar

_T = TypeVar("_T")
_Renames = Mapping[str, Mapping[str, str]]
"""Per class or function of one module: old name to new name."""

_modules: dict[str, str] = {}
_names: dict[str, Mapping[str, str]] = {}
_members: dict[str, _Renames] = {}
_parameters: dict[str, _Renames] = {}
_fields: dict[str, _Renames] = {}
_retired_methods: dict[str, _Renames] = {}


class FieldAlias(property, Generic[_T]):
    """A second name for a field that has no slot of its own to share."""

    def __init__(self, field: str) -> None:
        # Not `attrgetter`: from Python 3.14, `dataclass(slots=True)` reads the getter's code.
        super().__init__(
            lambda owner: getattr(owner, field), lambda owner, value: setattr(owner, field, value)
        )

    if TYPE_CHECKING:

        def __get__(self, instance: object, owner: type | None = None, /) -> _T: ...  # type: ignore[override]
        def __set__(self, instance: object, value: _T, /) -> None: ...


def register(
    modules: Mapping[str, str],
    names: Mapping[str, Mapping[str, str]],
    members: Mapping[str, _Renames] | None = None,
    parameters: Mapping[str, _Renames] | None = None,
    fields: Mapping[str, _Renames] | None = None,
    retired_methods: Mapping[str, _Renames] | None = None,
) -> None:
    """Add aliases.

    Args:
        modules: old module to new module.
        names: per new module, old name to `[module:]name`.
        members: per new module and class, old method or attribute to new one.
        parameters: per new module and `[Class.]function`, old parameter to new one.
        fields: per new module and dataclass, old field to new one.
        retired_methods: per new module and class, old method to `module:function`.
    """
    if not _modules:
        sys.meta_path.insert(0, _Finder())
    _modules.update(modules)
    _names.update(names)
    _members.update(members or {})
    _parameters.update(parameters or {})
    _fields.update(fields or {})
    _retired_methods.update(retired_methods or {})


def _released_fields(module: str, class_name: str) -> dict[str, str]:
    """Return the released name of each renamed field, by the name that the source declares."""
    renames = _fields.get(module, {}).get(class_name, {})
    return {new: old for old, new in renames.items()}


class _Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name in _modules:
            return ModuleSpec(name, _MovedModuleLoader(name, _modules[name]))
        if not any(name in table for table in (_names, _members, _parameters, _retired_methods)):
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _RenamedNamesLoader(name, spec.loader.path)
        return spec


class _MovedModuleLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        moved = importlib.import_module(_modules[self.name])
        if hasattr(moved, "__path__"):
            # A package keeps its old name, under which its old submodules are looked up.
            vars(module).update(__path__=[], __getattr__=partial(_package_attribute, self.name))
        else:
            sys.modules[self.name] = moved


class _RenamedNamesLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        if self.name in _names:
            vars(module)["__getattr__"] = partial(_renamed_attribute, self.name)
        super().exec_module(module)
        # Parameters come first, so that the old name of a method leads to the wrapped method.
        for path, renames in _parameters.get(self.name, {}).items():
            class_name, _, function_name = path.rpartition(".")
            owner = getattr(module, class_name) if class_name else module
            _wrap_in_place(owner, function_name, renames)
        for class_name, renames in _members.get(self.name, {}).items():
            _alias_members(getattr(module, class_name), renames)
        for class_name, methods in _retired_methods.get(self.name, {}).items():
            for name, path in methods.items():
                setattr(getattr(module, class_name), name, _RetiredMethod(path))


def _wrap_in_place(owner: Any, name: str, renames: Mapping[str, str]) -> None:
    wrapper = _accept_old_keywords(vars(owner)[name], renames)
    setattr(owner, name, wrapper)
    # An override of a renamed method got its old name when its class was created.
    for old, value in list(vars(owner).items()):
        if isinstance(value, _OldMember) and value._new_name == name:
            setattr(owner, old, _OldMember(name, wrapper))


def _accept_old_keywords(function: Any, renames: Mapping[str, str]) -> Any:
    """Wrap a function or method, so that it takes each renamed keyword under both names."""
    import inspect  # slow to import, and supervisors start without it

    if isinstance(function, classmethod | staticmethod):
        return type(function)(_accept_old_keywords(function.__func__, renames))

    def translate(keywords: dict[str, Any]) -> None:
        for old, new in renames.items():
            if old not in keywords:
                continue
            if new in keywords:
                raise TypeError(f"{function.__qualname__}() got both {old!r} and {new!r}")
            keywords[new] = keywords.pop(old)

    def call(*arguments: Any, **keywords: Any) -> Any:
        if keywords:
            translate(keywords)
        return function(*arguments, **keywords)

    async def call_async(*arguments: Any, **keywords: Any) -> Any:
        translate(keywords)
        return await function(*arguments, **keywords)

    wrapper: Callable[..., Any] = call_async if inspect.iscoroutinefunction(function) else call
    old_names = {new: old for old, new in renames.items()}
    signature = inspect.signature(function)
    released_parameters = [
        parameter.replace(name=old_names.get(name, name))
        for name, parameter in signature.parameters.items()
    ]
    vars(wrapper)["__signature__"] = signature.replace(parameters=released_parameters)
    return wraps(function)(wrapper)


class _RetiredMethod:
    """A method whose code is imported only when a caller asks for it."""

    def __init__(self, path: str) -> None:
        self._path = path

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        module, _, name = self._path.partition(":")
        return getattr(importlib.import_module(module), name).__get__(instance, owner)


class _OldMember:
    """Forwards the old name of a method, property or instance attribute to the new name."""

    def __init__(self, new_name: str, definition: Any) -> None:
        self._new_name, self._definition = new_name, definition

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        is_assigned = self._new_name in getattr(instance, "__dict__", ())
        if isinstance(self._definition, FunctionType | property) and not is_assigned:
            # Not a lookup by name: `super().old_name()` in an override would call the override.
            return self._definition.__get__(instance, owner)
        return self if instance is None else getattr(instance, self._new_name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._new_name, value)


def _alias_members(cls: Any, renames: Mapping[str, str]) -> None:
    """Add the old names to a class and to its present and future subclasses."""

    def init_subclass(subclass: type, /, **options: object) -> None:
        super(cls, subclass).__init_subclass__(**options)
        _link_overrides(subclass, renames)

    for old, new in renames.items():
        definition = next((vars(base)[new] for base in cls.__mro__ if new in vars(base)), None)
        setattr(cls, old, _OldMember(new, definition))
    _link_overrides(cls, renames)
    cls.__init_subclass__ = classmethod(init_subclass)


def _link_overrides(cls: type, renames: Mapping[str, str]) -> None:
    """Make an override under either name apply to both."""
    for old, new in renames.items():
        nearest = next(vars(base) for base in cls.__mro__ if {old, new} & vars(base).keys())
        if not isinstance(nearest.get(old), _OldMember):
            definition = nearest[old if old in nearest else new]
            setattr(cls, new, definition)
            setattr(cls, old, _OldMember(new, definition))
    subclasses: list[type] = cls.__subclasses__()
    for subclass in subclasses:
        _link_overrides(subclass, renames)


def _package_attribute(package: str, name: str) -> object:
    if f"{package}.{name}" in _modules:
        return importlib.import_module(f"{package}.{name}")
    return getattr(sys.modules[_modules[package]], name)


def _renamed_attribute(module: str, name: str) -> object:
    if name == "__all__":  # `import *` includes the old names
        return [key for key in (*vars(sys.modules[module]), *_names[module]) if key[0] != "_"]
    if name not in _names[module]:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    home, _, new_name = _names[module][name].rpartition(":")
    return getattr(importlib.import_module(home or module), new_name)
