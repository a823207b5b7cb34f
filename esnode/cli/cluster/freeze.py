"""`esnode cluster freeze` and `unfreeze`."""

from typing import TYPE_CHECKING

import click

from esnode.cli.cluster.admission import with_signing_options
from esnode.cli.cluster.drain import FOLLOW_SECONDS
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.options import exits_on_error, note
from esnode.cli.shared.plans import apply_plan, open_operator, print_result

if TYPE_CHECKING:
    from esnode.sdk.curtailment.freeze import FreezePlan
    from esnode.sdk.operator import Operator

_with_rack = click.option(
    "--rack",
    "--domain",
    "rack",
    metavar="NAME",
    help="Only this rack, or the racks of this row, feed or site. Default: all racks.",
)
_with_wait = click.option(
    "--wait",
    default="60s",
    show_default=True,
    metavar="TIME",
    help="How long to wait for the nodes to confirm; 0s returns at once.",
)
_accepts_yes = click.option(
    "--yes", is_flag=True, expose_value=False, help="No effect: this command never prompts."
)


@click.command()
@click.option("--reason", required=True, metavar="TEXT", help="Shown in status and alerts.")
@_with_rack
@_with_wait
@_accepts_yes
@with_signing_options
@click.pass_context
@exits_on_error
def freeze(
    ctx: click.Context,
    /,
    reason: str,
    rack: str | None,
    wait: str,
    as_json: bool,
    **keys: str | None,
) -> None:
    """Fix every GPU at a static, equal limit within its budgets, until `unfreeze`.

    Power trading, automatic migration, policies and the optimizer stop. Jobs keep running. Heat,
    temporary limits and emergencies can still lower a limit. A rack without a budget keeps its
    limits. The freeze survives restarts, and reaches nodes that are down when they return.

    \b
      esnode cluster freeze --reason "investigating slow jobs"
      esnode cluster freeze --rack r01 --reason "PDU replacement"
      esnode cluster freeze --domain row-a --reason "busway work"

    Exit codes: 0 every reachable node is frozen (or --wait 0s), 1 a node has not confirmed or is
    too old, 2 usage error, 4 the key may not sign this.
    """
    wait_seconds = seconds_of("--wait", wait)
    operator = open_operator(ctx, keys)
    _apply(operator, operator.plan_freeze(reason=reason, rack=rack), wait_seconds, as_json=as_json)


@click.command()
@_with_rack
@_with_wait
@_accepts_yes
@with_signing_options
@click.pass_context
@exits_on_error
def unfreeze(
    ctx: click.Context, /, rack: str | None, wait: str, as_json: bool, **keys: str | None
) -> None:
    """Resume power trading, automatic migration and policies after `freeze`.

    With --rack, the other racks of a frozen cluster stay frozen. A node's own `control pause`
    stays in force.

    \b
      esnode cluster unfreeze --rack r01
      esnode cluster unfreeze
    """
    wait_seconds = seconds_of("--wait", wait)
    operator = open_operator(ctx, keys)
    _apply(operator, operator.plan_unfreeze(rack=rack), wait_seconds, as_json=as_json)


def _apply(operator: Operator, plan: FreezePlan, wait_seconds: float, *, as_json: bool) -> None:
    for line in plan.warnings:
        note(f"note: {line}")
    if not plan.steps:
        state = "already frozen" if plan.is_freezing else "not frozen"
        print_result(f"{plan.place} is {state}", as_json=as_json, accepted=False)
    apply_plan(
        operator,
        plan,
        as_json=as_json,
        wait_seconds=wait_seconds,
        poll_seconds=FOLLOW_SECONDS,
        on_interrupt="the signed change still applies; follow it with `esnode cluster status`",
    )
