"""Every documented interface of the last release still works. Additions are allowed."""

import importlib
import inspect
import re
from functools import reduce

import click
import httpx
import pytest
from click.testing import CliRunner

from esnode.cli import cli
from tests.compat import interfaces
from tests.compat.release import LAST_RELEASE
from tests.support.harness.agent.agents import running_agent, wait_until


@pytest.fixture(scope="module")
def frozen():
    return interfaces.read_frozen(LAST_RELEASE)


def sections(frozen, kind):
    found = {t.partition(" ")[2]: lines for t, lines in frozen.items() if t.startswith(f"{kind} ")}
    assert found
    return found.items()


def signature_break(entry, value):
    """Return why a call that matched this released signature would fail today; empty if every such
    call still works.
    """
    parameters, _, suffix = entry.partition("(")[2].partition(")")
    if inspect.iscoroutinefunction(value) != bool(suffix):
        return "changed between sync and async"
    new = interfaces.signature_of(value)
    if new is None:
        return "is no longer a function or class"
    old = inspect.signature(eval(f"lambda {parameters.replace('=', '=None')}: None"))
    kinds = {p.kind for p in new.parameters.values()}
    named = []
    for p in old.parameters.values():
        if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD):
            if not p.name.startswith("_"):
                named.append(p)
        elif p.kind not in kinds:
            return f"lost {p}"
    # Call with all and with only the required arguments, by position and by keyword.
    for passed in (named, [p for p in named if p.default is p.empty]):
        for last_kind in (
            inspect.Parameter.POSITIONAL_ONLY,
            inspect.Parameter.POSITIONAL_OR_KEYWORD,
        ):
            positional = [p.name for p in passed if p.kind <= last_kind]
            keywords = {p.name: p.name for p in passed if p.kind > last_kind}
            try:
                bound = new.bind(*positional, **keywords).arguments
            except TypeError as error:
                return str(error)
            if moved := [name for name in positional if bound.get(name, name) != name]:
                return f"moved {moved}"
            if moved := [n for n in positional if n in new.parameters and n not in bound]:
                return f"moved {moved}"
    return ""


def test_python_names_and_signatures(frozen):
    broken = []
    for module_name, entries in sections(frozen, "python"):
        module = importlib.import_module(module_name)
        for entry in entries:
            *owners, name = re.split("[( ]", entry)[0].split(".")
            try:
                owner = reduce(getattr, owners, module)
                if entry.endswith(" attribute") and name in interfaces.instance_attributes(owner):
                    continue
                value = getattr(owner, name)
            except AttributeError:
                broken.append(f"{module_name}.{entry}: missing")
                continue
            if "(" not in entry or interfaces.describe(entry.partition("(")[0], value) == entry:
                continue
            # The manual passes this argument by position, and never shows its name.
            call = entry.replace("request_document(door,", "request_document(door,/,")
            if reason := signature_break(call, value):
                broken.append(f"{module_name}.{entry}: {reason}")
    assert not broken, "\n".join(broken)


@pytest.mark.parametrize(
    ("new", "is_break"),
    [
        (lambda a, b=0, *, c: 0, False),
        (lambda a=0, b=0, c=0, d=0: 0, False),
        (lambda *arguments, **keywords: 0, False),
        (lambda a, d=0, b=0, *, c: 0, True),
        (lambda b=0, a=0, *, c: 0, True),
        (lambda a, b, *, c: 0, True),
        (lambda a, b=0, *, c, d: 0, True),
        (lambda a, *, b=0, c: 0, True),
        (lambda a, /, b=0, *, c: 0, True),
        (lambda x, b=0, *, c: 0, True),
        (lambda a, b=0: 0, True),
        (7, True),
    ],
)
def test_signature_check_separates_additions_from_breaks(new, is_break):
    assert bool(signature_break("f(a,b=,*,c)", new)) == is_break


def test_commands_and_flags(frozen):
    broken = []
    for path, old in sections(frozen, "command"):
        command = cli
        for word in path.split()[1:]:
            command = command.get_command(click.Context(command), word)
            assert command is not None, f"{path} is missing"
        new = set(interfaces.command_entries(command))
        broken += [f"{path}: lost {e}" for e in set(old) - new if not e.endswith(" required")]
        broken += [f"{path}: {e}" for e in new - set(old) if e.endswith(" required")]
    assert not broken


@pytest.mark.parametrize(
    "name",
    [
        "top", "job top", "cluster members", "cluster rack", "cluster jobs", "cluster remove",
        "cluster forget",
    ],
)  # fmt: skip
def test_deleted_command_names_its_replacement(name):
    result = CliRunner().invoke(cli, name.split(), prog_name="esnode")

    assert result.exit_code == 2
    assert f"no command {name.split()[-1]!r}; use `esnode " in result.output


def test_config_keys_and_environment_variables(frozen):
    assert set(frozen["config"]) - set(interfaces.config_entries()) == set()


def test_metric_names_and_labels(frozen):
    assert set(frozen["metrics"]) - set(interfaces.metric_entries()) == set()


def is_routed(client, route):
    method, path = re.sub(r"\{\w+\}", "x", route).split()
    with client.stream(method, path, content=b"?" if method == "POST" else None) as response:
        if response.status_code == 404:
            return response.read() != client.get("/no-such-route").content
        return response.status_code not in (401, 405)


@pytest.mark.process
def test_routes(tmp_path, frozen):
    token = "0123456789abcdef" * 2
    settings = {"ESNODE_ORCHESTRATOR_ENABLED": "true", "ESNODE_ORCHESTRATOR_TOKEN": token}
    flags = ("--hardware=simulated:h100x2", "--scheduler=slurm", "--enable-local-tsdb=true")
    settings["PATH"] = str(tmp_path)  # no Slurm commands
    with running_agent(tmp_path, *flags, **settings) as agent:
        socket_path = agent.state_dir / "agent.sock"
        wait_until(socket_path.exists, seconds=30, why="the control socket")
        for listener, routes in sections(frozen, "routes"):
            with httpx.Client(
                base_url=agent.address,
                transport=httpx.HTTPTransport(
                    uds=str(socket_path) if listener == "socket" else None
                ),
                headers={"Authorization": f"Bearer {token}"},
                timeout=30,
            ) as client:
                assert not is_routed(client, "GET /v1/never-existed")
                assert [route for route in routes if not is_routed(client, route)] == []
