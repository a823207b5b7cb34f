"""`esnode power limit`: lower rack budgets for a while."""

import json
from fractions import Fraction
from typing import TYPE_CHECKING

import click

from esnode.cli.cluster.admission import with_signing_options
from esnode.cli.power.client import watts_option, with_wait
from esnode.cli.power.limit_report import report
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import confirm, exits_on_error, note, now_unix_seconds, with_yes
from esnode.cli.shared.plans import apply_plan, open_operator, print_result
from esnode.cli.shared.text import echo, fitted
from esnode.sdk.base.errors import TimedOut

if TYPE_CHECKING:
    from esnode.sdk.curtailment.limits import LimitPlan


@click.group(cls=CommandGroup)
def limit() -> None:
    """Lower rack budgets for a while: a grid event, a tariff, a UPS on battery.

    A limit only lowers, the lowest wins, and it ends by itself.

    \b
    esnode power limit add --all --reduce 30% --for 2h --reason "utility request"
    esnode power limit list
    esnode power limit report 3f9c01ab
    """


@limit.command()
@click.argument("racks", nargs=-1, metavar="[RACK]...")
@click.option(
    "--all", "is_all", is_flag=True, help="Limit the total of all racks that your key may limit."
)
@click.option("--to", metavar="WATTS", help="The limit of each RACK, or the total with --all.")
@click.option("--reduce", metavar="PERCENT", help="Instead of --to: this much below the budget.")
@click.option(
    "--from", "start", default="now", metavar="TIME", help="When the limit is met; default: now."
)
@click.option("--until", metavar="TIME", help="When recovery starts.")
@click.option("--for", "duration", metavar="TIME", help="Instead of --until: a duration.")
@click.option(
    "--ramp",
    default="0s",
    metavar="TIME",
    help="Lower gradually for this long before --from, and recover as slowly.",
)
@click.option("--daily", "is_daily", is_flag=True, help="Repeat at the same local time every day.")
@click.option(
    "--mean",
    "is_mean",
    is_flag=True,
    help="Limit each minute's metered mean draw instead of the caps, which sheds less work.",
)
@click.option(
    "--lost-feed",
    "is_lost_feed",
    is_flag=True,
    help="Instead of --to: rehearse a lost feed, and time how long the caps take to fit.",
)
@click.option("--reason", required=True, metavar="TEXT", help="Shown in status and the timeline.")
@click.option("--dry-run", is_flag=True, help="Preview only; change nothing.")
@with_signing_options
@with_yes
@with_wait
@click.pass_context
@exits_on_error
def add(
    ctx: click.Context,
    /,
    racks: tuple[str, ...],
    is_all: bool,
    to: str | None,
    reduce: str | None,
    start: str,
    until: str | None,
    duration: str | None,
    ramp: str,
    is_daily: bool,
    reason: str,
    dry_run: bool,
    is_sure: bool,
    as_json: bool,
    wait: str,
    is_mean: bool = False,
    is_lost_feed: bool = False,
    **keys: str | None,
) -> None:
    """Limit the power of racks, or of one row or feed, for a period.

    With --all, the total is divided over the racks in proportion to their budgets above the floors.
    A time of day needs a zone: '17:00 Europe/Berlin', 2027-01-15T17:00Z. +30m means in 30 minutes.

    A limit that cannot be met still applies as far as it can, and the exit code is 1. With --yes
    the slowdown is not predicted, so that the cut waits for no other node.

    \b
    esnode power limit add r01 --to 12kW --for 2h --reason "feed B repair"
    esnode power limit add row:a --reduce 30% --for 2h --reason "UPS on battery"
    esnode power limit add r01 --reduce 15% --mean --for 3h --reason "demand response"
    esnode power limit add r01 --lost-feed --for 2m --reason "feed drill"
    esnode power limit add --all --reduce 30% --from +15m --for 3h --ramp 5m --reason "grid event"
    esnode power limit add --all --reduce 20% --from "17:00 Europe/Berlin" --until 20:00 \\
      --daily --mean --reason "peak tariff"
    """
    from esnode.cli.power.limit_preview import preview_limit
    from esnode.power.curtailment.periods import plan_periods
    from esnode.sdk.curtailment.rehearsal import plan_rehearsal
    from esnode.sdk.operator import session_of

    if bool(racks) == is_all:
        fail("name the racks to limit, or pass --all, but not both", code=EXIT_USAGE)
    ramp_seconds = int(seconds_of("--ramp", ramp))
    has_terms = to or reduce or start != "now" or ramp_seconds or is_daily or is_mean
    if is_lost_feed and (has_terms or len(racks) != 1):
        fail("--lost-feed takes one rack or row, --for or --until, and --reason", code=EXIT_USAGE)
    target = None if is_lost_feed else _target(to, reduce)
    plan_periods(start, until, duration, is_daily=is_daily, now=now_unix_seconds())  # checks --for
    operator = open_operator(ctx, keys)
    duration_seconds = None if duration is None else seconds_of("--for", duration)
    plan: LimitPlan
    if target is None:
        plan = plan_rehearsal(
            session_of(operator),
            racks[0],
            until=until,
            duration_seconds=duration_seconds,
            reason=reason,
        )
    else:
        plan = operator.plan_limit(
            None if is_all else racks,
            target if isinstance(target, int) else None,
            reduce_ratio=None if isinstance(target, int) else target,
            start=start,
            until=until,
            duration_seconds=duration_seconds,
            ramp_seconds=ramp_seconds,
            is_daily=is_daily,
            is_mean=is_mean,
            reason=reason,
        )
    predicts = dry_run or not is_sure
    preview = preview_limit(
        plan.session,
        plan.context_with_nodes() if predicts else plan.context,
        plan.targets,
        plan.terms,
        predicts=predicts,
        remarks=plan.notes,
    )
    lines = (preview, *(f"! {line}" for line in plan.shortfalls))
    echo(fitted("\n".join(lines), indent=2), err=as_json or not dry_run)
    if not dry_run:
        confirm("Add this limit?", is_sure=is_sure)
        # A limit that cannot be met is not waited for.
        seconds = 0.0 if plan.shortfalls else seconds_of("--wait", wait)
        try:
            apply_plan(operator, plan, as_json=as_json, wait_seconds=seconds)
        except TimedOut as error:
            limit_id = error.outcome and error.outcome.limit_id
            for line in error.lines:
                note(f"! {line}; follow it with `esnode power limit report {limit_id}`")
            ctx.exit(EXIT_DEGRADED)
    ctx.exit(EXIT_DEGRADED if plan.shortfalls else 0)


def _target(to: str | None, reduce: str | None) -> int | Fraction:
    """Return the watts of --to, or the fraction of --reduce."""
    from esnode.power.budgets.quantities import BadQuantity, read_part

    if (to is None) == (reduce is None):
        fail("a limit needs exactly one of --to WATTS and --reduce PERCENT", code=EXIT_USAGE)
    if to is not None:
        if "%" in to:
            fail("--to takes watts; for a part of the budget, use --reduce", code=EXIT_USAGE)
        return watts_option("--to", to)
    try:
        part = read_part(reduce)
    except BadQuantity as error:
        fail(f"--reduce {error}. For watts, use --to", code=EXIT_USAGE)
    if not part:
        fail("--reduce must be above 0%", code=EXIT_USAGE)
    if part == 1 and "%" not in str(reduce):
        fail("--reduce 1 is ambiguous; write 1% or 100%", code=EXIT_USAGE)
    return part


@limit.command("list")
@click.option("--all", "is_all", is_flag=True, help="Include limits that are over.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.power_limits/1).")
@click.pass_context
@exits_on_error
def list_(ctx: click.Context, is_all: bool, as_json: bool) -> None:
    """List the active and coming limits of all racks.

    \b
    esnode power limit list
    """
    from esnode.cli.shared.options import query_endpoint
    from esnode.power.report.status_limits import OVER
    from esnode.sdk.curtailment.limit_status import fetch_limits
    from esnode.views.text.power.limits import limit_table

    document = fetch_limits(query_endpoint(ctx))
    all_limits = document["limits"]
    document["limits"] = [entry for entry in all_limits if is_all or entry["state"] not in OVER]
    if as_json:
        echo(json.dumps(document, indent=2))
    elif document["limits"]:
        echo(limit_table(document["limits"]))
        unenforced_racks = {
            rack for entry in document["limits"] for rack in entry.get("unenforced_racks", ())
        }
        for rack in sorted(unenforced_racks):
            note(
                f"! Limits are NOT enforced in rack {rack}, because it has no power budget. "
                f"Set one with `esnode power budget set {rack} WATTS`."
            )
    else:
        hint = " --all lists earlier ones." if all_limits else ""
        echo("No limit is active or coming." + hint)


@limit.command()
@click.argument("ids", nargs=-1, metavar="[ID]...")
@click.option("--mine", is_flag=True, help="Cancel every limit of this key, if there are any.")
@with_signing_options
@with_yes
@click.pass_context
@exits_on_error
def cancel(
    ctx: click.Context,
    /,
    ids: tuple[str, ...],
    mine: bool,
    is_sure: bool,
    as_json: bool,
    **keys: str | None,
) -> None:
    """End limits now. Recovery follows their ramps.

    \b
    esnode power limit cancel 3f9c01ab
    esnode power limit cancel --mine --yes
    """
    from esnode.power.report.status_limits import describe_limit
    from esnode.views.text.power.limits import limit_table

    if bool(ids) == mine:
        fail("give the IDs from `esnode power limit list`, or --mine", code=EXIT_USAGE)
    operator = open_operator(ctx, keys)
    plan = operator.plan_limit_cancellation(None if mine else ids)
    if not plan.limits:
        reason = "this key has no active or coming limit"
        if plan.named:
            reason = f"{', '.join(plan.named)} already ended or was cancelled"
        print_result("nothing to cancel: " + reason, as_json=as_json, accepted=False)
        return
    note(limit_table([describe_limit(entry, now_unix_seconds()) for entry in plan.limits]))
    confirm(f"Cancel {'this limit' if len(plan.limits) == 1 else 'these limits'}?", is_sure=is_sure)
    apply_plan(operator, plan, as_json=as_json)


limit.add_command(report)
