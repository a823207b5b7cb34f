"""`esnode node overview`: inspect this machine without the agent."""

import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import click

from esnode.base.clock import monotonic_seconds
from esnode.cli.shared.context import EXIT_DEGRADED, client_config, wants_color
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.interrupts import until_interrupted
from esnode.cli.shared.options import folder_of_agent
from esnode.cli.shared.text import echo, echo_colored, terminal_width
from esnode.model.documents.overview import NodeOverview
from esnode.views.text.cluster_text import colored, plain
from esnode.views.text.node_overview import REFRESH_SECONDS, TABLES
from esnode.views.text.tables.table import TableStyle, lay_out
from esnode.views.text.text import one_line


def with_overview_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the options that `overview_reader` takes."""
    for option in (
        click.option("--no-net", is_flag=True, help="List the node's peers without dialing them."),
        click.option(
            "--weights",
            multiple=True,
            metavar="DIR",
            help="Directory of model weights; repeatable. Default: the Hugging Face cache.",
        ),
        click.option(
            "--unit", default="esnode.service", show_default=True, help="The agent's systemd unit."
        ),
    ):
        command = option(command)
    return command


def overview_reader(
    ctx: click.Context, *, unit: str, weights: tuple[str, ...], no_net: bool
) -> Callable[[], NodeOverview]:
    """Return a function that reads the overview document."""
    from esnode.views.overview.deadline import Probes
    from esnode.views.overview.gather import gather
    from esnode.views.overview.model import Target

    target = Target(
        config=client_config(ctx).config,
        state_dir=folder_of_agent(ctx),
        unit=unit,
        weights=tuple(Path(os.path.expanduser(path)) for path in weights),
        dials_peers=not no_net,
    )
    return partial(gather, target, Probes())


@click.group(cls=CommandGroup)
def node() -> None:
    """Inspect this machine, even while its agent is down.

    \b
    esnode node overview
    """


@node.command()
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.node_overview/1).")
@click.option("--watch", is_flag=True, help="Refresh every 3 s; with --json, one line each time.")
@with_overview_options
@click.pass_context
def overview(ctx: click.Context, /, *, as_json: bool, watch: bool, **options: Any) -> None:
    """Show the service, peers, GPUs, engines, disk space and recent warnings.

    Reads this machine directly and needs no agent or token. Probes run concurrently, and each is
    limited to 2 s.

    \b
    sudo esnode node overview
    esnode node overview --watch --weights /models

    Exit codes: 0 all is well, 1 something needs attention, 2 usage error.
    """
    from esnode.cli.live import Screen

    if ctx.find_root().obj.get("agent_url"):
        raise click.UsageError("--agent does not apply: run this command on the node itself")
    read = overview_reader(ctx, **options)
    screen = Screen(is_colored=wants_color(ctx))
    with until_interrupted():
        while True:
            next_refresh_at = monotonic_seconds() + REFRESH_SECONDS
            document = read()
            heading = one_line(f"Node {document['hostname']} at {document['generated_at']}")
            body = "\n".join(_lines(document, is_colored=wants_color(ctx)))
            if as_json:
                echo(json.dumps(document, indent=None if watch else 2))
            elif watch and sys.stdout.isatty():
                screen.draw(heading + _attention(document), body)
            else:
                echo_colored(f"{heading}\n\n{body}")
            if not watch:
                sys.exit(EXIT_DEGRADED if document["needs_attention"] else 0)
            time.sleep(max(0.0, next_refresh_at - monotonic_seconds()))


def _attention(document: NodeOverview) -> str:
    """Name the sections with problems, which a short terminal may cut off."""
    titles = [
        table.title
        for key, table in TABLES.items()
        if any(
            line["level"] not in ("ok", "info")
            for line in (*document[key]["rows"], *document[key]["notes"])
        )
    ]
    return f"\n! Needs attention: {', '.join(titles)}" if titles else ""


def _lines(document: NodeOverview, *, is_colored: bool) -> Iterator[str]:
    paint = colored if is_colored else plain
    width = terminal_width()
    style = TableStyle(width=width and width - 2)

    def marked(text: str, level: str) -> str:
        return f"  {text}" if level in ("ok", "info") else paint(f"! {text}", level)

    for key, table in TABLES.items():
        rows = document[key]["rows"]
        notes = document[key]["notes"]
        yield table.title
        if rows:
            lines = lay_out(rows, table.columns, style).text.split("\n")
            header_level = "info"
            yield from map(
                marked, lines, [header_level, *(row["level"] for row in rows)], strict=False
            )
        elif not notes:
            yield f"  {table.empty}"
        yield from (marked(one_line(note["text"]), note["level"]) for note in notes)
        yield ""
