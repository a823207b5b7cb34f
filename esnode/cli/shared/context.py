"""Exit codes, configuration loading and agent discovery for all commands."""

import os
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn, TypeVar

import click

from esnode.cli.shared.text import echo
from esnode.config.keys import KEYS
from esnode.config.load import (
    ConfigError,
    LoadedConfig,
    find_file,
    load,
    simulated_hardware_file,
    state_directory,
)

EXIT_DEGRADED = 1
EXIT_USAGE = 2
EXIT_UNREACHABLE = 3
EXIT_NOT_ALLOWED = 4
EXIT_ISOLATED = 5

_ERRORS_REPORTED = "esnode.config-told"

F = TypeVar("F", bound=Callable[..., Any])


def add_config_options(*, is_hidden: bool) -> Callable[[F], F]:
    """Give a command one option for each configuration key."""

    def decorate(function: F) -> F:
        for key in reversed(list(KEYS.values())):
            for alias, _ in key.file_aliases:
                # A separate option, because the alias has a different value format.
                older = "--" + alias.replace("_", "-")
                function = click.option(older, alias, metavar=key.metavar, hidden=True)(function)
            option = click.option(
                key.flag,
                *key.flag_aliases,
                key.attribute,
                metavar=key.metavar,
                default=None,
                hidden=is_hidden or key.is_dormant or key.metavar == "TABLES",
                help=key.help,
            )
            function = option(function)
        return function

    return decorate


def remember_options(ctx: click.Context, options: dict[str, Any]) -> None:
    """Store options in the context; later ones override earlier ones."""
    root_options = ctx.ensure_object(dict)
    root_options.update(
        {name: value for name, value in options.items() if value not in (None, False)}
    )


def flags_given(ctx: click.Context) -> dict[str, str]:
    """The configuration keys given as options, by the name that a file would use."""
    root_options: dict[str, Any] = ctx.find_root().obj or {}
    names = {key.attribute: key.name for key in KEYS.values()}
    names |= {alias: alias for key in KEYS.values() for alias, _ in key.file_aliases}
    return {names[option]: text for option, text in root_options.items() if option in names}


def read_config(ctx: click.Context) -> LoadedConfig:
    """Load the configuration.

    Raises:
        ConfigError: the configuration is invalid.
    """
    root_options: dict[str, Any] = ctx.find_root().obj or {}
    environment = dict(os.environ)
    file = find_file(root_options.get("config_file"), environment, Path.cwd())
    return load(flags=flags_given(ctx), environment=environment, file=file)


def config_or_exit(ctx: click.Context) -> LoadedConfig:
    """Load the configuration, or print every error and exit with 2."""
    try:
        return read_config(ctx)
    except ConfigError as error:
        fail(*error.problems, code=EXIT_USAGE)


def client_config(ctx: click.Context) -> LoadedConfig:
    """Load the configuration for a client command, reporting invalid keys once and skipping them.

    A running agent rejects such a file on reload, and must stay reachable.
    """
    try:
        return read_config(ctx)
    except ConfigError as error:
        if error.rest is None:
            fail(*error.problems, code=EXIT_USAGE)
        if not ctx.meta.setdefault(_ERRORS_REPORTED, False):
            ctx.meta[_ERRORS_REPORTED] = True
            for problem in error.problems:
                echo(f"esnode: ignored: {problem}", err=True)
        return error.rest


def fail(*lines: str, code: int) -> NoReturn:
    """Print error lines and exit."""
    for line in lines:
        echo(f"esnode: {line}", err=True)
    sys.exit(code)


def agent_options(ctx: click.Context) -> str:
    """Return the shell-quoted options that a suggested command needs to reach the same agent."""
    folder = flags_given(ctx).get("state_dir")
    return "" if folder is None else f" --state-dir {shlex.quote(folder)}"


def simulated_hardware_path(ctx: click.Context) -> Path:
    """Return the configured state file of the simulated machine."""
    return simulated_hardware_file(config_or_exit(ctx).config, os.environ)


class AgentNotFound(Exception):
    """No reachable agent uses the given state directory."""


def agent_folder(loaded: LoadedConfig) -> Path:
    """Return the local agent's state directory. A user who has none gets the system service's."""
    own, system = state_directory(loaded.config, os.environ), Path("/var/lib/esnode")
    has_own = loaded.config.state_dir is not None or os.path.exists(own)
    return system if not has_own and os.path.exists(system / "agent.sock") else own


def agent_url(ctx: click.Context, *, known: str | None = None) -> str:
    """Return the result of `find_agent`, or exit if there is no agent."""
    try:
        return find_agent(ctx, known=known)
    except AgentNotFound as error:
        fail(str(error), code=EXIT_UNREACHABLE)


def find_agent(ctx: click.Context, *, known: str | None = None) -> str:
    """Return the agent's URL: `--agent`, `ESNODE_AGENT`, or its announced or configured address.

    `known` is the previous URL, used while an agent with a dynamic port restarts.

    Raises:
        AgentNotFound: no agent has announced an address in the given state directory.
    """
    root_options: dict[str, Any] = ctx.find_root().obj or {}
    named = root_options.get("agent_url") or os.environ.get("ESNODE_AGENT")
    if named:
        text = str(named)
        return text.rstrip("/") if "://" in text else f"http://{text}".rstrip("/")
    loaded = client_config(ctx)
    config = loaded.config
    if loaded.origins["state_dir"].source != "default" or config.listen_address.port == 0:
        from esnode.runtime.state_dir import announced_address, has_agent

        announced = announced_address(agent_folder(loaded))
        if announced is not None:
            return announced
        if known is not None:
            return known
        if loaded.origins["state_dir"].source == "flag":
            folder = state_directory(config, os.environ)
            if has_agent(folder):
                raise AgentNotFound(
                    f"the agent in {folder} has not written its address: it is still starting, or "
                    "the disk is full; pass --agent URL"
                )
            raise AgentNotFound(
                f"no agent runs in {folder}; start one with `esnode agent --state-dir {folder}`, "
                "or name another with --agent URL"
            )
    host, port = config.listen_address
    if host in ("0.0.0.0", "::"):
        host = "127.0.0.1" if host == "0.0.0.0" else "::1"
    shown = f"[{host}]" if ":" in host else host
    scheme = "https" if config.tls_certificate_path else "http"
    return f"{scheme}://{shown}:{port}"


def wants_color(ctx: click.Context) -> bool:
    """Whether output goes to a terminal and colour is not disabled (no-color.org)."""
    root_options: dict[str, Any] = ctx.find_root().obj or {}
    refused = (
        root_options.get("no_color")
        or os.environ.get("NO_COLOR")
        or os.environ.get("ESNODE_NO_COLOR")
    )
    return not refused and sys.stdout.isatty() and os.environ.get("TERM") != "dumb"
