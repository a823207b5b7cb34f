"""`esnode power site`: keep every budget in one file."""

import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from esnode.base.text import counted
from esnode.cli.power.site_status import status
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import (
    confirm,
    exits_on_error,
    with_operator_folder,
    with_socket,
    with_yes,
)
from esnode.cli.shared.plans import apply_plan, open_operator
from esnode.cli.shared.text import echo

if TYPE_CHECKING:
    from esnode.sdk.operator import Operator
    from esnode.sdk.power.site import SitePlan


@click.group(cls=CommandGroup, commands=[status])
def site() -> None:
    """Keep the budgets of all racks, phases, rows and feeds in one file.

    \b
    esnode power site export > site.toml
    esnode power site plan site.toml
    esnode power site apply site.toml
    esnode power site status
    """


def _with_file[Command: Callable[..., Any]](command: Command) -> Command:
    """Add FILE and the options that `plan` and `apply` share."""
    for decorate in (
        with_operator_folder,
        with_socket,
        click.option("--prune", is_flag=True, help="Remove domains and wiring that FILE lacks."),
        click.option("--undo-cuts", is_flag=True, help="Also raise budgets that someone cut."),
        click.argument("file"),
    ):
        command = decorate(command)
    return command


@site.command()
@with_socket
@with_operator_folder
@click.pass_context
@exits_on_error
def export(ctx: click.Context, /, **keys: str | None) -> None:
    """Print the present budgets as a site file.

    \b
    esnode power site export > site.toml
    """
    echo(open_operator(ctx, keys).export_site().removesuffix("\n"))


@site.command()
@_with_file
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.site_plan/1).")
@click.pass_context
@exits_on_error
def plan(
    ctx: click.Context,
    /,
    file: str,
    undo_cuts: bool,
    prune: bool,
    as_json: bool,
    **keys: str | None,
) -> None:
    """Show what `apply` would change, who must acknowledge it, and the expected slowdown.

    \b
    esnode power site plan site.toml
    """
    from esnode.cli.power.site_preview import plan_document, render_plan

    operator, planned = _plan(ctx, keys, file, undo_cuts=undo_cuts, prune=prune)
    document = plan_document(operator.agent.endpoint, planned)
    echo(json.dumps(document, indent=2) if as_json else render_plan(document))


@site.command()
@_with_file
@with_yes
@click.option(
    "--wait",
    default="2m",
    show_default=True,
    metavar="TIME",
    help="How long to wait for the nodes, before raising and at the end.",
)
@click.pass_context
@exits_on_error
def apply(
    ctx: click.Context,
    /,
    file: str,
    undo_cuts: bool,
    prune: bool,
    is_sure: bool,
    wait: str,
    **keys: str | None,
) -> None:
    """Make the budgets match FILE. Lowers before it raises.

    Creates the budgets that are missing. After an interruption, run it again. A budget that was
    lowered by another command counts as an emergency cut, and stays. Exits with 1 if a budget is
    not enforced in time.

    A breaker's budget is 80% of its rating, the North American rule. Where it may carry its full
    rating continuously, add `breaker_factor = 1` to it.

    \b
    FILE is TOML, YAML or JSON:
      [domains.row-a]
      budget = "70 kW"
      contains = ["r01", "r02"]
      [racks.r01]
      breaker = { amps = 63, volts = 400, phases = 3 }
      banks = "6x32A"
      cords = "4+2"
      [racks.r02]
      budget = "44 kW"
    esnode power site apply site.toml
    """
    from esnode.cli.power.site_preview import plan_document, render_plan

    seconds = seconds_of("--wait", wait)
    operator, planned = _plan(ctx, keys, file, undo_cuts=undo_cuts, prune=prune)
    for change in planned.changes:
        operator.require_permission(change.domain_id)
    text = render_plan(plan_document(operator.agent.endpoint, planned, is_reviewed=not is_sure))
    echo(text, err=bool(planned.steps))
    if planned.steps:
        count = len(planned.steps)
        confirm(f"Apply {counted(count, 'change')}?", is_sure=is_sure)
    apply_plan(
        operator,
        planned,
        as_json=False,
        wait_seconds=seconds,
        on_interrupt="the signed changes stay; run the command again to go on",
    )


def _plan(
    ctx: click.Context, keys: dict[str, str | None], file: str, *, undo_cuts: bool, prune: bool
) -> tuple[Operator, SitePlan]:
    operator = open_operator(ctx, keys)
    return operator, operator.plan_site(file, undo_cuts=undo_cuts, prune=prune)
