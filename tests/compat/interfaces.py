"""Generate `frozen/VERSION.txt`, the public interfaces of a release.

    python -m tests.compat.interfaces 0.2.0

The list always comes from the released commit, never from the working tree. It has one
`[section]` per command, Python module or other kind of interface, and one entry per line.
In a signature, `name=` is a parameter with a default. `Class.name attribute` is set on instances.
"""

import ast
import enum
import functools
import importlib
import inspect
import pkgutil
import sys
import tempfile
from pathlib import Path

import click

FROZEN = Path(__file__).with_name("frozen")
PACKAGES = ("cluster", "esnode", "simulations")
EARLY_LISTS = ("0.1.0", "0.2.0", "0.3.0")
"""The frozen lists that include private modules, and omit lazy exports and their
classes' members.
"""


def read_frozen(name):
    sections = {}
    for line in (FROZEN / f"{name}.txt").read_text().splitlines():
        if line.startswith("["):
            entries = sections[line[1:-1]] = []
        else:
            entries.append(line)
    return sections


def command_entries(command):
    """Flags (`--name=` takes a value), their choices, positional arguments, and requirements."""
    position = 0
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            suffix = "" if parameter.is_flag or parameter.count else "="
            names = [name + suffix for name in (*parameter.opts, *parameter.secondary_opts)]
        else:
            position += 1
            names = [f"${position}="]
        yield from names
        yield from (f"{names[0]}{choice}" for choice in getattr(parameter.type, "choices", ()))
        if parameter.multiple or parameter.nargs == -1:
            yield f"{names[0]} repeatable"
        if parameter.required:
            yield f"{names[0]} required"


def config_entries():
    from esnode.config import KEYS

    for key in KEYS.values():
        yield from (key.name, *(name for name, _ in key.file_aliases))
        yield from (key.environment, *key.environment_aliases)


def metric_entries():
    from esnode.metrics import ALIASES, served_metrics

    for metric in served_metrics(tuple(ALIASES), is_kubernetes=True):
        yield metric.name
        yield from (f"{metric.name}{{{label}}}" for label in metric.labels)


@functools.cache
def _assigned_attributes(module_name):
    """The public attributes that each class of a module assigns to `self`."""
    tree = ast.parse(inspect.getsource(sys.modules[module_name]))
    return {
        definition.name: {
            node.attr
            for node in ast.walk(definition)
            if isinstance(node, ast.Attribute)
            and isinstance(node.ctx, ast.Store)
            and getattr(node.value, "id", "") == "self"
        }
        for definition in ast.walk(tree)
        if isinstance(definition, ast.ClassDef)
    }


def instance_attributes(cls):
    """Public fields and attributes of instances, including inherited ones."""
    names = set()
    for base in cls.__mro__:
        if base.__module__.startswith(PACKAGES):
            names |= _assigned_attributes(base.__module__).get(base.__name__, set())
            names |= inspect.get_annotations(base).keys()
    return {name for name in names if not name.startswith("_")}


def signature_of(value):
    """The signature of a function or class; None for constants, enums and built-in constructors."""
    is_function = inspect.isroutine(value) or hasattr(value, "__wrapped__")
    if isinstance(value, enum.EnumType) or not (is_function or inspect.isclass(value)):
        return None
    if getattr(value, "_is_protocol", False):
        return None
    try:
        return inspect.signature(value)
    except ValueError:
        return None
    except NameError:  # msgspec evaluates annotations, and some are only imported for mypy
        fields = value.__struct_fields__
        defaults = dict(zip(fields[::-1], value.__struct_defaults__[::-1], strict=False))
        return inspect.Signature([_struct_parameter(value, name, defaults) for name in fields])


def _struct_parameter(struct, name, defaults):
    from msgspec import NODEFAULT

    parameter = inspect.Parameter(name, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    if name not in struct.__match_args__:
        parameter = parameter.replace(kind=parameter.KEYWORD_ONLY)
    is_required = defaults.get(name, NODEFAULT) is NODEFAULT
    return parameter if is_required else parameter.replace(default=None)


def describe(name, value):
    """One line of the list: `name`, `name(a,*,b=)` or `name(a) async`."""
    signature = signature_of(value)
    if signature is None:
        return name
    bare = inspect.Signature(
        inspect.Parameter(p.name, p.kind, default=p.empty if p.default is p.empty else None)
        for p in signature.parameters.values()
    )
    suffix = " async" if inspect.iscoroutinefunction(value) else ""
    return name + str(bare).replace("=None", "=").replace(" ", "") + suffix


def is_private(path):
    return any(part.startswith("_") for part in path.split("."))


def defined_names(node, skip=()):
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield child.name
        elif isinstance(child, ast.Name) and isinstance(child.ctx, ast.Store):
            yield child.id
        elif not isinstance(child, skip):
            yield from defined_names(child, skip)


# The rest runs against the released tree only, and may use its internals.


def _members(cls, module, is_early):
    """Return the class members that this module's part of the interface list includes, by name.

    None if another public module lists them.
    """
    if is_early:
        return vars(cls) if cls.__module__ == module.__name__ else None
    owners = [
        base
        for base in reversed(cls.__mro__)
        if (base is cls and base.__module__ == module.__name__)
        or (
            base.__module__.startswith(PACKAGES)
            and is_private(f"{base.__module__}.{base.__name__}")
        )
    ]
    return {k: v for base in owners for k, v in vars(base).items()} if cls in owners else None


def _python_entries(module, is_early):
    defined = defined_names(ast.parse(inspect.getsource(module)))
    exported = set(vars(module).get("__all__", ()))
    names = {*defined, *exported} & vars(module).keys()
    for name in names if is_early else names | exported:
        if name.startswith("_"):
            continue
        value = getattr(module, name)
        if not (getattr(value, "__module__", None) or "").startswith(PACKAGES):
            yield name  # a constant, or a library's class whose signature is not ours
            continue
        yield describe(name, value)
        if inspect.isclass(value) and (members := _members(value, module, is_early)):
            signature = signature_of(value)
            yield from (f"{name}.{member} attribute" for member in instance_attributes(value))
            for member, stored in members.items():
                is_field = signature is not None and member in signature.parameters
                if member.startswith("_") or (is_field and inspect.ismemberdescriptor(stored)):
                    continue
                is_method = callable(stored) or isinstance(stored, classmethod)
                yield describe(f"{name}.{member}", getattr(value, member) if is_method else None)


def _commands(command, path):
    yield f"command {path}", command_entries(command)
    for name in getattr(command, "_places", None) or getattr(command, "commands", ()):
        yield from _commands(command.get_command(click.Context(command), name), f"{path} {name}")


def _routes():
    """Build both HTTP applications and record the routes that they register."""
    from types import SimpleNamespace

    from esnode.api.web import App
    from esnode.config import Config
    from esnode.daemon.node import Node

    routes = []
    App.add_route = lambda app, path, route, methods: routes.append(f"{methods[0]} {path}")
    with tempfile.TemporaryDirectory() as folder:
        config = Config(
            state_dir=folder,
            orchestrator_enabled=True,
            orchestrator_token="x" * 32,
            scheduler="slurm",
            enable_local_tsdb=True,
        )
        node = Node(SimpleNamespace(config=config), reload=None, environment={})
        yield "routes socket", routes.copy()
        routes[:] = ["GET /metrics"]  # served in front of the router
        node._endpoints.make_server(config)
        yield "routes tcp", routes


def _routes_of_0_1_0():
    from types import SimpleNamespace

    import trio
    from esnode.node import Node

    from esnode.api.server import Server
    from esnode.api.web import App
    from esnode.config import Config

    routes = ["GET /metrics"]  # served in front of the router
    App.add_route = lambda app, path, route, methods: routes.append(f"{methods[0]} {path}")
    Server.run = lambda server, sockets: trio.sleep(0)  # noqa: ASYNC105, ASYNC115
    with tempfile.TemporaryDirectory() as folder:
        config = Config(state_dir=folder, orchestrator_enabled=True, orchestrator_token="x" * 32)
        doors = Node(SimpleNamespace(config=config), reload=None, environment={})._doors
        doors.make_server(config)
        yield "routes tcp", routes.copy()
        routes.clear()
        trio.run(doors.serve_control, SimpleNamespace(path=Path(folder)))
        yield "routes socket", routes


def _print_list(version):
    from esnode.cli import cli

    is_early = version in EARLY_LISTS
    sections = {"config": config_entries(), "metrics": metric_entries()}
    sections.update(_commands(cli, "esnode"))
    for package in PACKAGES:
        found = pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}.")
        for name in (package, *(module.name for module in found)):
            if is_early or not is_private(name):
                entries = _python_entries(importlib.import_module(name), is_early)
                sections[f"python {name}"] = list(entries)
    sections.update(_routes_of_0_1_0() if version == "0.1.0" else _routes())
    for title, entries in sorted(sections.items()):
        print(f"[{title}]", *sorted(set(entries)), sep="\n")


def generate(release):
    return release.python("-P", __file__, "--in-release", release.version)


if __name__ == "__main__":
    if "--in-release" in sys.argv:
        _print_list(sys.argv[-1])
    else:
        from tests.compat.release import install

        with tempfile.TemporaryDirectory() as scratch:
            text = generate(install(Path(scratch), sys.argv[1]))
        (FROZEN / f"{sys.argv[1]}.txt").write_text(text)
