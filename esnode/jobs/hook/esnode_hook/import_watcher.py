"""Runs a function after the script has imported a module, or around the import of any package."""

from __future__ import annotations

import sys

TYPE_CHECKING = False  # importing `typing` would slow the start of every Python of the job
if TYPE_CHECKING:
    from collections.abc import Callable
    from importlib.machinery import ModuleSpec
    from types import ModuleType
    from typing import Any


class _Watcher:
    """A finder for `sys.meta_path`, which leaves the search to the finders after it."""

    def __init__(self) -> None:
        self.actions: dict[str, Callable[[ModuleType], None]] = {}
        self.around_packages: tuple[Callable[[], object], Callable[[], object]] | None = None
        self._searching: set[str] = set()
        self._is_in_package = False

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        # Another watcher, such as that of a tracing library, may start the search again.
        is_outermost = self.around_packages is not None and not self._is_in_package
        if not (name in self.actions or is_outermost) or name in self._searching:
            return None
        self._searching.add(name)
        try:
            finders = [finder for finder in sys.meta_path if hasattr(finder, "find_spec")]
            specs = (finder.find_spec(name, path, target) for finder in finders)
            spec = next((spec for spec in specs if spec is not None), None)
        finally:
            self._searching.discard(name)
        if spec is None or not hasattr(spec.loader, "exec_module"):
            return spec
        if is_outermost and _is_installed_source(spec):
            self._surround(spec.loader)
        if name in self.actions:
            loader: Any = _Loader(spec.loader, self.actions[name])
            spec.loader = loader
        return spec

    def _surround(self, loader: Any) -> None:
        """Wrap one module's own loader, which keeps its type for whoever inspects it."""

        def exec_module(module: ModuleType) -> None:
            vars(loader).pop("exec_module", None)
            if self._is_in_package or self.around_packages is None:
                loader.exec_module(module)
                return
            before, after = self.around_packages
            before()
            self._is_in_package = True
            try:
                loader.exec_module(module)
            finally:
                self._is_in_package = False
                after()

        loader.exec_module = exec_module


def _is_installed_source(spec: ModuleSpec) -> bool:
    origin = spec.origin or ""
    is_installed = "site-packages" in origin or "dist-packages" in origin
    return is_installed and type(spec.loader).__name__ == "SourceFileLoader"


class _Loader:
    """Replaces a module's loader until the module runs."""

    def __init__(self, loader: Any, action: Callable[[ModuleType], None]) -> None:
        self._loader = loader
        self._action = action

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        module.__loader__ = self._loader
        if module.__spec__ is not None:
            module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        try:
            self._action(module)
        except Exception as error:
            from .messages import describe, log

            log(f"the training hook cannot attach to {module.__name__}: {describe(error)}")


_WATCHER = _Watcher()


def around_package_imports(before: Callable[[], object], after: Callable[[], object]) -> None:
    """Call two functions around the import of an installed module, with all that it imports."""
    _WATCHER.around_packages = before, after


def after_import(name: str, action: Callable[[ModuleType], None]) -> None:
    """Call `action` with the module of that name, once the module has been imported."""
    _WATCHER.actions[name] = action
    if name in sys.modules:
        action(sys.modules[name])
    if _WATCHER not in sys.meta_path:
        sys.meta_path.insert(0, _WATCHER)
