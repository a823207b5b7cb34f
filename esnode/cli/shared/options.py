"""Common options, key and socket locations, and error handling.

Operator keys are in ``~/.config/esnode/NAME``, node keys in ``STATE_DIR/identity``. Cryptography
and the HTTP client are imported lazily, to keep start-up fast.
"""

import contextlib
import functools
import os
import secrets
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, TypeVar

import click

from esnode.cli.shared.context import (
    EXIT_DEGRADED,
    EXIT_NOT_ALLOWED,
    EXIT_UNREACHABLE,
    EXIT_USAGE,
    agent_locator,
    client_config,
    config_or_exit,
    fail,
    remember_options,
    socket_option,
)
from esnode.cli.shared.text import echo
from esnode.config.load import agent_folder, state_directory
from esnode.runtime.clock import unix_seconds

if TYPE_CHECKING:
    from cluster.identity.credentials import OperatorCredentials
    from esnode.client import AgentEndpoint, AgentRefused

P = ParamSpec("P")
R = TypeVar("R")
Command = TypeVar("Command", bound=Callable[..., Any])


def with_operator_folder(command: Command) -> Command:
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


def with_socket(command: Command) -> Command:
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


def with_yes(command: Command) -> Command:
    """Add --yes."""
    return click.option("--yes", "is_sure", is_flag=True, help="Skip confirmation.")(command)


def exits_on_error(command: Callable[P, R]) -> Callable[P, R]:
    """Turn expected errors into a one-line message and the matching exit code."""

    @functools.wraps(command)
    def run(*arguments: P.args, **options: P.kwargs) -> R:
        from cluster.base.errors import PeerFault
        from cluster.base.files import CredentialsError
        from esnode.client import AgentForbids, AgentRefused, AgentUnreachable
        from esnode.runtime.state_dir import StateUnusable

        try:
            return command(*arguments, **options)
        except AgentForbids as error:
            fail(str(error), code=EXIT_NOT_ALLOWED)
        except AgentRefused as error:
            fail(_explained(error), code=_exit_code(error))
        except AgentUnreachable as error:
            fail(str(error), code=EXIT_UNREACHABLE)
        except PeerFault as error:
            fail(str(error), code=EXIT_USAGE)
        except (CredentialsError, StateUnusable) as error:
            is_forbidden = isinstance(error.__context__, PermissionError)
            fail(str(error), code=EXIT_NOT_ALLOWED if is_forbidden else EXIT_DEGRADED)

    return run


def _explained(error: "AgentRefused") -> str:
    if error.status == 404 and not error.code:
        return f"{error}; the agent is too old for this command: update it"
    return str(error)


def _exit_code(error: "AgentRefused") -> int:
    if error.code in ("no-cluster", "withdrawn", "refused", "bad-order"):
        return EXIT_USAGE
    if error.code == "cluster-unavailable":  # the agent itself is reachable
        return EXIT_DEGRADED
    if error.code == "starting":
        return EXIT_UNREACHABLE
    if error.status == 0 or (error.status in (404, 502, 503, 504) and not error.code):
        return EXIT_UNREACHABLE
    return EXIT_USAGE if error.status == 404 else EXIT_DEGRADED


@contextlib.contextmanager
def parsing_response(shown: str) -> Iterator[None]:
    """Turn a missing or mistyped field of a response into `AgentRefused`."""
    from esnode.client import AgentRefused

    try:
        yield
    except (KeyError, IndexError, TypeError, AttributeError):
        raise AgentRefused(
            f"cannot parse the response from {shown}; the agent may run another version"
        ) from None


def now_unix_seconds() -> int:
    """The time that is written into certificates and records."""
    return int(unix_seconds())


random_bytes = secrets.token_bytes
"""Entropy source for keys."""


def query_endpoint(ctx: click.Context, *, known: "AgentEndpoint | None" = None) -> "AgentEndpoint":
    """Return the endpoint for read-only requests; `known` is the previous one."""
    from esnode.connection import AgentNotFound, InvalidTarget

    url = None if known is None else known.base_url
    try:
        return agent_locator(ctx).query(socket_option(ctx), known=url)
    except InvalidTarget as error:
        fail(str(error), code=EXIT_USAGE)
    except AgentNotFound as error:
        fail(str(error), code=EXIT_UNREACHABLE)


def control_endpoint(ctx: click.Context, socket_path: str | None = None) -> "AgentEndpoint":
    """Return the endpoint for control requests."""
    from esnode.connection import InvalidTarget

    try:
        return agent_locator(ctx).control(socket_path or socket_option(ctx))
    except InvalidTarget as error:
        fail(str(error), code=EXIT_USAGE)


def folder_of_agent(ctx: click.Context) -> Path:
    """Return the state directory for reading; configuration errors are only reported."""
    with _needs_home():
        return agent_folder(client_config(ctx))


def state_folder(ctx: click.Context) -> Path:
    """Return the state directory for writing; configuration errors are fatal."""
    with _needs_home():
        return state_directory(config_or_exit(ctx).config, os.environ)


@contextlib.contextmanager
def _needs_home() -> Iterator[None]:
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
    if os.geteuid() != 0 or owner.st_uid == 0:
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
    from esnode.runtime.state_dir import StateDirectory, StateInUse

    path = state_folder(ctx)
    with as_owner_of(path):
        try:
            held = StateDirectory(path)
        except StateInUse:
            fail(
                f"the agent in {path} has no control socket: it is still starting, or is an older "
                "version; try again, or stop it first",
                code=EXIT_UNREACHABLE,
            )
        try:
            yield path
        finally:
            held.close()


def config_home() -> Path:
    """Return the user's XDG configuration directory."""
    configured = Path(os.environ.get("XDG_CONFIG_HOME", ""))
    if configured.is_absolute():  # the XDG Base Directory spec ignores relative paths
        return configured
    home = os.environ.get("HOME")
    try:
        return (Path(home) if home else Path.home()) / ".config"
    except RuntimeError:
        fail("this user has no home directory; pass --operator-dir", code=EXIT_USAGE)


def load_operator_folder(
    operator_dir: str | None, cluster_name: str | None
) -> "tuple[Path, OperatorCredentials]":
    """Load the selected operator keys, or the only ones present.

    Raises:
        CredentialsError: a file is missing, corrupt, foreign or accessible to other users.
    """
    from cluster.identity.credentials import load_operator

    path = Path(operator_dir) if operator_dir else _find_operator_folder(cluster_name)
    folder = load_operator(path)
    if cluster_name is not None and folder.authority.name != cluster_name:
        fail(
            f"{path}: holds the keys of cluster {folder.authority.name}, not of {cluster_name}",
            code=EXIT_USAGE,
        )
    return path, folder


def _find_operator_folder(cluster_name: str | None) -> Path:
    from cluster.base.files import AUTHORITY_CERTIFICATE, CredentialsError, authority_folder
    from cluster.base.ids import parse_cluster_name

    home = config_home()
    if cluster_name is not None:
        return authority_folder(home, parse_cluster_name(cluster_name))
    above = home / "esnode"
    try:
        folders = sorted(
            path
            for path in above.iterdir()
            if not path.name.startswith(".") and os.path.lexists(path / AUTHORITY_CERTIFICATE)
        )
    except FileNotFoundError:
        folders = []
    except OSError as error:
        raise CredentialsError(f"{above}: {error.strerror}") from error
    if not folders:
        fail(
            f"no operator keys in {above}; create a cluster with `esnode cluster init NAME`, or "
            "pass --operator-dir",
            code=EXIT_USAGE,
        )
    if len(folders) > 1:
        names = ", ".join(path.name for path in folders)
        fail(
            f"keys of several clusters in {above}: {names}; choose with --cluster", code=EXIT_USAGE
        )
    return folders[0]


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
