"""`esnode power budget`: create, change or remove the power budget of a rack."""

from typing import TYPE_CHECKING, Literal

import click

from cluster.rack.domain_ids import domain_argument, domain_id_of
from esnode.cli.cluster.admission import with_signing_options
from esnode.cli.power.changes import TIMEOUT
from esnode.cli.power.client import watts_option, with_wait
from esnode.cli.shared._durations import seconds_of
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import confirm, exits_on_error, note, with_yes
from esnode.cli.shared.plans import apply_plan, open_operator, print_result
from esnode.cli.shared.text import echo, fitted
from esnode.inputs._phases import phase_count_text
from esnode.sdk._base.text import budget_text

if TYPE_CHECKING:
    from esnode.power._wiring.ratings import Rating
    from esnode.power._wiring.table import StatedWiring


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
    from esnode.cli.power._other_bounds import with_other_bounds
    from esnode.cli.power.previews import (
        _preview_first_budget,
        _summarize_first_budget,
        preview_budget,
        preview_restored_budget,
    )
    from esnode.cli.power.slowdown import _fallback_effect, budget_slowdown, genesis_slowdown
    from esnode.power._wiring.coverage import rack_arithmetic, rating_summary, unused_banks_note
    from esnode.sdk._base.context import fetch_context
    from esnode.sdk._base.errors import translated
    from esnode.sdk._power.breakers import (
        plan_breaker,
        rating_of_wiring,
        recorded_rating,
        wiring_after,
    )
    from esnode.sdk._power.budgets import BudgetChangePlan, FirstBudgetPlan, planned_setting
    from esnode.sdk._power.domain_growth import DomainGrowthPlan
    from esnode.sdk._power.fallback import with_fallback

    stated = _read_wiring(
        watts,
        (breaker, volts, phases, power_factor, breaker_factor, low_voltage),
        {"banks": banks, "cords": cords, "pdus": pdus},
        is_spread=spread,
    )
    rating = rating_of_wiring(rack, stated.wiring) if stated else None
    requested_watts = _read_budget(watts, rating, has_feeds=bool(feeds))
    peak_watts = _read_peak(peak, rating, requested_watts, has_feeds=bool(feeds))
    if feeds and not (fallback or watts or peak):
        fail(
            "--feeds needs the higher budget: pass WATTS, up to the breaker's full rating",
            code=EXIT_USAGE,
        )
    # The preview goes to stdout only if it is the command's result.
    is_stderr = as_json or not dry_run
    fallback_watts = _read_fallback(fallback)
    operator = open_operator(ctx, keys)
    if not dry_run:
        operator.require_permission(rack)
    new_wiring = None
    kept_warnings: list[str] = []
    if stated:
        new_wiring, kept_warnings = wiring_after(operator._session, rack, stated)
        shown = stated.wiring if kept_warnings else new_wiring
        # The signed banks and cords, which the options need not repeat, can lower the rating.
        rating = rating_of_wiring(rack, shown)
        requested_watts = _read_budget(watts, rating, has_feeds=bool(feeds))
        peak_watts = _read_peak(peak, rating, requested_watts, has_feeds=bool(feeds))
        context = fetch_context(operator._session)
        if is_wide or domain_id_of(context.domain_name(rack)) in context.all_domain_configs:
            echo(f"{rack_arithmetic(shown)}\n", err=is_stderr)
        else:
            echo(fitted(rating_summary(shown, rating), indent=2) + "\n", err=is_stderr)
        # Before the plan, which this may be the reason to refuse.
        if advice := unused_banks_note(shown):
            note(advice)
    plan: FirstBudgetPlan | BudgetChangePlan | DomainGrowthPlan
    # The library knows only the recorded breaker, so the feeds of a stated one are added below.
    is_rated = bool(feeds and new_wiring)
    if racks is None:
        plan = operator.plan_budget(
            rack,
            requested_watts,
            peak_watts=peak_watts,
            if_changed=if_changed,
            keep_cut=keep_cut,
            min_nodes=min_nodes,
            fallback_watts=None if is_rated else fallback_watts,
            feeds=() if is_rated else feeds or (),
        )
    elif min_nodes:
        fail("--min-nodes applies to a rack's first budget, not to --racks", code=EXIT_USAGE)
    elif peak_watts == "breaker":
        fail("with --racks, --peak breaker needs --breaker; otherwise give watts", code=EXIT_USAGE)
    else:
        plan = operator.plan_domain(
            rack,
            racks,
            requested_watts,
            peak_watts=peak_watts,
            if_changed=if_changed,
            keep_cut=keep_cut,
            fallback_watts=None if is_rated else fallback_watts,
            feeds=() if is_rated else feeds or (),
        )
    if is_rated:
        assert feeds is not None
        assert peak_watts != "breaker"
        requested = (requested_watts, peak_watts)
        with translated():
            plan = with_fallback(
                operator._session, plan, fallback_watts, feeds, requested, keep_cut, new_wiring
            )
    endpoint = operator.agent.endpoint
    context = plan.context
    reader = endpoint if dry_run or not is_sure else None  # a cut must not wait for other racks
    rating = rating or recorded_rating(context, rack)
    rating_watts = rating.full_watts if rating else None
    wiring = plan_breaker(operator._session, plan, new_wiring, states_feeds=bool(feeds or fallback))
    warnings = (*kept_warnings, *wiring.warnings)
    planned_fallback = plan.fallback.after if plan.fallback else None
    # Preview the plan, and choose the question to confirm.
    if isinstance(plan, FirstBudgetPlan):
        name = domain_argument(rack)
        slowdown = genesis_slowdown(
            endpoint,
            context.machines,
            plan.effect,
            plan.peak_watts,
            rating_watts,
            is_brief=not is_wide,
            fallback=planned_fallback,
        )
        genesis, planned = planned_setting(plan)
        slowdown = with_other_bounds(slowdown, context, [genesis], reader, planned)
        describe = _preview_first_budget if is_wide else _summarize_first_budget
        echo(describe(plan.effect, slowdown, plan.peak_watts), err=is_stderr)
        command = f"esnode power slot add {name if racks is None else 'RACK'} NAME --static W"
        note(f"note: add switches and other loads with `{command}`")
        subject = f"rack {name}" if racks is None else name
        text = budget_text(requested_watts, plan.peak_watts)
        question = f"Create a budget of {text} for {subject}?"
    elif isinstance(plan, DomainGrowthPlan):
        echo("\n".join((*wiring.steps, str(plan))), err=is_stderr)
        question = f"Extend {plan.domain_id}?"
    elif plan.effect is None and plan.steps:
        question = f"Change the fallback of {plan.config.domain_id}?"
    elif plan.effect is None and wiring.circuits and not wiring.steps:
        question = f"Change the circuits of {plan.config.domain_id}?"
    elif plan.effect is None and wiring.steps:
        echo("\n".join(wiring.steps), err=is_stderr)
        question = f"Record the breaker of {plan.config.domain_id}?"
    else:
        config = plan.config
        text = budget_text(plan.watts, plan.peak_watts)
        if plan.effect is None:
            for line in warnings:
                note(f"! {line}")
            wait_seconds = seconds_of("--wait", wait)
            print_result(
                f"the budget of {config.domain_id} is already {text}",
                as_json=as_json,
                accepted=False,
            )
            if not dry_run:
                apply_plan(operator, plan, as_json=as_json, wait_seconds=wait_seconds)
            return
        slowdown = budget_slowdown(
            endpoint, context.machines, config, plan.effect, rating_watts, fallback=planned_fallback
        )
        _, planned = planned_setting(plan)
        slowdown = with_other_bounds(slowdown, context, [config], reader, planned)
        preview = preview_restored_budget if config.is_removed else preview_budget
        echo(preview(plan.effect, context.names, slowdown), err=is_stderr)
        parks = f", which parks {len(plan.effect.parked)} nodes" if plan.effect.parked else ""
        if config.peak_watts is not None and plan.peak_watts is None:
            text += " and remove its peak"
        question = f"Set the budget of {config.domain_id} to {text}{parks}?"
    if plan.fallback and not isinstance(plan, DomainGrowthPlan):
        lines = (f"\nFALLBACK: {plan.fallback}", *(f"! {line}" for line in plan.fallback.notes))
        echo("\n".join(lines), err=is_stderr)
    step = plan.fallback
    if step and step.after and step.layout and step.after != step.before:
        effect = _fallback_effect(endpoint, context.machines, step.layout, step.after)
        echo(f"\n{effect}", err=is_stderr)
    if wiring.circuits:
        echo("\n".join(["", *wiring.circuits.steps]), err=is_stderr)
    for line in warnings:
        echo(fitted(f"! {line}", indent=2), err=is_stderr)
    if not dry_run:
        confirm(question, is_sure=is_sure)
        wait_seconds = seconds_of("--wait", wait)
        step_seconds = seconds_of("--timeout", TIMEOUT)
        if wiring.steps:
            apply_plan(operator, wiring, as_json=as_json)
        apply_plan(
            operator, plan, as_json=as_json, wait_seconds=wait_seconds, step_seconds=step_seconds
        )
        if wiring.circuits:
            apply_plan(
                operator,
                wiring.circuits,
                as_json=as_json,
                wait_seconds=wait_seconds,
                step_seconds=step_seconds,
            )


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


def _read_wiring(
    watts: str | None,
    breaker_options: tuple[str | None, ...],
    cabling_options: dict[str, str | None],
    *,
    is_spread: bool,
) -> "StatedWiring | None":
    """Parse the options of the breaker, and those named like keys of the site file."""
    from esnode.inputs.errors import BadValue
    from esnode.power._wiring.table import read_cabling
    from esnode.power.admin.breakers import read_breaker

    amps, volts, phases, *factors = breaker_options
    values = {key: text for key, text in cabling_options.items() if text is not None}
    if is_spread and phases != "3":
        fail("--spread needs --breaker with --phases 3", code=EXIT_USAGE)
    if watts is not None and all(option is None for option in breaker_options):
        if values:
            fail(f"--{min(values)} needs --breaker with --volts and --phases", code=EXIT_USAGE)
        return None
    if amps is None or volts is None or phases is None:
        fail(
            "pass either WATTS, or --breaker with --volts and --phases, or both, e.g. `48kW` or "
            "`--breaker 60A --volts 208 --phases 3`",
            code=EXIT_USAGE,
        )
    if is_spread and "cords" in values:
        fail("pass either --spread or --cords", code=EXIT_USAGE)
    if "pdus" in values and "cords" not in values:
        fail("--pdus needs --cords, such as --cords 3+3", code=EXIT_USAGE)
    breaker = read_breaker(amps, volts, int(phases), *factors)
    try:
        stated = read_cabling(breaker, values | ({"phases": "spread"} if is_spread else {}))
    except BadValue as error:
        fail(str(error), code=EXIT_USAGE)
    return stated


def _read_budget(watts: str | None, rating: "Rating | None", *, has_feeds: bool) -> int:
    """Return WATTS, which defaults to the continuous rating. The fallback's plan checks feeds."""
    if rating is not None and watts is None:
        return rating.continuous_watts
    budget_watts = watts_option("WATTS", watts or "")
    if rating is not None and budget_watts > rating.continuous_watts and not has_feeds:
        fail(
            f"{budget_watts:,} W is above the breaker's continuous rating of "
            f"{rating.continuous_watts:,} W; lower WATTS, or leave it out",
            code=EXIT_USAGE,
        )
    return budget_watts


def _read_fallback(text: str | None) -> int | Literal["none"] | None:
    if text is None:
        return None
    return "none" if text.strip().lower() == "none" else watts_option("--fallback", text)


def _read_peak(
    peak: str | None, rating: "Rating | None", budget_watts: int, *, has_feeds: bool
) -> int | Literal["breaker"] | None:
    """Parse --peak. `breaker` is the full rating of --breaker, or else is left to the planner."""
    if peak is None:
        return None
    if peak.lower() == "breaker":
        if rating is None:
            return "breaker"
        if budget_watts >= rating.full_watts:
            cause = "WATTS" if has_feeds else "--breaker-factor"
            fail(f"{cause} leaves no room for a peak; omit --peak", code=EXIT_USAGE)
        return rating.full_watts
    watts = watts_option("--peak", peak)
    if rating and watts > rating.full_watts and not has_feeds:
        fail(
            f"--peak {watts:,} W is above the breaker's rating of {rating.full_watts:,} W; "
            "lower it, or pass `--peak breaker`",
            code=EXIT_USAGE,
        )
    return watts
