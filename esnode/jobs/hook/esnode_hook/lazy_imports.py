"""Reads what a `lazy import` of Python 3.15 stands for, without running that import.

Until its first use, such a variable holds a placeholder. An early import could draw random numbers
or fail, so the hook reads the source files of the job's own modules instead.
"""

from __future__ import annotations

import ast
import sys
import types
from importlib.machinery import PathFinder
from pathlib import Path
from typing import TYPE_CHECKING, Any

from .user_code import is_user_file

if TYPE_CHECKING:
    from collections.abc import Iterator
    from importlib.machinery import ModuleSpec

PLACEHOLDER_NAME = "lazy_import"


def is_placeholder(value: object) -> bool:
    """Return whether a variable's value is an import that has not run yet."""
    return type(value) is getattr(types, "LazyImportType", None)


def imported_name(placeholder: object) -> str:
    """Return the absolute name of a module or of its attribute, which only `repr` shows."""
    return repr(placeholder).split("'")[1]


def own_code(name: str) -> dict[str, str]:
    """Return the code of the job's own modules that importing a name runs, without comments."""
    code: dict[str, str] = {}
    names = [name]
    for wanted in names:  # the list grows during the loop
        for module, spec in _own_modules(wanted):
            if module not in code and spec.origin:  # a namespace package has no file
                content = Path(spec.origin).read_bytes()
                tree = ast.parse(content) if spec.origin.endswith(".py") else ast.Constant(content)
                code[module] = ast.dump(tree)
                is_package = spec.submodule_search_locations is not None
                names += _imports(tree, module if is_package else module.rpartition(".")[0])
    return code


def _own_modules(name: str) -> Iterator[tuple[str, ModuleSpec]]:
    """Yield the modules along a dotted name. `importlib.util.find_spec` would import a package."""
    module = ""
    folders: list[str] | None = None
    for part in name.split("."):
        # An editable installation has its own finder for the top-level name.
        finders: Any = [PathFinder] if module else sys.meta_path
        specs = (finder.find_spec(part, folders) for finder in finders)
        spec = next(filter(None, specs), None)
        if spec is None or (spec.origin and not (spec.has_location and is_user_file(spec.origin))):
            return
        module = f"{module}.{part}" if module else part
        yield module, spec
        folders = list(spec.submodule_search_locations or ())
        if not folders:
            return


def _imports(tree: ast.AST, package: str) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            base = package.rsplit(".", node.level - 1)[0] if node.level else ""
            for alias in node.names:
                yield ".".join(filter(None, (base, node.module, alias.name)))
