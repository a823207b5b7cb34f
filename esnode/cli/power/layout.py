"""`esnode power slot`, `margin` and `cancel`: change the layout of a live rack."""

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.cluster.admission import with_signing_options
from esnode.cli.power.changes import with_change_options
from esnode.cli.power.client import watts_or_none
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import confirm, exits_on_error, with_yes
from esnode.cli.shared.plans import apply_plan, open_operator
from esnode.cli.shared.text import echo

if TYPE_CHECKING:
    from esnode.sdk.operator import Operator
    from esnode.sdk.power.slots import LayoutPlan


def _change_command(make_plan: Callable[..., LayoutPlan]) -> Callable[..., None]:
    """Turn a function that plans a change into a command that previews and applies it."""

    @with_change_options
    @with_signing_options
    @with_yes
    @click.pass_context
    @exits_on_error
    @functools.wraps(make_plan)
    def run(
        ctx: click.Context,
        /,
        dry_run: bool,
        timeout: str,
        is_sure: bool,
        as_json: bool,
        **arguments: Any,
    ) -> None:
        from esnode.cli.power.previews import preview_change
        from esnode.sdk.previews.slowdown import preview_layout_slowdown
        from esnode.views.text.power.slowdown import slowdown_text

        seconds = seconds_of("--timeout", timeout)
        keys = {
            name: arguments.pop(name) for name in ("operator_dir", "cluster_name", "socket_path")
        }
        operator = open_operator(ctx, keys)
        plan = make_plan(operator, **arguments)
        context = plan.context
        slowdown = slowdown_text(
            preview_layout_slowdown(operator.agent.endpoint, context, plan.config, plan.effect)
        )
        echo(preview_change(plan.effect, context.names, slowdown), err=as_json or not dry_run)
        if not dry_run:
            confirm(f"Apply this change to {plan.config.domain_id}?", is_sure=is_sure)
            apply_plan(operator, plan, as_json=as_json, step_seconds=seconds)

    return run


_floor = click.option("--floor", metavar="WATTS", help="The lowest cap of the node in the slot.")
_static = click.option("--static", metavar="WATTS", help="The maximum draw of an uncapped load.")


@click.group(cls=CommandGroup)
def slot() -> None:
    """Add, change or remove slots and static loads on a live rack.

    \b
    esnode power slot add r01 u04 --floor 1.3kW
    esnode power slot add r01 switch --static 400W
    esnode power slot set r01 u04 --floor 1.5kW
    esnode power slot remove r01 switch
    """


@slot.command()
@click.argument("rack")
@click.argument("name", metavar="SLOT")
@_floor
@_static
@click.option("--node", metavar="NODE", help="With --static: the uncapped node in the slot.")
@_change_command
def add(
    operator: Operator,
    rack: str,
    name: str,
    floor: str | None,
    static: str | None,
    node: str | None,
) -> LayoutPlan:
    """Reserve power for a new node or a static load.

    The other nodes lower their caps first. Power the new equipment on after the command succeeds.

    \b
    esnode power slot add r01 u04 --floor 1.3kW
    esnode power slot add r01 switch --static 400W
    """
    floor_watts, static_watts = _watts(floor, static)
    return operator.plan_slot(
        rack, name, floor_watts=floor_watts, static_watts=static_watts, node=node, exists=False
    )


@slot.command("set")
@click.argument("rack")
@click.argument("name", metavar="SLOT")
@_floor
@_static
@_change_command
def set_slot(
    operator: Operator, rack: str, name: str, floor: str | None, static: str | None
) -> LayoutPlan:
    """Change the floor of a slot or the watts of a static load.

    \b
    esnode power slot set r01 u04 --floor 1.5kW
    esnode power slot set r01 switch --static 550W
    """
    floor_watts, static_watts = _watts(floor, static)
    return operator.plan_slot(
        rack, name, floor_watts=floor_watts, static_watts=static_watts, exists=True
    )


@slot.command()
@click.argument("rack")
@click.argument("name", metavar="SLOT")
@_change_command
def remove(operator: Operator, rack: str, name: str) -> LayoutPlan:
    """Remove an empty slot or a static load, and release its watts.

    Unplug a static load first. Free a node's slot with `esnode cluster recover` first.

    \b
    esnode power slot remove r01 u04
    """
    return operator.plan_slot_removal(rack, name)


@click.group(cls=CommandGroup)
def margin() -> None:
    """Change the safety margin of a rack's budget.

    \b
    esnode power margin set r01 5%
    """


@margin.command("set")
@click.argument("rack")
@click.argument("value", metavar="MARGIN")
@_change_command
def set_margin(operator: Operator, rack: str, value: str) -> LayoutPlan:
    """Set the part of the budget that is never allocated: 5% or 0.05.

    The margin covers meter error and short peaks. It is at most 50%.

    \b
    esnode power margin set r01 5%
    """
    from esnode.power.budgets.quantities import BadQuantity, read_part

    try:
        ratio = read_part(value)
    except BadQuantity as error:
        fail(f"MARGIN {error}", code=EXIT_USAGE)
    return operator.plan_margin(rack, ratio)


@slot.command()
@click.argument("rack")
@with_signing_options
@with_yes
@click.pass_context
@exits_on_error
def cancel(
    ctx: click.Context, /, rack: str, is_sure: bool, as_json: bool, **keys: str | None
) -> None:
    """Cancel a pending slot or margin change and restore the caps.

    A change stays pending when its command times out or is interrupted.

    \b
    esnode power slot cancel r01
    """
    from cluster.power.ledger.layout import change_text

    operator = open_operator(ctx, keys)
    plan = operator.plan_change_cancellation(rack)
    confirm(f"Cancel the pending change ({change_text(plan.change)})?", is_sure=is_sure)
    apply_plan(operator, plan, as_json=as_json)


def _watts(floor: str | None, static: str | None) -> tuple[int | None, int | None]:
    """Parse --floor and --static, of which exactly one must be given."""
    if (floor is None) == (static is None):
        fail("pass either --floor WATTS (a node) or --static WATTS (other loads)", code=EXIT_USAGE)
    return watts_or_none("--floor", floor), watts_or_none("--static", static)
