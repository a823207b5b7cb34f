"""`esnode console`: the terminal dashboard. Textual is imported only when it runs."""

import os
import shutil
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from cluster.base import system
from esnode.base.optional_imports import allow_rich
from esnode.cli.node import overview_reader, with_overview_options
from esnode.cli.shared.context import (
    EXIT_UNREACHABLE,
    EXIT_USAGE,
    agent_locator,
    client_config,
    fail,
    find_agent,
    remember_options,
    socket_option,
    wants_color,
)
from esnode.cli.shared.options import folder_of_agent, with_socket
from esnode.cli.shared.params import SECONDS
from esnode.cli.shared.remote import connecting
from esnode.cli.shared.text import echo, echo_document
from esnode.model.documents.overview import NodeOverview

if TYPE_CHECKING:
    from collections.abc import Callable

    from esnode.views.console.backend import Backend

SCREEN_NAMES = (
    "overview", "gpu", "network", "efficiency", "orchestrator", "profiles", "agent", "aiops",
    "cluster", "power", "gpus", "jobs", "timeline", "alerts", "machine",
)  # fmt: skip


@click.command()
@click.option(
    "--screen",
    type=click.Choice(SCREEN_NAMES, case_sensitive=False),
    metavar="NAME",
    help=f"Screen to open: {', '.join(SCREEN_NAMES)}.",
)
@click.option("--readonly", "--read-only", is_flag=True, help="Hide keys that change anything.")
@click.option("--refresh", type=SECONDS, metavar="TIME", default="2s", help="Default: 2s.")
@click.option("--no-mouse", is_flag=True, help="Leave the mouse to the terminal.")
@click.option("--once", is_flag=True, help="Print the screen as text and exit.")
@click.option("--svg", is_flag=True, help="Print the screen as an SVG image and exit.")
@click.option(
    "--operator-dir", metavar="DIR", help="Operator key; default ~/.config/esnode/CLUSTER."
)
@click.option("--caption-file", hidden=True)  # the demo's text below the header
@with_socket
@with_overview_options
@click.pass_context
def console(
    ctx: click.Context,
    /,
    *,
    screen: str | None,
    readonly: bool,
    refresh: float,
    no_mouse: bool,
    once: bool,
    svg: bool,
    caption_file: str | None,
    **options: Any,
) -> None:
    """Open the dashboard of this node and its cluster. Press ? for the keys and q to quit.

    On a cluster member, the console opens on the rack. If the agent is down, it opens on the node
    overview. With --agent it is read-only.

    \b
    esnode console
    esnode cli --screen power --readonly
    esnode console --socket ssh://node7
    esnode console --agent http://node7:9100 --screen gpu --once
    """
    if not 0.2 <= refresh <= 300:
        fail("--refresh must be between 200ms and 5m", code=EXIT_USAGE)
    is_interactive = not (once or svg)
    if is_interactive and not has_terminal():
        fail("the console needs a terminal; pass --once to print a screen", code=EXIT_USAGE)
    if is_interactive and wants_color(ctx):
        os.environ.pop("NO_COLOR", None)  # Textual would obey even an empty value
    elif is_interactive or ctx.find_root().obj.get("no_color"):
        os.environ["NO_COLOR"] = "1"
    allow_rich()
    from esnode.views.console.app import Console
    from esnode.views.console.launch import render_once, run_interactive
    from esnode.views.console.store import STATUS

    app = Console(
        _backend(ctx, **options),
        screen=screen,
        interval_seconds=refresh,
        is_readonly=readonly,
        read_caption=partial(_read_caption, caption_file),
    )
    if is_interactive:
        sys.exit(run_interactive(app, has_mouse=not no_mouse))
    columns, lines = shutil.get_terminal_size((160, 50))
    write = echo_document if svg else echo
    write(render_once(app, (columns, lines), as_svg=svg))
    sys.exit(EXIT_UNREACHABLE if app.store.entries[STATUS].error else 0)


def has_terminal() -> bool:
    """Whether a full-screen program can run. Textual draws on standard error."""
    streams = (sys.stdin, sys.stdout, sys.stderr)
    return all(stream.isatty() for stream in streams) and os.environ.get("TERM") != "dumb"


def _read_caption(path: str | None) -> str:
    with suppress(OSError):
        return Path(path).read_text(errors="replace") if path else ""
    return ""


def _backend(
    ctx: click.Context, *, operator_dir: str | None, socket_path: str | None = None, **overview: Any
) -> Backend:
    from esnode.client import AgentEndpoint, AgentUnreachable, url_endpoint
    from esnode.views.console.backend import Backend

    locator = agent_locator(ctx, reconnect=True)
    file = client_config(ctx).file
    with connecting():  # before the console takes the terminal, so that ssh can prompt
        socket = locator.query_socket(socket_option(ctx))
        has_url = ctx.find_root().obj.get("agent_url") or os.environ.get("ESNODE_AGENT")
        control = None if has_url and socket is None else locator.control(socket or "")

    def locate() -> AgentEndpoint:
        try:
            return control if socket and control else url_endpoint(find_agent(ctx))
        except SystemExit:  # the file became unreadable after the console started
            raise AgentUnreachable("invalid configuration; run `esnode config show`") from None

    options = {"--socket": socket, "--config": file, "--operator-dir": operator_dir}
    if control is not None and control.relay is not None:
        read_machine: Callable[[], NodeOverview] = _no_overview
    else:
        remember_options(ctx.find_root(), {"socket": ""})  # --agent overrides a remote setting
        options["--state-dir"] = folder_of_agent(ctx)
        read_machine = overview_reader(ctx, **overview) if system.IS_LINUX else _no_overview
    return Backend(
        locate=locate,
        control=control,
        read_machine=read_machine,
        options=[f"{name}={value}" for name, value in options.items() if value],
        config_file=file,
    )


def _no_overview() -> NodeOverview:
    from esnode.views.console.backend import ActionFailed

    if not system.IS_LINUX:
        raise ActionFailed(f"{system.needs_linux('The node overview')}.")
    raise ActionFailed("The node overview reads the node's files; run the console on the node.")
