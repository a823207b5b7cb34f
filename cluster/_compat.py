"""Keeps the import paths and names of release 0.1.0 working, from each root package's `_aliases`.

The project itself never uses an alias. Job supervisors load this module under `python -I -S`, so it
imports only the standard library.
"""

import importlib
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

_modules: dict[str, str] = {}
_names: dict[str, Mapping[str, str]] = {}


def register(modules: Mapping[str, str], names: Mapping[str, Mapping[str, str]]) -> None:
    """Add aliases: old module to new module and, per new module, old name to `[module:]name`."""
    if not _modules:
        sys.meta_path.insert(0, _Finder())
    _modules.update(modules)
    _names.update(names)


class _Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name in _modules:
            return ModuleSpec(name, _MovedModuleLoader(name, _modules[name]))
        spec = PathFinder.find_spec(name, path) if name in _names else None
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
        vars(module)["__getattr__"] = partial(_renamed_attribute, self.name)
        super().exec_module(module)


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
