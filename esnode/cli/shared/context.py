"""Exit codes, configuration loading and agent discovery for all commands."""

import os
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, cast

import click

from esnode.cli.shared.text import echo
from esnode.config.keys import KEYS
from esnode.config.load import (
    ConfigError,
    LoadedConfig,
    agent_folder,
    current_directory,
    distrusted_file,
    find_file,
    load,
    load_valid_part,
    simulated_hardware_file,
)

if TYPE_CHECKING:
    from esnode.connection.locator import AgentLocator

EXIT_DEGRADED = 1
EXIT_USAGE = 2
EXIT_UNREACHABLE = 3
EXIT_NOT_ALLOWED = 4
EXIT_ISOLATED = 5

_OWNER_REPORTED = "esnode.config_owner_reported"
_ERRORS_REPORTED = "esnode.config-told"
"""Key in the click context's `meta`: whether the configuration's errors have been printed."""
_LOCATOR = "esnode.locator"
"""Key in the click context's `meta`: the command's `AgentLocator`."""
_COMPLETION_SECONDS = 5
"""Time to connect to a remote agent during shell completion."""


def add_config_options[F: Callable[..., Any]](*, is_hidden: bool) -> Callable[[F], F]:
    """Give a command one option for each configuration key.

    With `is_hidden`, the help lists only `--socket`. Without it, the help lists all others.
    """

    def decorate(function: F) -> F:
        for key in reversed(list(KEYS.values())):
            for alias, _ in key.file_aliases:
                # A separate option, because the alias has a different value format.
                older_flag = "--" + alias.replace("_", "-")
                function = click.option(older_flag, alias, metavar=key.metavar, hidden=True)(
                    function
                )
            # The socket is the only key that is for clients, so it shows where the others do not.
            is_for_other_commands = is_hidden != (key.name == "socket")
            option = click.option(
                key.flag,
                *key.flag_aliases,
                key.attribute,
                metavar=key.metavar,
                default=None,
                hidden=is_for_other_commands or key.is_dormant or key.metavar == "TABLES",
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
    file = find_file(root_options.get("config_file"), environment, current_directory())
    is_named = root_options.get("config_file") or environment.get("ESNODE_CONFIG")
    ignored = None if is_named or ctx.resilient_parsing else distrusted_file(current_directory())
    if ignored and not ctx.meta.setdefault(_OWNER_REPORTED, False):
        ctx.meta[_OWNER_REPORTED] = True
        echo(f"esnode: ignored: {ignored} belongs to another user; name it with --config", err=True)
    return load(flags=flags_given(ctx), environment=environment, file=file)


def read_valid_part(ctx: click.Context) -> LoadedConfig:
    """Load the settings that are valid, for a service on which a power budget relies."""
    root_options: dict[str, Any] = ctx.find_root().obj or {}
    environment = dict(os.environ)
    try:
        file = find_file(root_options.get("config_file"), environment, current_directory())
    except ConfigError:
        file = None
    return load_valid_part(flags=flags_given(ctx), environment=environment, file=file)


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
        if _is_private_to_agent(ctx, error.rest):
            return error.rest
        if not ctx.meta.setdefault(_ERRORS_REPORTED, False):
            ctx.meta[_ERRORS_REPORTED] = True
            for problem in error.problems:
                echo(f"esnode: ignored: {problem}", err=True)
        return error.rest


def _is_private_to_agent(ctx: click.Context, loaded: LoadedConfig) -> bool:
    """Whether the file is one that only the agent may read, and the agent is found without it."""
    is_named = (ctx.find_root().obj or {}).get("config_file") or os.environ.get("ESNODE_CONFIG")
    if is_named or loaded.file is None or os.access(loaded.file, os.R_OK):
        return False
    return os.path.exists(agent_folder(loaded) / "agent.sock")


def fail(*lines: str, code: int) -> NoReturn:
    """Print error lines and exit."""
    for line in lines:
        echo(f"esnode: {line}", err=True)
    sys.exit(code)


def agent_options(ctx: click.Context) -> str:
    """Return the shell-quoted options that a suggested command needs to reach the same agent."""
    flags = flags_given(ctx)
    names = (name for name in ("state_dir", "socket") if flags.get(name))
    return "".join(f" {KEYS[name].flag} {shlex.quote(flags[name])}" for name in names)


def simulated_hardware_path(ctx: click.Context) -> Path:
    """Return the configured state file of the simulated machine."""
    return simulated_hardware_file(config_or_exit(ctx).config, os.environ)


def agent_locator(ctx: click.Context, *, reconnect: bool = False) -> AgentLocator:
    """Return the command's locator. Its connection ends with the command."""
    from esnode.connection.locator import AgentLocator
    from esnode.connection.policy import ConnectPolicy

    root = ctx.find_root()
    is_completion = root.resilient_parsing
    policy = ConnectPolicy(False, _COMPLETION_SECONDS) if is_completion else ConnectPolicy()
    if _LOCATOR not in root.meta:
        root.meta[_LOCATOR] = AgentLocator(
            lambda: client_config(ctx),
            os.environ,
            policy._replace(reconnects=reconnect),
            agent_url=(root.obj or {}).get("agent_url"),
        )
        root.call_on_close(root.meta[_LOCATOR].close)
    return cast("AgentLocator", root.meta[_LOCATOR])


def socket_option(ctx: click.Context) -> str | None:
    """Return the value of `--socket`, whether it came before or after the command."""
    return flags_given(ctx).get("socket")


def agent_url(ctx: click.Context, *, known: str | None = None) -> str:
    """Return the result of `find_agent`, or exit if there is no agent."""
    from esnode.connection import AgentNotFound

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
    return agent_locator(ctx).url(known=known)


def wants_color(ctx: click.Context) -> bool:
    """Whether output goes to a terminal and colour is not disabled (no-color.org)."""
    root_options: dict[str, Any] = ctx.find_root().obj or {}
    is_disabled = (
        root_options.get("no_color")
        or os.environ.get("NO_COLOR")
        or os.environ.get("ESNODE_NO_COLOR")
    )
    return not is_disabled and sys.stdout.isatty() and os.environ.get("TERM") != "dumb"
