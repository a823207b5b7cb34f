"""How commands behave when `--socket` names an agent on another machine."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click

from cluster.base.structs import replace
from esnode.cli.shared.context import (
    EXIT_NOT_ALLOWED,
    EXIT_UNREACHABLE,
    EXIT_USAGE,
    client_config,
    fail,
    remember_options,
    socket_option,
)
from esnode.cli.shared.text import echo
from esnode.config.load import selected_socket, user_file
from esnode.config.sockets import is_remote_socket

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint


def is_remote(ctx: click.Context) -> bool:
    """Whether `--socket` or the setting selects an agent on another machine."""
    if (option := socket_option(ctx)) is not None:
        return is_remote_socket(option)
    return is_remote_socket(selected_socket(client_config(ctx)))


def require_local(ctx: click.Context, reason: str = "reads the node's files") -> None:
    """Exit if the selected agent is on another machine."""
    if not is_remote(ctx):
        return
    where = "--socket" if socket_option(ctx) else client_config(ctx).origins["socket"].where
    advice = "" if socket_option(ctx) else ', or pass --socket "" to use this machine'
    fail(
        f"`{ctx.command_path}` {reason}, but {where} selects a remote agent; run it on the "
        f"node{advice}",
        code=EXIT_USAGE,
    )


def require_local_option(ctx: click.Context, reason: str) -> None:
    """Use this machine whatever the setting says, and exit if `--socket` names another."""
    if socket_option(ctx):
        require_local(ctx, reason)
    remember_options(ctx.find_root(), {"socket": ""})


def ignore_node_setting(ctx: click.Context) -> None:
    """Ignore a remote `socket` in any file but the user's own, because services read that file."""
    if socket_option(ctx) is None and is_remote(ctx):
        origin = client_config(ctx).origins["socket"]
        if origin.source == "file" and Path(origin.where) != user_file(os.environ):
            remember_options(ctx.find_root(), {"socket": ""})


class _ConnectionEnded(click.ClickException):
    """Passes through the handlers that retry while an agent restarts."""

    exit_code = EXIT_UNREACHABLE

    def show(self, file: IO[Any] | None = None) -> None:
        echo(f"esnode: {self.message}", err=True)


@contextmanager
def _exit_if_disconnected() -> Iterator[None]:
    from esnode.connection import ConnectionFailed

    try:
        yield
    except ConnectionFailed as error:
        raise _ConnectionEnded(str(error)) from None


@contextmanager
def connecting() -> Iterator[None]:
    """Exit with one line if no agent is found, or if the connection to a remote one fails."""
    from esnode.client import AgentForbids, AgentRefused, AgentUnreachable
    from esnode.connection import InvalidTarget

    try:
        yield
    except InvalidTarget as error:
        fail(str(error), code=EXIT_USAGE)
    except AgentForbids as error:
        fail(str(error), code=EXIT_NOT_ALLOWED)
    except (AgentRefused, AgentUnreachable) as error:
        fail(str(error), code=EXIT_UNREACHABLE)


def exiting_endpoint(endpoint: AgentEndpoint) -> AgentEndpoint:
    """Return an endpoint whose lost connection ends the command with exit code 3."""
    request = endpoint.relay
    stream = endpoint.relay_stream
    if request is None or stream is None:
        return endpoint

    def guarded_stream(arguments: dict[str, Any]) -> Iterator[dict[str, Any]]:
        with _exit_if_disconnected():
            yield from stream(arguments)

    return replace(endpoint, relay=_exit_if_disconnected()(request), relay_stream=guarded_stream)
