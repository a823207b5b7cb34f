"""`esnode power budget`: create, change or remove the power budget of a rack."""

from typing import TYPE_CHECKING, cast

import click

from esnode.base.inputs.phases import phase_count_text
from esnode.cli.cluster.admission import with_signing_options
from esnode.cli.power.changes import TIMEOUT
from esnode.cli.power.client import watts_or_none, with_wait
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import confirm, exits_on_error, note, with_yes
from esnode.cli.shared.plans import apply_plan, open_operator, print_result
from esnode.cli.shared.text import echo
from esnode.sdk.base.text import budget_text

if TYPE_CHECKING:
    from esnode.sdk.operator import Operator
    from esnode.sdk.power.budget_set import BudgetSetPlan
    from esnode.sdk.power.budgets import BudgetChangePlan


class _PhaseCount(click.Choice[str]):
    """Also accepts a nameplate's spelling, such as 3PH."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return super().convert(phase_count_text(value), param, ctx)


@click.group(cls=CommandGroup)
def budget() -> None:
    """Create, change or remove the power budget of a rack. `esnode power status` shows it.

    \b
    esnode power budget set r01 48kW
    esnode power budget remove r01
    """


@budget.command("set")
@click.argument("rack")
@click.argument("watts", required=False)
@click.option("--breaker", metavar="AMPS", help="The rating; WATTS defaults to 80% of it.")
@click.option(
    "--volts",
    metavar="VOLTS",
    help="With --breaker: 208, 400LL (line to line), 230LN (line to neutral) or 230/400.",
)
@click.option("--phases", type=_PhaseCount(["1", "3"]), help="With --breaker: number of phases.")
@click.option("--banks", metavar="BANKS", help="With --breaker: a PDU's banks, as 6x20A or none.")
@click.option(
    "--cords",
    metavar="N[+M]",
    help="With --breaker: each node's cords, spread evenly. 4+2 is six, of which two may fail.",
)
@click.option("--pdus", metavar="N", help="With --cords: the number of equal PDUs, or their names.")
@click.option(
    "--spread", is_flag=True, help="With --phases 3: every node draws equally from all phases."
)
@click.option("--power-factor", metavar="RATIO", help="With --breaker: 0.5 to 1; 1 by default.")
@click.option(
    "--low-voltage", metavar="RATIO", help="With --breaker: how far the voltage can fall, as 5%."
)
@click.option(
    "--breaker-factor",
    metavar="RATIO",
    help="With --breaker: the part of the rating allowed continuously, 0.5 to 1. The default is "
    "the North American 80%.",
)
@click.option(
    "--peak",
    metavar="WATTS",
    help="Let caps total this much, and hold the mean draw of every minute within the budget. "
    "`breaker` means the full rating of --breaker, or else of the recorded breaker.",
)
@click.option(
    "--fallback",
    metavar="WATTS",
    help="The limit while one of --feeds is not known to work. It stays until `--fallback none`.",
)
@click.option(
    "--feeds",
    metavar="METER,...",
    help="The meter of each feed. With a breaker, WATTS may reach its full rating while all work.",
)
@click.option("--racks", metavar="RACK,...", help="All racks of a row, feed or site.")
@click.option("--dry-run", is_flag=True, help="Preview only; change nothing.")
@click.option(
    "--wide", "is_wide", is_flag=True, help="For a first budget: show the arithmetic and each node."
)
@click.option(
    "--if-changed", is_flag=True, help="If the budget has this value, sign nothing and only wait."
)
@click.option(
    "--keep-cut", is_flag=True, help="For automation: never raise a budget that someone lowered."
)
@click.option(
    "--min-nodes",
    type=click.IntRange(0),
    default=0,
    metavar="N",
    help="Refuse to create a first budget until N nodes of the rack are reporting.",
)
@with_signing_options
@with_yes
@with_wait
@click.pass_context
@exits_on_error
def set_(
    ctx: click.Context,
    /,
    rack: str,
    watts: str | None,
    dry_run: bool,
    is_sure: bool,
    as_json: bool,
    wait: str,
    if_changed: bool = False,
    min_nodes: int = 0,
    peak: str | None = None,
    breaker: str | None = None,
    volts: str | None = None,
    phases: str | None = None,
    power_factor: str | None = None,
    keep_cut: bool = False,
    breaker_factor: str | None = None,
    racks: str | None = None,
    fallback: str | None = None,
    feeds: str | None = None,
    spread: bool = False,
    banks: str | None = None,
    cords: str | None = None,
    pdus: str | None = None,
    low_voltage: str | None = None,
    is_wide: bool = False,
    **keys: str | None,
) -> None:
    """Set the power budget of RACK to WATTS, such as 52000 or 52kW.

    Previews the GPU watts and the expected slowdown, and asks for confirmation. If the rack
    has no budget yet, creates one with a slot for each node. A budget below the floors is refused.
    If two operators set a budget at the same time, the lower budget applies until the next change.
    Exits with 1 if the budget does not hold when --wait ends; the budget stays signed.

    With --breaker, --volts and --phases, the budget is 80% of the breaker's rating, or
    --breaker-factor of it, or less if --banks and --cords require that. WATTS is then optional, for
    a contract below that. The preview names its assumptions, and any unprotected breaker.

    With --peak, the budget bounds each minute's mean, and the nodes do more work. Without it, the
    budget is strict, as a UPS may require, and any earlier peak is removed.

    With a breaker and --feeds, WATTS may reach the full rating of one feed. A peak can be 25% above
    that, but then overloads the remaining breaker for seconds after a feed is lost.

    RACK is a rack, or the full name of another power domain, e.g. row:a. With --racks, such a
    domain is created from racks that have budgets, or extended by them.

    \b
    esnode power budget set r01 --breaker 60A --volts 208 --phases 3 --banks 6x20A --cords 6
    esnode power budget set r01 15kW --breaker 60A --volts 208 --phases 3 --peak breaker
    esnode power budget set r01 12kW --peak breaker
    esnode power budget set r01 48kW --dry-run
    esnode power budget set r01 32kW --peak 40kW
    esnode power budget set r01 21.6kW --breaker 60A --volts 208 --phases 3 --feeds pdu-a,pdu-b
    esnode power budget set r01 40kW --fallback 32kW --feeds pdu-a,pdu-b
    esnode power budget set row:a 90kW --racks r01,r02
    """
    from esnode.cli.power.budget_set.options import breaker_option, fallback_option, peak_option
    from esnode.cli.power.budget_set.preview import Preview, show_rating
    from esnode.sdk.operator import session_of
    from esnode.sdk.power.budget_request import BudgetRequest, rate_request, stated_wiring
    from esnode.sdk.power.budget_set import plan_budget_set

    stated_breaker = breaker_option(
        watts, (breaker, volts, phases, power_factor, breaker_factor, low_voltage)
    )
    request = BudgetRequest(
        name=rack,
        wiring=stated_wiring(stated_breaker, banks=banks, cords=cords, pdus=pdus, is_spread=spread),
        watts=watts_or_none("WATTS", watts),
        peak_watts=peak_option(peak),
        fallback_watts=fallback_option(fallback),
        feeds=feeds or (),
        racks=None if racks is None else [racks],
        if_changed=if_changed,
        keep_cut=keep_cut,
        min_nodes=min_nodes,
    )

    operator = open_operator(ctx, keys)
    if not dry_run:
        operator.require_permission(rack)
    # The preview goes to stdout only if it is the command's result.
    is_stderr = as_json or not dry_run
    session = session_of(operator)
    rated = rate_request(session, request)
    # The rating is printed before the plan is made, because it can explain a refusal.
    show_rating(session, rated, is_wide=is_wide, is_stderr=is_stderr)
    plan = plan_budget_set(session, rated)
    if not plan.steps:
        _await_present_budget(operator, plan, wait, dry_run=dry_run, as_json=as_json)
        return

    question = Preview(
        rated=rated,
        change=plan,
        endpoint=operator.agent.endpoint,
        reads_other_racks=dry_run or not is_sure,  # a cut must not wait for other racks
        is_wide=is_wide,
        is_stderr=is_stderr,
    ).show()
    if not dry_run:
        confirm(question, is_sure=is_sure)
        apply_plan(
            operator,
            plan,
            as_json=as_json,
            wait_seconds=seconds_of("--wait", wait),
            step_seconds=seconds_of("--timeout", TIMEOUT),
        )


def _await_present_budget(
    operator: Operator, change: BudgetSetPlan, wait: str, *, dry_run: bool, as_json: bool
) -> None:
    """Say that there is nothing to sign, and wait until the budget holds."""
    plan = cast("BudgetChangePlan", change.budget)
    for line in change.wiring_warnings:
        note(f"! {line}")
    wait_seconds = seconds_of("--wait", wait)
    text = budget_text(plan.watts, plan.peak_watts)
    print_result(
        f"the budget of {plan.config.domain_id} is already {text}", as_json=as_json, accepted=False
    )
    if not dry_run:
        apply_plan(operator, plan, as_json=as_json, wait_seconds=wait_seconds)


@budget.command()
@click.argument("rack")
@click.option("--dry-run", is_flag=True, help="Preview only; change nothing.")
@with_signing_options
@with_yes
@with_wait
@click.pass_context
@exits_on_error
def remove(
    ctx: click.Context,
    /,
    rack: str,
    dry_run: bool,
    is_sure: bool,
    as_json: bool,
    wait: str = "0s",
    **keys: str | None,
) -> None:
    """Remove the power budget of RACK. Nothing then protects its breaker.

    Devices return to their original power limits, and the gates open. Slots and ledgers are kept,
    so `esnode power budget set` restores the budget. Refused if power_budget_racks would keep a
    node at its lowest limits. Exits with 1 if a reachable node is still capped when --wait ends.

    \b
    esnode power budget remove r01
    """
    operator = open_operator(ctx, keys)
    if not dry_run:
        operator.require_permission(rack)
    plan = operator.plan_budget_removal(rack)
    config = plan.config
    if not plan.steps:
        print_result(
            f"the budget of {config.domain_id} is already removed", as_json=as_json, accepted=False
        )
        return
    current = budget_text(config.budget_watts, config.peak_watts)
    title = f"REMOVE BUDGET of {config.domain_id}: {current}"
    echo("\n".join([title, "", *(f"! {line}" for line in plan.notes)]), err=as_json or not dry_run)
    if not dry_run:
        confirm(f"Remove the budget of {config.domain_id}?", is_sure=is_sure)
        apply_plan(operator, plan, as_json=as_json, wait_seconds=seconds_of("--wait", wait))
