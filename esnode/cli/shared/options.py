"""Common options, key and socket locations, and error handling.

Operator keys are in ``~/.config/esnode/NAME``, node keys in ``STATE_DIR/identity``. Cryptography
and the HTTP client are imported lazily, to keep start-up fast.
"""

import contextlib
import functools
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import click

from cluster.base import system
from esnode.base.clock import unix_seconds
from esnode.cli.shared.context import (
    EXIT_DEGRADED,
    EXIT_UNREACHABLE,
    EXIT_USAGE,
    agent_locator,
    client_config,
    config_or_exit,
    fail,
    remember_options,
    socket_option,
)
from esnode.cli.shared.exits import exiting
from esnode.cli.shared.linux_only import require_linux
from esnode.cli.shared.remote import connecting, exiting_endpoint, require_local
from esnode.cli.shared.text import echo
from esnode.config.load import agent_folder, state_directory
from esnode.sdk.base import keys
from esnode.sdk.base.errors import translated

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint


def with_operator_folder[Command: Callable[..., Any]](command: Command) -> Command:
    """Add --operator-dir and --cluster."""
    command = click.option(
        "--operator-dir",
        metavar="DIR",
        help="Operator key directory; default: ~/.config/esnode/CLUSTER.",
    )(command)
    return click.option(
        "--cluster",
        "cluster_name",
        metavar="NAME",
        help="Cluster whose keys to use, if there are several.",
    )(command)


def with_socket[Command: Callable[..., Any]](command: Command) -> Command:
    """Add --socket."""
    return click.option(
        "--socket",
        "socket_path",
        metavar="FILE",
        callback=_remember_socket,
        help="Control socket, ssh://[USER@]HOST or kubernetes://NAMESPACE[/NODE]; default: "
        "STATE_DIR/agent.sock.",
    )(command)


def _remember_socket(ctx: click.Context, param: click.Parameter, value: str | None) -> str | None:
    remember_options(ctx.find_root(), {"socket": value})
    return value


def with_yes[Command: Callable[..., Any]](command: Command) -> Command:
    """Add --yes."""
    return click.option("--yes", "is_sure", is_flag=True, help="Skip confirmation.")(command)


def exits_on_error[**P, R](command: Callable[P, R]) -> Callable[P, R]:
    """Turn expected errors into a one-line message and the matching exit code."""

    @functools.wraps(command)
    def run(*arguments: P.args, **options: P.kwargs) -> R:
        with translated():
            return command(*arguments, **options)

    return exiting(run)


def now_unix_seconds() -> int:
    """The time that is written into certificates and records."""
    return int(unix_seconds())


def query_endpoint(ctx: click.Context, *, known: AgentEndpoint | None = None) -> AgentEndpoint:
    """Return the endpoint for read-only requests; `known` is the previous one."""
    if known is not None and known.socket_path is not None:
        return known  # unlike a dynamic port, a socket stays the same across a restart
    url = None if known is None else known.base_url
    with connecting():
        return exiting_endpoint(agent_locator(ctx).query(socket_option(ctx), known=url))


def read_agent[R](ctx: click.Context, read: Callable[[AgentEndpoint], R]) -> R:
    """Read a route that every agent serves over HTTP, where any refusal means another server."""
    from esnode.client import AgentRefused, AgentUnreachable

    endpoint = query_endpoint(ctx)
    if endpoint.socket_path or endpoint.relay:
        return exits_on_error(read)(endpoint)
    try:
        return read(endpoint)
    except (AgentRefused, AgentUnreachable) as error:
        fail(str(error), code=EXIT_UNREACHABLE)


def control_endpoint(ctx: click.Context, socket_path: str | None = None) -> AgentEndpoint:
    """Return the endpoint for control requests."""
    with connecting():
        return exiting_endpoint(agent_locator(ctx).control(socket_path or socket_option(ctx)))


def folder_of_agent(ctx: click.Context) -> Path:
    """Return the state directory for reading; configuration errors are only reported."""
    require_local(ctx)
    with _needs_home():
        return agent_folder(client_config(ctx))


def state_folder(ctx: click.Context) -> Path:
    """Return the state directory for writing; configuration errors are fatal."""
    loaded = config_or_exit(ctx)
    require_local(ctx, "uses the node's files")
    require_linux(ctx, "run it on a node, or select one with --socket ssh://NODE")
    with _needs_home():
        return state_directory(loaded.config, os.environ)


@contextlib.contextmanager
def _needs_home() -> Iterator[None]:
    """Exit if a default path needs a home directory and the user has none."""
    try:
        yield
    except RuntimeError:
        fail("this user has no home directory; pass --state-dir", code=EXIT_USAGE)


def identity_folder(ctx: click.Context) -> Path:
    """Return the directory of the node's key and certificates."""
    from cluster.base.files import node_folder

    return node_folder(state_folder(ctx))


@contextlib.contextmanager
def as_owner_of(folder: Path) -> Iterator[None]:
    """If root, act as the directory's owner, so that the agent can read what is written."""
    try:
        owner = folder.stat()
    except OSError:
        yield  # not created yet, or the error is reported on use
        return
    if system.user_id() != 0 or owner.st_uid == 0:
        yield
        return
    group = os.getegid()
    os.setegid(owner.st_gid)
    os.seteuid(owner.st_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)


@contextlib.contextmanager
def locked_state_folder(ctx: click.Context) -> Iterator[Path]:
    """Lock the state directory, so that no agent can start.

    Raises:
        StateUnusable: the directory cannot be created or written.
    """
    from esnode.base.state_dir import StateDirectory, StateInUse

    path = state_folder(ctx)
    with as_owner_of(path):
        try:
            locked = StateDirectory(path)
        except StateInUse:
            fail(
                f"the agent in {path} has no control socket: it is still starting, or is an older "
                "version; try again, or stop it first",
                code=EXIT_UNREACHABLE,
            )
        try:
            yield path
        finally:
            locked.close()


@contextlib.contextmanager
def locked_identity_folder(ctx: click.Context) -> Iterator[Path]:
    """Like `locked_state_folder`. Inside the block, root has another user's default directory."""
    folder = identity_folder(ctx)
    with locked_state_folder(ctx):
        yield folder


config_home = exiting(keys.config_home)
load_operator_folder = exiting(keys.load_keys)


def confirm(question: str, *, is_sure: bool) -> None:
    """Ask for confirmation. Without a terminal, `--yes` is required."""
    if is_sure:
        return
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        fail(f"{question} No terminal to confirm on: pass --yes", code=EXIT_USAGE)
    if not click.confirm(question, err=True):
        exit_cancelled()


def exit_cancelled() -> NoReturn:
    """Exit after a declined confirmation."""
    fail("cancelled; nothing was changed", code=EXIT_DEGRADED)


def note(line: str) -> None:
    """Print a line to standard error."""
    echo(line, err=True)
