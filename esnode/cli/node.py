"""`esnode node`: inspect this machine without the agent, and accept a change of its GPUs."""

import json
import os
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import click

from esnode.base.clock import monotonic_seconds
from esnode.cli.shared.context import EXIT_DEGRADED, client_config, wants_color
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.interrupts import until_interrupted
from esnode.cli.shared.options import (
    confirm,
    exits_on_error,
    folder_of_agent,
    note,
    with_socket,
    with_yes,
)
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
    """Inspect this machine, or accept the removal of a GPU.

    \b
    esnode node overview
    esnode node accept-gpus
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


@node.command("accept-gpus")
@click.option("--dry-run", "is_dry_run", is_flag=True, help="Only show what would change.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.gpu_acceptance/1).")
@with_yes
@with_socket
@click.pass_context
@exits_on_error
def accept_gpus(
    ctx: click.Context, /, *, is_dry_run: bool, as_json: bool, is_sure: bool, **options: Any
) -> None:
    """Accept that GPUs were removed from this node on purpose.

    The agent remembers the node's GPUs, and warns if one is missing. This command makes it expect
    only the GPUs that the node has now, so a later loss is noticed again. Under a power budget, it
    also lets jobs start with fewer GPUs. A replaced or added GPU needs no command.

    \b
    esnode node accept-gpus
    esnode node accept-gpus --socket ssh://gpu-07 --yes

    Exit codes: 0 accepted or nothing to accept, 1 refused, or a GPU is still in the machine but
    cannot be opened, 2 usage error, 3 agent unreachable, 4 permission denied.
    """
    from esnode.cli.shared.plans import open_operator

    operator = open_operator(ctx, options)
    plan = operator.plan_gpu_acceptance()
    (note if as_json else echo)(str(plan))
    document: Mapping[str, object] = plan.preview
    if plan.steps and not is_dry_run:
        confirm("Accept the node's present GPUs?", is_sure=is_sure)
        document = operator.apply(plan).document
        if not as_json:
            echo("Accepted. The node now expects only the GPUs that it has.")
    if as_json:
        echo(json.dumps(document, indent=2))
    if document["lost_gpus"]:
        ctx.exit(EXIT_DEGRADED)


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
