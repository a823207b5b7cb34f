"""Generate `frozen/VERSION.txt`, the documented interfaces of a release.

    python -m tests.compat.interfaces 0.13.0

The list always comes from the released commit, never from the working tree. It has one
`[section]` per command, Python module or other kind of interface, and one entry per line.
In a signature, `name=` is a parameter with a default. `Class.name attribute` is set on instances.
"""

import ast
import enum
import functools
import importlib
import inspect
import sys
import tempfile
from pathlib import Path

import click

FROZEN = Path(__file__).with_name("frozen")
PACKAGES = ("cluster", "esnode", "simulations")
LIBRARY = {
    "esnode.sdk": None,
    "esnode.sdk.documents": None,
    "esnode.client": ("AgentForbids", "AgentUnreachable", "request_document"),
    "esnode.connection": ("ConnectionFailed", "InvalidTarget", "open_endpoint"),
}
"""The Python names that the manual shows, by module. None stands for the module's `__all__`."""


MOVED_MODULES = {}
"""The last release's names of the modules that the list is read from. Empty this at a release."""


def _module(name):
    is_in_release = "--in-release" in sys.argv
    return importlib.import_module(MOVED_MODULES.get(name, name) if is_in_release else name)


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
    served_metrics = _module("esnode.telemetry.metrics").served_metrics
    aliases = _module("esnode.telemetry.metrics.alias_sets").ALIASES

    for metric in served_metrics(tuple(aliases), is_kubernetes=True):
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
    """Return the line that describes one Python name, such as `name`, `name(a,*,b=)` or `name(a)
    async`.
    """
    signature = signature_of(value)
    if signature is None:
        return name
    bare = inspect.Signature(
        inspect.Parameter(p.name, p.kind, default=p.empty if p.default is p.empty else None)
        for p in signature.parameters.values()
    )
    suffix = " async" if inspect.iscoroutinefunction(value) else ""
    return name + str(bare).replace("=None", "=").replace(" ", "") + suffix


# The rest runs against the released tree only, and may use its internals.


def _members(cls):
    owners = [base for base in reversed(cls.__mro__) if base.__module__.startswith(PACKAGES)]
    return {name: value for base in owners for name, value in vars(base).items()}


def _python_entries(module, names):
    for name in names or module.__all__:
        value = getattr(module, name)
        yield describe(name, value)
        if not inspect.isclass(value):
            continue
        signature = signature_of(value)
        yield from (f"{name}.{member} attribute" for member in instance_attributes(value))
        for member, stored in _members(value).items():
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

    from esnode.config import Config

    routes = []
    app_class = _module("esnode.agent.api.web").App
    node_class = _module("esnode.agent.node").Node
    app_class.add_route = lambda app, path, route, methods: routes.append(f"{methods[0]} {path}")
    with tempfile.TemporaryDirectory() as folder:
        config = Config(
            state_dir=folder,
            orchestrator_enabled=True,
            orchestrator_token="x" * 32,
            scheduler="slurm",
            enable_local_tsdb=True,
        )
        node = node_class(SimpleNamespace(config=config), reload=None, environment={})
        yield "routes socket", routes.copy()
        routes[:] = ["GET /metrics"]  # served in front of the router
        node._endpoints.make_server(config)
        yield "routes tcp", routes


def _print_list():
    from esnode.cli import cli

    sections = {"config": config_entries(), "metrics": metric_entries()}
    sections.update(_commands(cli, "esnode"))
    for module, names in LIBRARY.items():
        sections[f"python {module}"] = _python_entries(importlib.import_module(module), names)
    sections.update(_routes())
    for title, entries in sorted(sections.items()):
        print(f"[{title}]", *sorted(set(entries)), sep="\n")


def generate(release):
    return release.python("-P", __file__, "--in-release")


if __name__ == "__main__":
    if "--in-release" in sys.argv:
        _print_list()
    else:
        from tests.compat.release import install

        with tempfile.TemporaryDirectory() as scratch:
            text = generate(install(Path(scratch), sys.argv[1]))
        (FROZEN / f"{sys.argv[1]}.txt").write_text(text)
