"""Tells the job's own code from libraries, and lists what that code refers to.

Before it resumes from a checkpoint, the training hook checks that the job still runs the same
training. For that it hashes the user's own classes and functions, and the variables that they read.
"""

from __future__ import annotations

import functools
import inspect
import os
import sys
import types
from typing import TYPE_CHECKING, Any

from .inspection import is_instance, is_module, variables_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

_LIBRARY_FOLDERS = (os.path.dirname(os.__file__) + os.sep, os.path.dirname(__file__) + os.sep)
FRAMEWORKS = ("torch", "transformers", "lightning", "pytorch_lightning", "accelerate", "datasets")


def is_user_file(path: str) -> bool:
    """Return whether a source file is neither Python's nor that of an installed package."""
    is_installed = "site-packages" in path or "dist-packages" in path
    return not (is_installed or path.startswith((*_LIBRARY_FOLDERS, "<frozen")))


def package_of(kind: type) -> str:
    """Return the top-level package that defines a class."""
    return str(kind.__module__).partition(".")[0]


def user_classes(kind: type) -> list[type]:
    """Return the job's own classes among a class and its bases."""
    return [base for base in kind.__mro__ if _is_user_class(base)]


@functools.lru_cache(maxsize=1024)
def _is_user_class(kind: type) -> bool:
    if package_of(kind) in FRAMEWORKS:  # even if it runs from a source tree
        return False
    path = getattr(sys.modules.get(kind.__module__), "__file__", None)
    return kind.__module__ in ("__main__", "__mp_main__") or bool(path and is_user_file(path))


def members(kind: type, private_names: Collection[str] = ()) -> dict[str, Any]:
    """Return the methods and class attributes that the job's own classes define."""
    found: dict[str, Any] = {}
    for base in reversed(user_classes(kind)):
        for name, member in vars(base).items():
            value = member.fget if is_instance(member, property) else member
            value = value.__func__ if is_instance(value, (staticmethod, classmethod)) else value
            is_listed = not name.startswith("_") or (name in private_names and name[:2] != "__")
            if type(value) is types.FunctionType or is_listed:
                found[name] = value
    return found


@functools.lru_cache(maxsize=1024)
def mentioned_names(kind: Any) -> frozenset[str]:
    """Return the attribute and global names in the methods of the job's own classes."""
    methods = (value for value in members(kind).values() if type(value) is types.FunctionType)
    return frozenset(name for method in methods for name in _names(method.__code__))


def nested_code(code: types.CodeType) -> Iterator[types.CodeType]:
    """Yield a function's code, and that of the functions and comprehensions in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from nested_code(constant)


def references(function: types.FunctionType) -> dict[str, Any]:
    """Return the globals and closure variables that a function can read."""
    names = _names(function.__code__)
    referenced = {
        name: function.__globals__[name] for name in names if name in function.__globals__
    }
    for index, cell in enumerate(function.__closure__ or ()):
        try:
            referenced[function.__code__.co_freevars[index]] = cell.cell_contents
        except ValueError:  # not assigned yet
            continue

    # Of a module that is the user's own, add the attributes that the function mentions.
    for owner, value in list(referenced.items()):
        if is_module(value):
            module_attributes = variables_of(value)
            if module_attributes.get("__file__") and is_user_file(module_attributes["__file__"]):
                referenced.update(
                    {
                        f"{owner}.{name}": module_attributes[name]
                        for name in names
                        if name in module_attributes
                    }
                )
    return {name: value for name, value in referenced.items() if not name.startswith("__")}


def global_variables(function: types.FunctionType) -> Iterator[tuple[dict[str, Any], str]]:
    """Yield the variables of the job's own modules that a function names, each with its module."""
    own = function.__globals__
    if own.get("__name__") != "__main__" and not is_user_file(function.__code__.co_filename):
        return
    names = sorted(name for name in _names(function.__code__) if not name.startswith("__"))
    modules = (variables_of(own[name]) for name in names if is_module(own.get(name)))
    others = [found for found in modules if is_user_file(found.get("__file__") or "<frozen")]
    for variables in (own, *others):
        yield from ((variables, name) for name in names if name in variables)


@functools.lru_cache(maxsize=64)
def names_in_class(kind: Any) -> frozenset[str]:
    """Return the attribute and global names in the methods that a library's class defines."""
    methods = (inspect.unwrap(value) for value in vars(kind).values() if inspect.isfunction(value))
    return frozenset(name for method in methods for name in _names(method.__code__))


def _names(code: types.CodeType) -> set[str]:
    return {name for nested in nested_code(code) for name in nested.co_names}
